//! Diagnostic rules for clusters with consistent keys.

use super::{
    Finding,
    Severity::{Critical, Note, Warning},
    VOTES_UNCONFIRMED,
};
use crate::api::{
    registers::partition_ranges,
    status::{DOWN, MemberStatus, Status},
};
use std::collections::BTreeSet;

/// A transaction holds its intents for seconds, and the owners resolve those of a dead coordinator within two sweeps.
const INTENT_AGE_MS_MAX: u64 = 30_000;

pub(super) fn findings(status: &Status) -> Vec<Finding> {
    let reports = || status.reports().filter_map(|node| Some((&node.name, node.registers.as_ref()?)));
    let lost: BTreeSet<u16> = reports().flat_map(|(_, registers)| registers.lost.iter().copied()).collect();
    let mut found = Vec::new();
    if !lost.is_empty() {
        let lost: Vec<u16> = lost.iter().copied().collect();
        found.push(Finding::new(
            (Critical, "registers-lost"),
            format!("consistent keys of {} have lost most of their replicas", partitions(lost.len())),
            format!(
                "Their reads and writes fail with `lost_majority`, since the remaining replicas may be stale. \
                 Partitions: {}.",
                partition_ranges(&lost)
            ),
            "`rondel cluster accept-loss --dry-run` shows what is lost, and `rondel cluster accept-loss` makes the keys \
             available again: recent writes may be missing, and deleted values may return. Then run \
             `rondel repair salvage DIRECTORY` on the data directories of removed nodes, if you have any",
        ));
    }
    // The answering node's view, which agrees with its list of the members that are down.
    if let Some(registers) = status.node.registers.as_ref().filter(|it| !it.unavailable.is_empty()) {
        let remedy = match &registers.missing[..] {
            [] => "wait until their replicas are rebuilt; `rondel transfers` shows the progress".to_owned(),
            missing => format!(
                "start {}; remove a member that is permanently lost with `rondel cluster leave NODE --force`, and \
                 `rondel cluster plan` shows what would be lost",
                missing.join(", ")
            ),
        };
        found.push(Finding::new(
            (Critical, "registers-unavailable"),
            format!("consistent keys of {} have no majority", partitions(registers.unavailable.len())),
            format!(
                "Their reads and writes fail, since half or more of their replicas are unavailable. Partitions: {}.",
                partition_ranges(&registers.unavailable)
            ),
            remedy,
        ));
    }
    for (name, registers) in reports() {
        let rebuilding = registers.rebuilding.iter().filter(|partition| !lost.contains(partition)).count();
        if rebuilding > 0 {
            let finding = Finding::new(
                (Warning, "registers-rebuilding"),
                format!("{name} is rebuilding the consistent keys of {}", partitions(rebuilding)),
                "Its replicas there do not count towards a majority yet, so these keys tolerate one failure less.",
                "wait, and start members that are down; do not stop another node meanwhile",
            );
            found.push(finding.about(name));
        }
    }
    found.extend(old_intents(status));
    found.extend(earlier_protocol(status));
    found.extend(lagging_records(status));
    found.extend(consensus_blocked(status));
    found
}

/// Detects intents that stay unresolved. Several replicas have each intent, so only the oldest is reported.
fn old_intents(status: &Status) -> Option<Finding> {
    let ages = status.reports().filter_map(|node| {
        Some((node.registers.as_ref()?.transactions.as_ref()?.oldest_intent_ms, &node.name))
    });
    let (age_ms, name) = ages.max().filter(|(age_ms, _)| *age_ms > INTENT_AGE_MS_MAX)?;

    let finding = Finding::new(
        (Critical, "intents-old"),
        format!("a transaction has locked a key on {name} for {} s", age_ms / 1000),
        "Requests for that key and backups fail until the lock is resolved, which needs a majority of the replicas of \
         both the key and the transaction's record.",
        "start members that are down, and follow the other findings about consistent keys; the nodes then resolve the lock",
    );
    Some(finding.about(name))
}

/// Detects transactions that follow the protocol of 0.1.4, although every member has the current one.
fn earlier_protocol(status: &Status) -> Option<Finding> {
    let can_switch = |member: &MemberStatus| {
        let node = status.reports().find(|node| node.id == member.id);
        node.and_then(|node| node.registers.as_ref()?.transactions.as_ref()?.upgraded) == Some(false)
    };

    (!status.members.is_empty() && status.members.iter().all(can_switch)).then(|| {
        Finding::new(
            (Note, "transactions-not-upgraded"),
            "transactions still use the protocol of release 0.1.4".to_owned(),
            "They take more round trips, and abort each other on shared keys.",
            "the cluster switches by itself while all members are up; `rondel cluster upgrade-transactions` says what prevents it",
        )
    })
}

/// Detects transaction records that tolerate fewer failures than some consistent keys.
fn lagging_records(status: &Status) -> Option<Finding> {
    let transactions = status.node.registers.as_ref()?.transactions.as_ref()?;
    let n = transactions.lagging_record_n?;
    let remedy = match transactions.upgraded {
        Some(true) => "keep all members up for 15 minutes; the records then have the highest n_val",
        _ => "once all members are upgraded and up, run `rondel cluster upgrade-transactions`",
    };

    Some(Finding::new(
        (Note, "transaction-records-lag"),
        format!("transaction records have an n_val of {n}, and some consistent keys a higher one"),
        "While members are down, a transaction can fail although its keys are available.",
        remedy,
    ))
}

/// Detects restarted voters that can't confirm themselves, and whose votes would make a majority.
///
/// A restarted voter confirms itself within seconds if all voters, or a majority of confirmed ones, are up.
pub(crate) fn consensus_blocked(status: &Status) -> Option<Finding> {
    let voters: Vec<&MemberStatus> = status.members.iter().filter(|member| member.votes).collect();
    let (mut down, mut restarted, mut confirmed) = (Vec::new(), Vec::new(), 0);
    for voter in &voters {
        match status.reports().find(|node| node.id == voter.id) {
            _ if voter.state == DOWN => down.push(voter.name.as_str()),
            Some(node) if node.unconfirmed => {}
            Some(node) if node.awaits_confirmation => restarted.push(voter.name.as_str()),
            _ => confirmed += 1,
        }
    }
    let is_majority = |votes: usize| 2 * votes > voters.len();
    if down.is_empty() || is_majority(confirmed) || !is_majority(confirmed + restarted.len()) {
        return None;
    }
    let (down, restarted) = (down.join(", "), restarted.join(", "));
    Some(Finding::new(
        (Critical, VOTES_UNCONFIRMED),
        format!("consensus is blocked: {restarted} restarted and cannot be confirmed without {down}"),
        "No member, bucket type or user can be changed. In a cluster with consistent keys, a \
         restarted node votes only once the other voters have ruled out that its disk was rolled back.",
        format!("start {down}; or, if no data directory was restored from a copy: `rondel cluster confirm`"),
    ))
}

fn partitions(count: usize) -> String {
    format!("{count} partition{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{
        registers::{RegisterStatus, TransactionStatus},
        status::tests::sample,
    };

    /// A healthy cluster with consistent keys in which every member votes and has reported.
    fn cluster_of(voters: usize) -> Status {
        let mut status = sample();
        status.node.registers = Some(RegisterStatus::default());
        status.members.truncate(1);
        status.members[0].votes = true;
        for number in 2..=voters {
            let (mut member, mut node) = (status.members[0].clone(), status.node.clone());
            (member.id, member.name) = (format!("id of node{number}"), format!("node{number}"));
            (node.id, node.name) = (member.id.clone(), member.name.clone());
            status.members.push(member);
            status.others.push(node);
        }
        status
    }

    fn rules(status: &Status) -> Vec<String> {
        findings(status).into_iter().map(|finding| finding.rule).collect()
    }

    #[test]
    fn healthy_registers_and_nodes_that_report_none_have_no_findings() {
        assert_eq!(findings(&cluster_of(3)), []);
        assert_eq!(findings(&sample()), []);
        let json = serde_json::to_string(&sample()).unwrap();
        assert!(!json.contains("registers") && !json.contains("awaits_confirmation"), "{json}");
    }

    #[test]
    fn partitions_without_a_majority_are_named_with_the_members_that_they_need() {
        let mut status = cluster_of(5);
        status.node.registers = Some(RegisterStatus {
            unavailable: vec![3, 4, 5, 9],
            missing: vec!["node2".into(), "node4".into()],
            ..RegisterStatus::default()
        });
        let [finding] = &findings(&status)[..] else { panic!("{:?}", findings(&status)) };
        assert_eq!((finding.severity, &*finding.rule), (Critical, "registers-unavailable"));
        assert_eq!(finding.what, "consistent keys of 4 partitions have no majority");
        assert!(finding.why.ends_with("Partitions: 3-5, 9."), "{finding:?}");
        assert!(finding.remedy.starts_with("start node2, node4;"), "{finding:?}");

        status.node.registers.as_mut().unwrap().missing.clear();
        assert!(findings(&status)[0].remedy.starts_with("wait until"));
    }

    #[test]
    fn only_the_oldest_intent_is_reported_once_it_is_old() {
        let with_intent = |oldest_intent_ms| {
            let transactions =
                Some(TransactionStatus { intents: 1, oldest_intent_ms, ..TransactionStatus::default() });
            Some(RegisterStatus { transactions, ..RegisterStatus::default() })
        };
        let mut status = cluster_of(3);
        status.node.registers = with_intent(30_000);
        assert_eq!(findings(&status), []);

        status.others[0].registers = with_intent(45_000);
        status.others[1].registers = with_intent(40_000);
        assert_eq!(rules(&status), ["intents-old"]);
        assert_eq!(findings(&status)[0].what, "a transaction has locked a key on node2 for 45 s");
    }

    #[test]
    fn upgrading_transactions_is_suggested_once_every_member_can() {
        let reporting = |upgraded, lagging_record_n| {
            let transactions =
                Some(TransactionStatus { upgraded, lagging_record_n, ..TransactionStatus::default() });
            Some(RegisterStatus { transactions, ..RegisterStatus::default() })
        };
        let mut status = cluster_of(2);
        status.node.registers = reporting(Some(false), None);
        status.others[0].registers = reporting(None, None);
        assert_eq!(findings(&status), []);

        status.others[0].registers = reporting(Some(false), None);
        assert_eq!(rules(&status), ["transactions-not-upgraded"]);

        status.node.registers = reporting(Some(true), Some(3));
        assert_eq!(rules(&status), ["transaction-records-lag"]);
    }

    #[test]
    fn a_lost_majority_is_reported_once_and_not_as_a_rebuild() {
        let mut status = cluster_of(3);
        let waiting = |rebuilding: &[u16], lost: &[u16]| {
            Some(RegisterStatus {
                rebuilding: rebuilding.into(),
                lost: lost.into(),
                ..RegisterStatus::default()
            })
        };
        status.others[0].registers = waiting(&[1, 2], &[1, 2]);
        status.others[1].registers = waiting(&[1, 2, 7], &[2]);
        let found = findings(&status);
        assert_eq!(rules(&status), ["registers-lost", "registers-rebuilding"]);
        assert_eq!(found[0].what, "consistent keys of 2 partitions have lost most of their replicas");
        assert!(found[0].remedy.contains("`rondel cluster accept-loss`"), "{found:?}");
        assert_eq!(found[1].what, "node3 is rebuilding the consistent keys of 1 partition");
        assert_eq!((found[0].severity, found[1].severity), (Critical, Warning));
    }

    #[test]
    fn restarted_voters_are_reported_only_while_they_block_consensus() {
        let mut status = cluster_of(3);
        status.node.awaits_confirmation = true;
        status.others[0].awaits_confirmation = true;
        assert_eq!(findings(&status), [], "all voters are up, so they confirm themselves");
        status.node.awaits_confirmation = false;
        status.members[2].state = DOWN.into();
        let finding = consensus_blocked(&status).unwrap();
        assert_eq!(
            finding.what,
            "consensus is blocked: node2 restarted and cannot be confirmed without node3"
        );
        assert!(finding.remedy.contains("`rondel cluster confirm`"), "{finding:?}");

        let mut status = cluster_of(5);
        status.node.awaits_confirmation = true;
        status.members[4].state = DOWN.into();
        assert_eq!(findings(&status), [], "three confirmed voters are a majority");
        status.members[3].state = DOWN.into();
        assert_eq!(rules(&status), ["votes-unconfirmed"]);
    }

    #[test]
    fn confirming_is_not_advised_where_it_would_not_help() {
        let mut status = cluster_of(3);
        status.members[2].state = DOWN.into();
        status.others[0].unconfirmed = true;
        assert_eq!(findings(&status), [], "node2 was rolled back");
        status.node.awaits_confirmation = true;
        status.members[1].state = DOWN.into();
        assert_eq!(findings(&status), [], "most voters are down");
    }
}
