//! Diagnostic rules for unhealthy replicas whose member is up. Other rules cover full disks, rebuilds and hints.

use super::{
    Finding,
    Severity::{Critical, Note, Warning},
};
use crate::api::{availability::ReplicaCause, status::Status};
use rondel_core::node::ReplicaFault;

/// Adds the findings, and removes those that only describe the symptoms of a hung disk.
pub(super) fn add_findings(status: &Status, found: &mut Vec<Finding>) {
    let Some(replication) = &status.replication else { return };
    let with =
        |fault: ReplicaFault| replication.causes.iter().filter(move |cause| cause.cause == fault.name());

    for ReplicaCause { node, text, .. } in with(ReplicaFault::DiskHung) {
        found.retain(|finding| {
            finding.node.as_ref() != Some(node) || !["reluctant", "slow", "behind"].contains(&&*finding.rule)
        });
        found.push(Finding::new(
            (Critical, "disk-hung"),
            text,
            "No sync has finished for over 10 seconds. The node stores no writes, so its partitions have one replica less.",
            "check the volume, and `journalctl -k`. The node resumes by itself when its disk does. Stop no other node meanwhile. \
             If the disk is permanently lost, stop the node and remove it",
        ).about(node));
    }

    for ReplicaCause { node, slots, .. } in with(ReplicaFault::Unfilled) {
        found.push(Finding::new(
            (Warning, "slots-unfilled"),
            format!("{node} has not filled {slots} of its slots yet"),
            "They were on a store that is lost. Until they are filled, their partitions have one replica less.",
            "wait: `rondel transfers` shows the progress. If it stalls, start members that are down, and check its `--limit`. \
             Ask `rondel cluster may-stop NODE` before you stop another node",
        ).about(node));
    }

    if replication.replacement.maintenance {
        found.push(Finding::new(
            (Note, "maintenance"),
            "maintenance is declared",
            "No member is replaced automatically.",
            "when you are done: `rondel cluster maintenance end`",
        ));
    }
}
