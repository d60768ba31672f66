//! The text of `rondel cluster confirm` and `rondel cluster accept-loss`, and of a plan that loses consistent keys.

use crate::output::{Report, counted, visible, wrapped};
use rondel_admin::api::registers::{LossAcceptance, RegisterLoss, VoterConfirmation, partition_ranges};
use std::io::{self, Write};

impl Report for VoterConfirmation {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match self.confirmed.is_empty() {
            true => writeln!(out, "no member that is up was unconfirmed; nothing was changed"),
            false => writeln!(out, "confirmed, and voting again: {}", self.confirmed.join(", ")),
        }
    }
}

impl Report for LossAcceptance {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let Some(loss) = &self.loss else {
            return writeln!(
                out,
                "no consistent keys have lost most of their replicas; a member that is down counts as lost only once it \
                 is removed with --force"
            );
        };
        writeln!(out, "{}", headline(loss, "have"))?;
        write_loss(loss, out)?;
        match self.dry_run {
            true => writeln!(out, "nothing was changed; `rondel cluster accept-loss` accepts this loss"),
            false => {
                writeln!(out, "the loss is accepted; the keys are available as soon as they are rebuilt")
            }
        }
    }
}

/// Writes the warning of a plan that would cause this loss.
pub(super) fn write_planned_loss(loss: &RegisterLoss, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "warning: {}", headline(loss, "will have"))?;
    write_loss(loss, out)
}

fn headline(loss: &RegisterLoss, verb: &str) -> String {
    let partitions = counted(loss.partitions.len() as u64, "partition");
    format!("consistent keys of {partitions} {verb} lost most of their replicas")
}

fn write_loss(loss: &RegisterLoss, out: &mut dyn Write) -> io::Result<()> {
    let types = if loss.bucket_types.is_empty() { "none".to_owned() } else { loss.bucket_types.join(", ") };
    let lines = [
        format!("partitions: {}", partition_ranges(&loss.partitions)),
        format!("share of the consistent keys: about {:.1} %", loss.percent()),
        format!("consistent bucket types: {}", visible(types.as_bytes())),
        "Each key continues with the newest value that a remaining replica has.".to_owned(),
        "Recent writes may be missing, and deleted values may return.".to_owned(),
        "Keep the data directories of removed nodes: `rondel repair salvage` copies missing writes from them.".to_owned(),
    ];
    let s3_advice = loss.bucket_types.iter().any(|name| name == "s3").then(|| {
        "`rondel s3 check` lists the S3 objects that are damaged afterwards. The sweep and the lifecycle rules pause: see \
         `rondel doctor`.".to_owned()
    });
    let transactions = loss
        .uses_transactions
        .then(|| "This can leave half a transaction, also among the keys of other partitions.".to_owned());
    lines
        .iter()
        .chain(&transactions)
        .chain(&s3_advice)
        .try_for_each(|line| writeln!(out, "{}", wrapped(line, "  ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_admin::api::cluster::Plan;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    fn text<R: Report + DeserializeOwned>(report: Value) -> String {
        let mut out = Vec::new();
        serde_json::from_value::<R>(report).unwrap().text(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    fn loss() -> Value {
        json!({ "partitions": [4, 5, 6, 9], "ring_partitions": 64, "bucket_types": ["locks", "names"] })
    }

    #[test]
    fn a_dry_run_says_what_is_lost_and_that_nothing_was_changed() {
        let shown = text::<LossAcceptance>(json!({ "dry_run": true, "loss": loss() }));
        for part in [
            "consistent keys of 4 partitions have lost most of their replicas\n",
            "partitions: 4-6, 9\n",
            "about 6.2 %",
            "locks, names",
            "deleted values may return",
            "nothing was changed",
        ] {
            assert!(shown.contains(part), "no `{part}` in:\n{shown}");
        }
    }

    #[test]
    fn a_loss_mentions_transactions_only_where_they_are_used() {
        let mut report = json!({ "dry_run": true, "loss": loss() });
        assert!(!text::<LossAcceptance>(report.clone()).contains("transaction"));

        report["loss"]["uses_transactions"] = true.into();
        assert!(text::<LossAcceptance>(report).contains("half a transaction"));
    }

    #[test]
    fn a_plan_names_the_flag_only_if_it_loses_consistent_keys() {
        let mut plan = json!({
            "plan": "1f", "staged": [], "members": [], "moves": 0, "bytes": 0, "seconds": 0, "replicas": 3,
            "under_replicated": 0, "sharing_zones": 0,
        });
        assert!(!text::<Plan>(plan.clone()).contains("consistent"));
        plan["register_loss"] = loss();
        let shown = text::<Plan>(plan);
        assert!(
            shown.contains("consistent keys of 4 partitions will have lost most of their replicas"),
            "{shown}"
        );
        assert!(shown.contains("`rondel cluster commit --give-up-consistent`"), "{shown}");
    }
}
