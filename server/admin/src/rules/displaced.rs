//! Diagnostic rules for data on a removed node, or in a copy of the cluster.

use super::{
    Finding,
    Severity::{Critical, Note},
};
use crate::api::{
    availability::{MissingData, OutboundHold},
    status::NodeStatus,
};

pub(super) fn missing_data(missing: &MissingData) -> Finding {
    let MissingData { node, sole_partitions, awaited, returned } = missing;
    let salvage = "stop it, and run `rondel repair salvage DIRECTORY` on its data directory";
    let recover = if *awaited {
        "start it, at another address if a new node has its old one, and it hands off its data"
    } else {
        salvage
    };
    let remedy = format!("{recover}. To give up its data: `rondel cluster forget {node}`");

    let finding = match returned {
        true => Finding::new(
            (Critical, "removed-node-returned"),
            format!("the removed node {node} has returned, and may have writes that the cluster lacks"),
            "The cluster no longer waits for it, so a handoff could bring back deleted keys.",
            remedy,
        ),
        false => Finding::new(
            (Critical, "sole-replicas-lost"),
            format!(
                "the removed node {node} may have had the only replica of keys in {sole_partitions} partitions"
            ),
            "In buckets with an `n_val` of 1, reads of absent keys fail there, and so do listings and backups.",
            remedy,
        ),
    };
    finding.about(node)
}

/// A node that has just joined or moved holds its deliveries for a moment, so this asks all nodes.
pub(super) fn outbound_hold(speaking: &[&NodeStatus]) -> Option<Finding> {
    let holds: Option<Vec<OutboundHold>> = speaking.iter().map(|node| node.outbound_hold).collect();
    let hold = *holds?.first().filter(|_| speaking.iter().any(|node| node.has_outbound))?;

    Some(match hold {
        OutboundHold::Undecided => Finding::new(
            (Critical, "may-be-copy"),
            "this cluster may be a copy of another, and sends nothing over links, to S3 remotes or to webhooks",
            "All its nodes have started at new addresses or from copied files, or a linked cluster still reaches the original.",
            "if the original no longer runs: `rondel cluster confirm-move`. If this is a copy: `rondel cluster confirm-copy`",
        ),
        OutboundHold::Copy => Finding::new(
            (Note, "copy-holds-deliveries"),
            "this cluster is a copy, and sends nothing to S3 remotes or to webhooks",
            "Its configuration may still name the targets of the original.",
            "give the nodes targets of their own, and run `rondel cluster confirm-copy --deliver`",
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::tests::sample;

    #[test]
    fn a_hold_is_reported_only_if_all_nodes_hold_something() {
        let at_home = sample().node;
        let away = NodeStatus { outbound_hold: Some(OutboundHold::Undecided), ..at_home.clone() };
        let linked = NodeStatus { has_outbound: true, ..away.clone() };

        assert_eq!(outbound_hold(&[&linked, &away]).unwrap().rule, "may-be-copy");
        assert_eq!(outbound_hold(&[&linked, &at_home]), None);
        assert_eq!(outbound_hold(&[&away, &away]), None);
    }

    #[test]
    fn the_remedy_for_missing_data_depends_on_whether_the_node_is_awaited() {
        let remedy = |awaited| {
            missing_data(&MissingData { node: "n3".into(), sole_partitions: 2, awaited, returned: false })
                .remedy
        };
        assert!(remedy(true).starts_with("start it") && remedy(false).contains("repair salvage"));
        assert!(remedy(true).ends_with("`rondel cluster forget n3`"));
    }
}
