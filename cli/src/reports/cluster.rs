//! The text of `rondel cluster` and `rondel transfers`.

use super::registers::write_planned_loss;
use crate::output::{Report, Table, counted};
use indicatif::{HumanBytes, HumanDuration};
use rondel_admin::api::cluster::{Finalized, Members, Plan, Recovered, Token, Transfers, Waiting, Wish};
use std::{
    io::{self, Write},
    time::Duration,
};

impl Report for Members {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut table =
            Table::new(["NODE", "STATUS", "ZONE", "CAPACITY", "SLOTS TO GET", "TO GIVE", "VOTES", "ADDRESS"]);
        for member in &self.members {
            table.row([
                member.name.clone(),
                member.status.clone(),
                member.zone.clone(),
                member.capacity.to_string(),
                member.arriving.to_string(),
                member.leaving.to_string(),
                if member.votes { "yes" } else { "" }.to_owned(),
                member.address.clone(),
            ]);
        }
        table.write(out)?;
        if let Some(count) = self.fallbacks {
            writeln!(out, "each partition has at most {count} fallbacks")?;
        }
        if !self.draining.is_empty() {
            writeln!(out, "draining, and still queried by all partitions: {}", self.draining.join(", "))?;
        }
        self.staged.iter().try_for_each(|wish| writeln!(out, "staged: {wish}"))?;
        for node in &self.removed {
            writeln!(
                out,
                "removed: {node}, which may still hand off data that only it has; if it is permanently lost, \
                 `rondel cluster forget {node}`"
            )?;
        }
        if let Some(trouble) = &self.trouble {
            return writeln!(out, "{trouble}");
        }
        let joining = self.members.iter().any(|member| member.status == "joining");
        match joining || !self.staged.is_empty() {
            true => {
                writeln!(
                    out,
                    "`rondel cluster plan` previews the transfers, `rondel cluster commit` starts them"
                )
            }
            false => Ok(()),
        }
    }
}

impl Report for Recovered {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(
            out,
            "These nodes now form the consensus group, and can commit cluster changes again: {}",
            self.survivors.join(", ")
        )?;
        if self.lost.is_empty() {
            return Ok(());
        }
        writeln!(
            out,
            "These did not answer: {}. One that returns with its data rejoins, or reports why it cannot",
            self.lost.join(", ")
        )?;
        writeln!(
            out,
            "Remove those that are permanently lost: `rondel cluster leave NODE --force`, or `rondel cluster \
             replace NODE NEW --force`, then `rondel cluster plan`"
        )
    }
}

impl Report for Plan {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        write_plan(self, out)?;
        let flag = if self.register_loss.is_some() { " --give-up-consistent" } else { "" };
        writeln!(
            out,
            "`rondel cluster commit{flag}` applies exactly this plan; `rondel cluster clear` discards it"
        )
    }
}

/// Writes what a plan moves.
pub(crate) fn write_plan(plan: &Plan, out: &mut dyn Write) -> io::Result<()> {
    plan.staged.iter().try_for_each(|wish| writeln!(out, "{wish}"))?;
    if plan.staged.iter().any(|wish| matches!(wish, Wish::Partitions { .. })) {
        writeln!(out, "the split moves no data; the slots and moves below are those of the new ring")?;
    }
    let mut table = Table::new(["NODE", "", "ZONE", "SLOTS NOW", "THEN"]);
    for member in &plan.members {
        table.row([
            member.name.clone(),
            member.becomes.clone(),
            member.zone.clone(),
            member.slots_before.to_string(),
            member.slots_after.to_string(),
        ]);
    }
    table.write(out)?;
    writeln!(
        out,
        "{} slots move, about {}, in about {}; every partition keeps {} replicas",
        plan.moves,
        HumanBytes(plan.bytes),
        HumanDuration(Duration::from_secs(plan.seconds.max(1))),
        plan.replicas
    )?;
    if plan.under_replicated > 0 {
        writeln!(out, "{} partitions will have fewer nodes than replicas: add nodes", plan.under_replicated)?;
    }
    if plan.sharing_zones > 0 {
        writeln!(out, "{} partitions will have two replicas in one zone", plan.sharing_zones)?;
    }
    for warning in plan.all_obstacles().iter().chain(&plan.risks) {
        writeln!(out, "warning: {warning}")?;
    }
    plan.register_loss.iter().try_for_each(|loss| write_planned_loss(loss, out))
}

impl Report for Token {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", self.token)
    }
}

/// The result of `rondel cluster finalize`.
#[derive(serde::Serialize)]
pub(crate) struct FinalizeReport {
    #[serde(flatten)]
    pub(crate) finalized: Finalized,
    /// The steps that remain for the operator.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) decisions: Vec<rondel_admin::rules::Finding>,
}

impl Report for FinalizeReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "the cluster is {}finalized", if self.finalized.changed { "" } else { "already " })?;
        if !self.decisions.is_empty() {
            writeln!(out, "\nonly you can decide on these steps:")?;
        }
        super::status::write_findings(&self.decisions, out)
    }
}

impl Report for Transfers {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.is_idle() {
            writeln!(out, "nothing moves")?;
        }
        let mut table =
            Table::new(["PARTITION", "SLOT", "FROM", "TO", "DONE", "", "MOVED", "PER SECOND", "LEFT"]);
        for transfer in &self.running {
            let (done, running_ms) = (u64::from(transfer.done), transfer.running_ms.max(1));
            let left_ms = running_ms * 1000u64.saturating_sub(done) / done.max(1);
            table.row([
                transfer.partition.to_string(),
                transfer.slot.to_string(),
                transfer.from.clone().unwrap_or_else(|| "all others".into()),
                transfer.to.clone(),
                bar(transfer.done),
                format!("{} %", done / 10),
                HumanBytes(transfer.bytes).to_string(),
                HumanBytes(transfer.bytes * 1000 / running_ms).to_string(),
                if done == 0 { "?".into() } else { format!("{} s", left_ms.div_ceil(1000)) },
            ]);
        }
        table.write(out)?;
        for waiting in &self.waiting {
            let Waiting { node, arriving, leaving, .. } = waiting;
            match (arriving, leaving) {
                (0, _) => writeln!(out, "{node} has {} to hand off", counted(*leaving, "slot"))?,
                (_, 0) => writeln!(out, "{node} waits for {}", counted(*arriving, "slot"))?,
                _ => writeln!(
                    out,
                    "{node} waits for {}, and has {leaving} to hand off",
                    counted(*arriving, "slot")
                )?,
            }
        }
        if let Some(pending) = &self.n_val_changes {
            pending.changes.iter().try_for_each(|change| writeln!(out, "{change}"))?;
            writeln!(
                out,
                "{} for {}",
                if pending.count == 1 { "this waits" } else { "these wait" },
                pending.waits_for
            )?;
        }
        self.silent.iter().try_for_each(|node| writeln!(out, "no progress reported by {node} yet"))
    }
}

/// Draws a progress bar of ten characters. `done` is in thousandths.
fn bar(done: u16) -> String {
    let full = usize::from(done / 100).min(10);
    format!("{}{}", "#".repeat(full), ".".repeat(10 - full))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(report: &impl Report) -> String {
        let mut out = Vec::new();
        report.text(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn transfers_show_how_far_they_are_and_how_long_they_take() {
        let transfers = serde_json::json!({
            "running": [{
                "partition": 7, "slot": 1, "from": "node1", "to": "node4",
                "rows": 10, "bytes": 1 << 20, "done": 250, "running_ms": 1000,
            }],
            "waiting": [{ "node": "node4", "arriving": 12, "leaving": 0 }],
            "silent": [],
        });
        let shown = text(&serde_json::from_value::<Transfers>(transfers).unwrap());
        assert!(shown.contains("node4  ##........  25 %"), "{shown}");
        assert!(shown.contains("3 s") && shown.contains("node4 waits for 12 slots"), "{shown}");
        assert_eq!(text(&Transfers::default()), "nothing moves\n");
    }
}
