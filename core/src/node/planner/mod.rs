//! The planner: every decision on a change of members, from one description of the cluster
//! (docs/internals/membership.md).
//!
//! It is pure. [`draft`] turns an intention into a [`MemberChange`], and a [`ClusterDescription`] lists the
//! [obstacles](PlanObstacle) to any such change. An automatic step waits while there is one; an operator sees them as warnings.
//!
//! Automatic replacement, rebalancing, discovery, an operator's plans and safe stops all ask this one planner, so none
//! can undo another's precaution. It can't rule out that a second node fails just after the description. That is the
//! same as a failure during the rebuild: the partition's registers wait for the second node, or for an operator.

pub(super) mod draft;
#[cfg(test)]
mod model;
mod obstacles;
mod stop;

pub(super) use draft::MemberChange;
pub use obstacles::PlanObstacle;
pub use stop::UnsafeStopError;

use super::ReplicaFault;
use crate::{consensus::DecidedState, ring::Arcs};
use rondel_proto::id::NodeId;
use std::{collections::BTreeMap, sync::Arc};

/// The cluster as its members have just reported it. The state has the members, their zones and the replicas.
#[derive(Debug, Clone)]
pub(super) struct ClusterDescription {
    pub(super) state: Arc<DecidedState>,
    /// Has an entry for each member.
    pub(super) members: BTreeMap<NodeId, MemberDescription>,
    /// The subjects of the replica moves whose writes wait for more replicas than usual.
    pub(super) replica_moves: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct MemberDescription {
    /// The worst that any member knows of this one.
    pub(super) fault: Option<ReplicaFault>,
    pub(super) is_out_of_service: bool,
    /// The member does not vote, because it has restarted.
    pub(super) is_unconfirmed: bool,
    /// The members that this one takes for down, or `None` if it has not answered.
    pub(super) sees_down: Option<Vec<NodeId>>,
    pub(super) keeps_hints_for: Vec<NodeId>,
    /// The members that this one reaches only through a relay.
    pub(super) relayed: Vec<NodeId>,
    /// Whether the member has items with an `n_val` of 1, if that is known.
    pub(super) has_sole_replicas: Option<bool>,
    /// The ranges that anti-entropy has not compared since the member's last absence. Only `may-stop` asks for them.
    pub(super) uncompared: Arcs,
    pub(super) stored_bytes: Option<u64>,
    /// The free space beyond the disk's reserve.
    pub(super) spare_bytes: Option<u64>,
}

impl ClusterDescription {
    /// Whether a member in service has answered, but is taken for down, or was so when the others were asked for their room.
    pub(super) fn may_be_outdated(&self) -> bool {
        let mut running = self.members.values().filter(|it| it.sees_down.is_some() && !it.is_out_of_service);
        running.any(|member| member.fault == Some(ReplicaFault::Down) || member.spare_bytes.is_none())
    }

    fn name_of(&self, node: NodeId) -> String {
        self.state.member(node).map_or_else(|| node.to_string(), |member| member.name.clone())
    }

    fn fault_of(&self, node: NodeId) -> Option<ReplicaFault> {
        self.members.get(&node)?.fault
    }

    /// Returns an obstacle for the first two members that reach each other only through nodes that are `going`.
    fn needed_relay(&self, going: &[NodeId]) -> Option<PlanObstacle> {
        let is_up = |node: &NodeId| self.fault_of(*node) != Some(ReplicaFault::Down);
        let is_relayed = |from, to| self.members.get(&from).is_some_and(|it| it.relayed.contains(&to));
        let is_direct = |one, other| !is_relayed(one, other) && !is_relayed(other, one);
        let stays = |node: &NodeId| self.members.contains_key(node) && is_up(node) && !going.contains(node);

        let pairs = self.members.iter().flat_map(|(from, it)| it.relayed.iter().map(|to| (*from, *to)));
        pairs.filter(|(from, to)| stays(from) && stays(to)).find_map(|(from, to)| {
            let can_relay = |relay: &NodeId| {
                is_up(relay)
                    && ![from, to].contains(relay)
                    && is_direct(from, *relay)
                    && is_direct(*relay, to)
            };
            let relays: Vec<NodeId> = self.members.keys().copied().filter(can_relay).collect();
            let relay = relays.first().filter(|_| !relays.iter().any(stays))?;

            let mut ends = [from, to].map(|node| self.name_of(node));
            ends.sort();
            Some(PlanObstacle::OnlyRelay { relay: self.name_of(*relay), ends })
        })
    }
}
