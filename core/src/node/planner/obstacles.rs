//! What speaks against a change of members.

use super::{ClusterDescription, MemberChange, MemberDescription};
use crate::{
    caspaxos::Quorums,
    consensus::{DecidedState, Member, MemberStatus},
    membership::planning,
    node::{REPLICAS_DEFAULT, ReplicaFault},
    ring::{PartitionSlots, Phase, Placement, SlotEntry},
};
use rondel_proto::id::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Rebuilt rows are in the log and in the data files for a while, and their size is only an estimate.
const REBUILD_ROOM_FACTOR: u64 = 2;

/// A reason why a change of members could lose data, lower the redundancy or stall. Members are given by name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlanObstacle {
    /// A member that stays is down, so handoff would wait for it.
    #[error("{0} is down: start it, or remove it")]
    MemberDown(String),
    /// A member that stays is unhealthy, so the removed one may have the only good copy of a write. The text is a phrase.
    #[error("another member is unhealthy: {0}")]
    OtherFault(String),
    /// A member that is removed by force may still run.
    #[error("{witness} does not confirm that {member} is down")]
    Disputed {
        /// The member that is removed.
        member: String,
        /// The member that reaches it, or has not said.
        witness: String,
    },
    /// A member that is given up may have keys with an `n_val` of 1.
    #[error("{0} may hold keys that have no other replica")]
    SoleReplicas(String),
    /// A partition would have half or more of its replicas rebuilt at once.
    #[error("a partition would not keep a majority of its replicas")]
    NoMajority,
    /// The slots of a store that was lost earlier are not filled yet.
    #[error("the replicas of another lost store are still being rebuilt")]
    Rebuilding,
    /// Some node would hold two replicas of a key.
    #[error("too few nodes would remain to keep the replicas apart: add a node")]
    TooFewNodes,
    /// Two replicas of a key would share a zone, because this zone would have no owner.
    #[error("the zone {0} would have no node, so two replicas would share another zone: add a node there")]
    LosesZone(String),
    /// A member's disk can't take its new data.
    #[error("the disk of {0} has too little room")]
    NoRoom(String),
    /// A member that would receive data has not reported its free space.
    #[error("{0} does not report its free space")]
    RoomUnknown(String),
    /// Two members would no longer reach each other.
    #[error("{} and {} reach each other only through {relay}: repair their link", ends[0], ends[1])]
    OnlyRelay {
        /// The member that relays.
        relay: String,
        /// The members between which it relays.
        ends: [String; 2],
    },
    /// The new node of a replacement has slots of its own, as when the two names are swapped.
    #[error(
        "{new} owns slots already, so this only removes {old}: name the old node first, and a new node second"
    )]
    ReplacementHasSlots {
        /// The member that leaves.
        old: String,
        /// The member that gets its slots.
        new: String,
    },
    /// The new node of a replacement leaves too.
    #[error("{new} leaves too, so it can't replace {old}")]
    ReplacementLeaves {
        /// The member that leaves.
        old: String,
        /// The member that should get its slots.
        new: String,
    },
    /// This node replaces several members.
    #[error("{0} replaces several members, so the cluster shrinks")]
    ReplacesSeveral(String),
    /// A member that is removed by force has answered, and is in service.
    #[error(
        "{0} is running, and would be removed without handing off its data: stop it first, or remove it without --force"
    )]
    StillRunning(String),
}

impl PlanObstacle {
    /// Whether the change could not finish, or would cause an outage. The other obstacles are risks that an operator may accept.
    #[must_use]
    pub fn stalls(&self) -> bool {
        matches!(self, Self::MemberDown(_) | Self::NoRoom(_) | Self::OnlyRelay { .. })
    }
}

impl ClusterDescription {
    /// Returns all obstacles to a change. Those that explain others come first.
    pub(in crate::node) fn obstacles(&self, change: &MemberChange) -> Vec<PlanObstacle> {
        // A member that has only joined holds no replica, so its removal risks none.
        let lost: Vec<NodeId> =
            change.forced.iter().copied().filter(|node| self.state.is_involved(*node)).collect();

        let mut obstacles = self.odd_replacements(change);
        obstacles.extend(self.unhealthy_members(change, &lost));
        obstacles.extend(change.forced.iter().filter_map(|node| self.dispute(*node, &change.forced)));
        obstacles.extend(lost.iter().filter_map(|node| self.sole_replicas_at_risk(*node)));
        obstacles.extend(self.weakened_partitions(change, &lost));
        obstacles.extend(self.lost_redundancy(change));
        obstacles.extend(self.lack_of_room(change));
        obstacles.extend(self.needed_relay(&[&change.leaving[..], &change.forced].concat()));
        obstacles
    }

    /// Returns the obstacle to an empty node that would take the place of `old` without an operator.
    ///
    /// The old node becomes a former member, so its other writes come home if it still exists.
    pub(in crate::node) fn obstacle_to_namesake(&self, old: NodeId) -> Option<PlanObstacle> {
        let serves = |slot: &SlotEntry| slot.read_node().is_some_and(|owner| owner.node == old);
        let has_first_slot = self.partitions().any(|partition| partition.slots.first().is_some_and(serves));
        if has_first_slot && self.members.values().any(|member| member.has_sole_replicas == Some(true)) {
            return Some(PlanObstacle::SoleReplicas(self.name_of(old)));
        }

        // The fill would wait for a member that is down, which could then no longer be replaced.
        let shared = self.partitions().filter(|partition| partition.slots.iter().any(serves));
        let mut partners = shared.flat_map(|partition| &partition.slots).map(|slot| slot.destined().node);
        if let Some(down) =
            partners.find(|node| *node != old && self.fault_of(*node) == Some(ReplicaFault::Down))
        {
            return Some(PlanObstacle::OtherFault(ReplicaFault::Down.describe(&self.name_of(down))));
        }

        // A fill would wait for the old store, which may have the only copy of a write.
        let is_needed = |partition: &PartitionSlots| {
            let is_filled_elsewhere =
                |slot: &SlotEntry| slot.phase == Phase::Fill && slot.destined().node != old;
            let slots = &partition.slots[..partition.slots.len().min(REPLICAS_DEFAULT.into())];
            slots.iter().any(serves) && slots.iter().any(is_filled_elsewhere)
        };
        self.partitions().any(is_needed).then_some(PlanObstacle::NoMajority)
    }

    fn partitions(&self) -> impl Iterator<Item = &PartitionSlots> {
        partitions_of(&self.state)
    }

    /// Returns the replacements whose new node would not simply take the place of the old one.
    fn odd_replacements(&self, change: &MemberChange) -> Vec<PlanObstacle> {
        let leaves = |node: NodeId| {
            let stays = |member: &Member| member.status == MemberStatus::Valid;
            !change.committed.member(node).is_some_and(stays)
        };
        let has_slots = |node: NodeId| {
            let mut slots = change.before.partitions.iter().flat_map(|partition| &partition.slots);
            slots.any(|slot| slot.owner.node == node)
        };

        let mut heirs = BTreeSet::new();
        let mut obstacles = Vec::new();
        for &(old, heir) in &change.replacements {
            let old = self.name_of(old);
            let new = self.name_of(heir);
            let is_first = heirs.insert(heir);
            if leaves(heir) {
                obstacles.push(PlanObstacle::ReplacementLeaves { old, new });
            } else if has_slots(heir) {
                obstacles.push(PlanObstacle::ReplacementHasSlots { old, new });
            } else if !is_first {
                obstacles.push(PlanObstacle::ReplacesSeveral(new));
            }
        }
        obstacles
    }

    fn unhealthy_members(&self, change: &MemberChange, lost: &[NodeId]) -> Vec<PlanObstacle> {
        let obstacle = |node: NodeId| {
            let fault = self.fault_of(node)?;
            let other_fault = || PlanObstacle::OtherFault(fault.describe(&self.name_of(node)));
            match fault {
                // With sloppy quorums, any two nodes can have the only copies of a write.
                _ if change.forced.contains(&node) => lost.get(1..)?.contains(&node).then(other_fault),
                ReplicaFault::Down => Some(PlanObstacle::MemberDown(self.name_of(node))),
                // Moving slots is often the remedy for a full disk.
                _ => (!lost.is_empty()).then(other_fault),
            }
        };
        self.members.keys().copied().filter_map(obstacle).collect()
    }

    fn dispute(&self, removed: NodeId, forced: &[NodeId]) -> Option<PlanObstacle> {
        let is_running = |member: &MemberDescription| member.sees_down.is_some() && !member.is_out_of_service;
        if self.members.get(&removed).is_some_and(is_running) {
            return Some(PlanObstacle::StillRunning(self.name_of(removed)));
        }

        let (witness, _) = self.members.iter().find(|(node, member)| match &member.sees_down {
            Some(_) if **node == removed => false,
            Some(down) => !down.contains(&removed) && !forced.contains(node),
            None => member.fault != Some(ReplicaFault::Down),
        })?;
        Some(PlanObstacle::Disputed { member: self.name_of(removed), witness: self.name_of(*witness) })
    }

    fn sole_replicas_at_risk(&self, lost: NodeId) -> Option<PlanObstacle> {
        let mut slots = self.partitions().flat_map(|partition| &partition.slots);
        let has_served = slots.any(|slot| slot.read_node().is_some_and(|owner| owner.node == lost));

        // If other members have sole replicas, this one may have got its first since its last gossip.
        let has_none = self.members.get(&lost).is_some_and(|member| member.has_sole_replicas == Some(false))
            && self.members.values().all(|member| member.has_sole_replicas != Some(true));
        (has_served && !has_none).then(|| PlanObstacle::SoleReplicas(self.name_of(lost)))
    }

    fn weakened_partitions(&self, change: &MemberChange, lost: &[NodeId]) -> Option<PlanObstacle> {
        if lost.is_empty() {
            return None;
        }

        let default_n = REPLICAS_DEFAULT.min(self.state.topology.replicas);
        let register_n_vals = self.state.registers().unwrap_or_default().n_vals();
        let keeps_majority =
            |n| partitions_of(&change.committed).all(|it| Quorums::new(it, n).can_accept(|_| true));
        if !register_n_vals.chain([default_n]).all(keeps_majority) {
            return Some(PlanObstacle::NoMajority);
        }

        // Such a fill ends by itself. One in a partition of the lost member may be waiting for that member.
        let destined = self.state.destined()?;
        let involves_lost = |partition: &PartitionSlots| {
            partition.slots.iter().flat_map(SlotEntry::write_set).any(|holder| lost.contains(&holder.node))
        };
        let mut partitions = self.partitions().zip(&destined.partitions);
        let is_rebuilding = partitions.any(|(now, then)| {
            now.slots.iter().any(|slot| slot.phase == Phase::Fill)
                && !involves_lost(now)
                && !involves_lost(then)
        });
        is_rebuilding.then_some(PlanObstacle::Rebuilding)
    }

    fn lost_redundancy(&self, change: &MemberChange) -> Option<PlanObstacle> {
        if change.forced.is_empty() && change.leaving.is_empty() {
            return None;
        }

        let n = usize::from(self.state.replicas_in_use());
        if planning::under_replicated(&change.after, n) > planning::under_replicated(&change.before, n) {
            return Some(PlanObstacle::TooFewNodes);
        }

        let zones_of = |state: &DecidedState, placement: &Placement| -> BTreeSet<String> {
            let slots = placement.partitions.iter().flat_map(|partition| &partition.slots);
            let owners: BTreeSet<NodeId> = slots.map(|slot| slot.owner.node).collect();
            owners.into_iter().filter_map(|owner| Some(state.member(owner)?.zone.clone())).collect()
        };
        let before = zones_of(&self.state, &change.before);
        let after = zones_of(&change.committed, &change.after);
        let lost = before.difference(&after).next().filter(|_| after.len() < before.len().min(n))?;
        Some(PlanObstacle::LosesZone(lost.clone()))
    }

    fn lack_of_room(&self, change: &MemberChange) -> Vec<PlanObstacle> {
        let stored = self.members.iter().filter_map(|(node, member)| Some((*node, member.stored_bytes?)));
        let arriving =
            planning::bytes_to_receive(&BTreeMap::from_iter(stored), &change.before, &change.after);
        let factor = if change.forced.is_empty() { 1 } else { REBUILD_ROOM_FACTOR };

        let obstacle = |(node, bytes): (NodeId, u64)| {
            let member = self.members.get(&node).filter(|member| member.fault != Some(ReplicaFault::Down))?;
            match member.spare_bytes {
                Some(spare) => (spare / factor <= bytes).then(|| PlanObstacle::NoRoom(self.name_of(node))),
                None => Some(PlanObstacle::RoomUnknown(self.name_of(node))),
            }
        };
        arriving.into_iter().filter_map(obstacle).collect()
    }
}

fn partitions_of(state: &DecidedState) -> impl Iterator<Item = &PartitionSlots> {
    state.topology.placement.iter().flat_map(|placement| &placement.partitions)
}
