//! Whether the members that are up can cover the whole ring.
//!
//! If they can't, this node may be on one side of a network partition, while fallbacks on the other side acknowledge writes
//! for every partition. The owners on this side know nothing of those writes, however many of them there are.
//!
//! So a scan checks the whole ring each time that it plans a partition. If the network healed before the scan reached a
//! partition with too few owners, it would otherwise succeed, and lack those writes. Registers need no such check, since a
//! majority of their owners answers.

use super::Covers;
use crate::{
    reply::{Failure, FailureCode},
    ring::{Partition, Use},
};
use parking_lot::Mutex;
use rondel_proto::id::{Epoch, NodeId};
use std::collections::BTreeMap;

/// The results of [`Covers::uncovered_partition`] by replication factor, for a reader that plans each partition separately.
#[derive(Default)]
pub(in crate::request) struct RingChecks(Mutex<BTreeMap<usize, RingCheck>>);

struct RingCheck {
    epoch: Epoch,
    down: Vec<NodeId>,
    uncovered: Option<Partition>,
}

impl Covers<'_> {
    /// Returns a partition, anywhere in the ring, that has too few owners up.
    pub(in crate::request) fn uncovered_partition(
        &self,
        checks: &RingChecks,
    ) -> Option<(Partition, Failure)> {
        let down = self.members_down();
        if down.is_empty() {
            return None;
        }

        let epoch = self.topology.epoch;
        let mut checks = checks.0.lock();
        if checks.get(&self.n).is_none_or(|check| check.epoch != epoch || check.down != down) {
            let mut partitions = self.topology.placement().iter().map(|(partition, _)| partition);
            let uncovered = partitions.find(|partition| self.slots_up(*partition) < self.needed(*partition));
            checks.insert(self.n, RingCheck { epoch, down, uncovered });
        }

        let partition = checks.get(&self.n)?.uncovered?;
        let why = Self::too_few(self.slots_up(partition), self.needed(partition));
        Some((partition, Failure::because(FailureCode::NotServing, why)))
    }

    /// Fails if this node is on a side that has no majority of the members and can't cover the ring.
    pub(in crate::request) fn check_side(&self) -> Result<(), Failure> {
        let is_majority = 2 * self.members_down().len() < self.topology.members.len();
        if is_majority || self.uncovered_partition(&RingChecks::default()).is_none() {
            return Ok(());
        }
        let why = "this node reaches no majority of the members, and the others may have taken writes";
        Err(Failure::because(FailureCode::NotServing, why))
    }

    fn members_down(&self) -> Vec<NodeId> {
        let members = self.topology.members.keys().copied();
        members.filter(|node| !self.reach.up(*node) && !self.reach.lacks_service(*node)).collect()
    }

    fn slots_up(&self, partition: Partition) -> usize {
        let owners =
            self.topology.preference_list(partition).strict(self.n, Use::Read, |node| self.reach.up(node));
        owners.entries().iter().fold(0, |slots, entry| slots | entry.owned).count_ones() as usize
    }
}
