//! Health check warnings: problems that need an operator although the node is ready.

use crate::{
    api::status::Status,
    rules::{self, Finding, MAJORITY_DOWN, STATE_FORKED, VOTES_UNCONFIRMED},
};
use rondel_core::{
    Cluster,
    node::{MemberState, NodeStatus},
    proto::id::NodeId,
};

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
    // The missing voters may run, on another branch. A recovery would only add a third.
    if cluster.operator().fork().is_some() || !cluster.operator().on_other_lineage().is_empty() {
        return None;
    }
    let (status, voters) = (&cluster.status(), &cluster.members().borrow().voters.clone());
    let name_of = |node: &NodeId| {
        let member = status.members.iter().find(|member| member.node == *node);
        member.map_or_else(|| node.to_string(), |member| member.name.clone())
    };
    let mut down: Vec<String> = voters_down(status, voters).iter().map(name_of).collect();
    down.sort();
    (!down.is_empty() && 2 * down.len() >= voters.len()).then(|| {
        format!(
            "{} of the {} voters are down: {}. The cluster state cannot change until they are back; if they are \
             permanently lost, `rondel cluster recover` restores consensus",
            down.len(),
            voters.len(),
            down.join(", ")
        )
    })
}

/// Returns the voters that are down.
pub(super) fn voters_down(status: &NodeStatus, voters: &[NodeId]) -> Vec<NodeId> {
    let down = status.members.iter().filter(|member| member.state == MemberState::Down);
    down.map(|member| member.node).filter(|node| voters.contains(node)).collect()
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
