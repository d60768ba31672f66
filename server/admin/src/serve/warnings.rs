//! Health check warnings: problems that need an operator although the node is ready.

use crate::{
    api::status::Status,
    rules::{self, Finding, MAJORITY_DOWN, STATE_FORKED, VOTES_UNCONFIRMED},
};
use rondel_core::{Cluster, node::CommandExecutor};

/// Returns the findings about this node, and those that block changes of the cluster, each as a sentence without a full
/// stop. Findings about other nodes are left to their own health checks.
pub(super) fn of(told: &Status) -> Vec<String> {
    let concerns = |finding: &Finding| {
        finding
            .node
            .as_ref()
            .map_or([MAJORITY_DOWN, STATE_FORKED, VOTES_UNCONFIRMED].contains(&&*finding.rule), |node| {
                *node == told.node.name
            })
    };
    let findings = rules::findings(told).into_iter().filter(concerns);
    findings.map(|Finding { what, why, .. }| format!("{what}: {}", why.trim_end_matches('.'))).collect()
}

/// Returns the warning for a cluster in which a majority of the voters is down.
pub(super) fn majority_lost(cluster: &Cluster) -> Option<String> {
    let down = CommandExecutor::new(cluster).voters_down();
    down.is_majority_lost.then(|| {
        format!(
            "{} of the {} voters are down: {}. The cluster state cannot change until they are back; if they are \
             permanently lost, `rondel cluster recover` restores consensus",
            down.names.len(),
            down.voters,
            down.names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::tests::sample;

    #[test]
    fn a_node_warns_of_itself_and_of_a_lost_majority() {
        let mut told = sample();
        assert_eq!(of(&told), Vec::<String>::new(), "that another one is down is not its own trouble");
        told.node.store.state = "disk-full".into();
        told.cluster.trouble = Some("2 of 3 are down".into());
        let warnings = of(&told);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].starts_with("2 of 3 are down: Without a consensus majority"), "{warnings:?}");
        assert_eq!(warnings[1], "node1: the disk is full: The node refuses writes, but still serves reads");
    }
}
