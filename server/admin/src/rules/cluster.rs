//! Diagnostic rules for the cluster as a whole.

use super::{
    Finding, MAJORITY_DOWN, STATE_FORKED,
    Severity::{Critical, Note, Warning},
};
use crate::{
    api::status::{NodeStatus, Status},
    releases,
};
use indicatif::HumanCount;
use std::collections::BTreeSet;

/// With fewer partitions per node, the nodes' shares of the data differ by more than a quarter.
const PARTITIONS_PER_NODE_MIN: u64 = 4;
/// The largest ring.
const PARTITIONS_MAX: u64 = 32_768;

pub(super) fn findings(status: &Status, speaking: &[&NodeStatus]) -> Vec<Finding> {
    let cluster = &status.cluster;
    let mut found = Vec::new();
    if let Some(needed) = cluster.needed {
        found.push(Finding::new(
            (Critical, "forming"),
            format!("the cluster is bootstrapping: {} of {needed} nodes have joined", cluster.present),
            "No node is ready until all initial members have joined.",
            "start the others, with the file `join-token` of the first node's directory as `cluster.join`, or with the same \
             `cluster.peers` and `cluster.founders`",
        ));
    }
    found.extend(fork(speaking));
    let remarks: BTreeSet<&String> = speaking.iter().flat_map(|node| &node.link_remarks).collect();
    found.extend(remarks.into_iter().map(|remark| {
        Finding::new(
            (Warning, "link-types-differ"),
            remark,
            "Clients of one cluster cannot read what the other has written in that type.",
            "a type's `datatype`, `consistent` and `placement` cannot change: create an identical new type in both \
             clusters, and move the data there. A `placement` needs all nodes of both clusters upgraded",
        )
    }));
    if let Some(trouble) = &cluster.trouble {
        found.push(Finding::new(
            (Critical, MAJORITY_DOWN),
            // Only the first sentence: the rest is the remedy, which is given below.
            trouble.split(". ").next().unwrap_or(trouble),
            "Without a consensus majority, no member, bucket type or user can be changed.",
            "start the nodes that are down. If they run, this node is cut off: ask one of them with --admin. Only if they are \
             permanently lost: `rondel cluster recover --unsafe`",
        ));
    }
    if cluster.partitions_under_replicated > 0 {
        let few = HumanCount(cluster.partitions_under_replicated);
        found.push(Finding::new(
            (Warning, "under-replicated"),
            format!("{few} partitions have fewer nodes than replicas"),
            "Some nodes hold several replicas of a partition, which are all lost if the node fails.",
            "add nodes: `rondel cluster token` prints a join token",
        ));
    }
    if cluster.set_aside_items > 0 {
        let items = HumanCount(cluster.set_aside_items);
        found.push(Finding::new(
            (Warning, "items-set-aside"),
            format!("quarantined items: {items}"),
            "Their owners lack them: they were deleted or never replicated, their loss was accepted, or their counters were folded.",
            "`rondel repair quarantine` shows where they are; add `--restore` if they are valid writes, or `--discard`",
        ));
    }
    found.extend(few_partitions(cluster.partitions, cluster.present));
    found.extend(unfinished(status));
    let running: BTreeSet<String> = speaking.iter().map(|node| releases::describe(&node.release)).collect();
    if running.len() > 1 {
        found.push(Finding::new(
            (Note, "releases-differ"),
            format!("nodes run different releases: {}", Vec::from_iter(running).join(", ")),
            "Features of the newer release are unavailable until all nodes run it.",
            "finish the rolling upgrade, one node at a time",
        ));
    }
    if cluster.can_finalize {
        // Only a note: an operator may wait for days, and scripts that restart nodes go by the doctor's exit code.
        found.push(Finding::new(
            (Note, "not-finalized"),
            "all members are upgraded, but the upgrade is not finalized",
            "You can still downgrade. Until you finalize, a delayed attempt of a retried write can undo a later write.",
            "once you are sure to keep this release, run `rondel cluster finalize`, which rules out a downgrade",
        ));
    }
    found
}

fn fork(speaking: &[&NodeStatus]) -> Option<Finding> {
    let (name, others) = speaking.iter().find_map(|node| Some((&node.name, node.forked_from.as_ref()?)))?;
    let mut others = others.clone();
    others.sort();
    let others =
        if others.is_empty() { "a member that does not answer now".to_owned() } else { others.join(", ") };
    Some(Finding::new(
        (Critical, STATE_FORKED),
        format!("the cluster state has forked: {name} has other changes than {others}"),
        "Nodes may disagree on users, bucket types and members. A data directory was rolled back, or a recovery has missed changes.",
        "keep all data directories. `rondel cluster resolve-fork --keep NODE --dry-run` lists what keeping a node's state would \
         drop; run it without `--dry-run` for the state that you want",
    ))
}

/// Detects a ring that is too coarse for its members, and suggests one with at least twice the minimum.
fn few_partitions(partitions: u64, members: u64) -> Option<Finding> {
    let needed = members.saturating_mul(PARTITIONS_PER_NODE_MIN).min(PARTITIONS_MAX);
    // A cluster that is bootstrapping reports no partitions.
    (1..needed).contains(&partitions).then(|| {
        let suggested = (2 * needed).next_power_of_two().min(PARTITIONS_MAX);
        Finding::new(
            (Warning, "few-partitions"),
            format!("the ring has {partitions} partitions for {members} nodes, fewer than {PARTITIONS_PER_NODE_MIN} each"),
            "Nodes own whole partitions, so their shares are uneven, and a new node may not relieve the busiest.",
            format!("`rondel cluster partitions {suggested}`, then `rondel cluster plan` and `rondel cluster commit`"),
        )
    })
}

/// Detects a membership change that was begun and not committed.
fn unfinished(status: &Status) -> Option<Finding> {
    let idle: Vec<&str> =
        status.members.iter().filter(|member| member.idle).map(|member| member.name.as_str()).collect();
    let staged = status.cluster.staged;
    let mut what = Vec::new();
    if !idle.is_empty() {
        let verb = if idle.len() > 1 { "have joined and own" } else { "has joined and owns" };
        what.push(format!("{} {verb} nothing yet", idle.join(", ")));
    }
    if staged > 0 {
        what.push(format!("{staged} change{} staged", if staged > 1 { "s are" } else { " is" }));
    }
    (!what.is_empty()).then(|| {
        Finding::new(
            (Note, "change-unfinished"),
            what.join("; "),
            "No data moves until the change is planned and committed.",
            "review the transfers with `rondel cluster plan`, and start them with `rondel cluster commit`",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_with_fewer_than_four_partitions_per_node_is_reported_with_the_command() {
        assert!(few_partitions(64, 16).is_none() && few_partitions(0, 17).is_none());
        let finding = format!("{:?}", few_partitions(64, 17).unwrap());
        assert!(finding.contains("rondel cluster partitions 256`"), "{finding}");
    }
}
