//! Decides whether a member may be stopped now without an outage.

use super::ClusterDescription;
use crate::{
    caspaxos::Quorums,
    consensus::Presence,
    node::{REPLICAS_DEFAULT, ReplicaFault},
    ring::{Arcs, Partition, PartitionSlots, Phase, SlotEntry},
};
use rondel_proto::id::NodeId;
use std::collections::BTreeSet;

/// Why a member should not be stopped now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnsafeStopError {
    /// The cluster needs the member until these causes have ended.
    #[error("{}", .0.join(", "))]
    NotYet(Vec<String>),
    /// The other members are healthy, but too few for a majority. Waiting does not help.
    #[error("the cluster has too few nodes or replicas to keep a majority without it")]
    NoRedundancy,
}

impl ClusterDescription {
    /// `is_current` says whether a majority of the voters has confirmed the state.
    pub(in crate::node) fn may_stop(&self, node: NodeId, is_current: bool) -> Result<(), UnsafeStopError> {
        // Such a node is part of no quorum, and a restart is often its remedy.
        if self.members.get(&node).is_some_and(|own| own.is_out_of_service) {
            return Ok(());
        }

        let mut check = StopCheck { node, cluster: self, causes: BTreeSet::new(), lacks_redundancy: false };
        for (partition, slots) in self.state.topology.placement.iter().flat_map(|placement| placement.iter())
        {
            check.partition(slots);
            check.comparisons(partition, slots);
        }
        check.voters();
        check.hints();
        check
            .causes
            .extend(self.replica_moves.first().map(|subject| format!("the n_val of {subject} is changing")));
        check.causes.extend(self.needed_relay(&[node]).map(|obstacle| obstacle.to_string()));

        match check {
            StopCheck { causes, .. } if !causes.is_empty() => {
                Err(UnsafeStopError::NotYet(causes.into_iter().collect()))
            }
            _ if !is_current => Err(UnsafeStopError::NotYet(vec!["most voters do not answer".to_owned()])),
            StopCheck { lacks_redundancy: true, .. } => Err(UnsafeStopError::NoRedundancy),
            _ => Ok(()),
        }
    }
}

struct StopCheck<'a> {
    node: NodeId,
    cluster: &'a ClusterDescription,
    causes: BTreeSet<String>,
    lacks_redundancy: bool,
}

impl StopCheck<'_> {
    fn partition(&mut self, partition: &PartitionSlots) {
        let state = &self.cluster.state;
        let default_n = REPLICAS_DEFAULT.min(state.topology.replicas);
        let register_n_vals = state.registers().unwrap_or_default().n_vals();

        for n in register_n_vals.filter(|n| *n > default_n).chain([default_n]) {
            let slots = &partition.slots[..partition.slots.len().min(n.into())];
            let holders = || slots.iter().flat_map(SlotEntry::write_set).map(|holder| holder.node);
            if !holders().any(|holder| holder == self.node)
                || Quorums::new(partition, n).can_accept(|holder| self.remains(holder))
            {
                continue;
            }

            self.lacks_redundancy = true;
            holders().for_each(|holder| self.blame(holder));
            for slot in slots.iter().filter(|slot| !slot.is_stable()) {
                let receiver = self.cluster.name_of(slot.destined().node);
                self.causes.insert(match slot.phase {
                    Phase::Fill => ReplicaFault::Unfilled.describe(&receiver),
                    _ => format!("{receiver} is receiving slots"),
                });
            }
        }
    }

    /// Reads wait for a silent owner unless another is up to date.
    fn comparisons(&mut self, partition: Partition, slots: &PartitionSlots) {
        let cluster = self.cluster;
        let mut owners = BTreeSet::from_iter(slots.owners(REPLICAS_DEFAULT.into()).map(|owner| owner.node));
        // A moving slot or a fault of the node can keep the others from comparing.
        if !owners.remove(&self.node) || !slots.is_stable() || cluster.fault_of(self.node).is_some() {
            return;
        }

        let is_uncompared =
            |owner| cluster.members.get(owner).is_some_and(|it| it.uncompared.overlaps(Arcs::of(partition)));
        if owners.iter().all(is_uncompared) {
            let fault_of = |owner| cluster.fault_of(owner).unwrap_or(ReplicaFault::CatchingUp);
            let causes = owners.iter().map(|owner| fault_of(*owner).describe(&cluster.name_of(*owner)));
            self.causes.extend(causes);
        }
    }

    fn voters(&mut self) {
        let cluster = self.cluster;
        let voters = || cluster.state.voters.iter().map(|voter| voter.node);
        let abstains = |voter: NodeId| cluster.members.get(&voter).is_some_and(|it| it.is_unconfirmed);
        let remaining = voters().filter(|voter| self.remains(*voter) && !abstains(*voter)).count();
        if !voters().any(|voter| voter == self.node) || cluster.state.is_majority(remaining) {
            return;
        }

        self.lacks_redundancy = true;
        for voter in voters() {
            self.blame(voter);
            if self.remains(voter) && abstains(voter) {
                self.causes.insert(format!("{} does not vote yet", cluster.name_of(voter)));
            }
        }

        // A new member gets its vote some time after its slots, so waiting helps.
        if !cluster.state.better_voters(|_| Presence::Here).is_empty() {
            self.causes.insert("the set of voters is changing".to_owned());
        }
    }

    /// A stopping node delivers its hints only to healthy owners. Any others would be out of reach until it returns.
    fn hints(&mut self) {
        let own = self.cluster.members.get(&self.node);
        own.into_iter().flat_map(|own| &own.keeps_hints_for).for_each(|owner| self.blame(*owner));
    }

    fn remains(&self, member: NodeId) -> bool {
        member != self.node && self.cluster.fault_of(member).is_none()
    }

    fn blame(&mut self, member: NodeId) {
        if let Some(fault) = self.cluster.fault_of(member).filter(|_| member != self.node) {
            self.causes.insert(fault.describe(&self.cluster.name_of(member)));
        }
    }
}
