//! The causes of a missed quorum, in words that name the members.
//!
//! [`RequestError::Unmet`](super::RequestError::Unmet) has only their ids, so each failure gets the name in its detail.

use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode},
    topology::Topology,
};
use rondel_proto::id::{NodeId, Position};
use std::collections::BTreeSet;

/// Adds each node's name to its failure.
pub(super) fn named(topology: &Topology, mut failures: Vec<(NodeId, Failure)>) -> Vec<(NodeId, Failure)> {
    for (node, failure) in failures.iter_mut().filter(|(_, failure)| takes_name(failure.code)) {
        let name = topology.name_of(*node);
        *failure = match String::from_utf8_lossy(&failure.detail).as_ref() {
            "" => Failure::because(failure.code, format_args!("on {name}")),
            detail => Failure::because(failure.code, format_args!("on {name}, {detail}")),
        };
    }
    failures
}

/// Names the owners that are down, for a quorum that no failed request explains.
pub(super) fn owners_down(
    shared: &Shared,
    topology: &Topology,
    position: Position,
    n: u8,
) -> Vec<(NodeId, Failure)> {
    let peers = shared.peers();
    let is_down = |node: &NodeId| {
        peers.get(node).is_some_and(|peer| !peer.up || shared.transport.is_unreachable(*node))
    };
    let owners = topology.slots(topology.partition(position)).owners(n.into()).map(|owner| owner.node);

    let down = BTreeSet::from_iter(owners.filter(is_down)).into_iter();
    named(
        topology,
        down.map(|node| (node, Failure::because(FailureCode::Unreachable, "which owns the key and is down")))
            .collect(),
    )
}

/// Lists [`named`] failures, in parentheses after a space.
pub(super) fn describe(failures: &[(NodeId, Failure)]) -> String {
    let describe = |(node, failure): &(NodeId, Failure)| match takes_name(failure.code) {
        true => failure.to_string(),
        false => format!("node {node}: {failure}"),
    };

    let causes = Vec::from_iter(failures.iter().map(describe));
    if causes.is_empty() { String::new() } else { format!(" ({})", causes.join("; ")) }
}

/// Programs read the details of these codes: an application's own refusal, or a partition version.
fn takes_name(code: FailureCode) -> bool {
    !matches!(code, FailureCode::Refused | FailureCode::Stale | FailureCode::NotOwner)
}
