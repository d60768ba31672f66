//! The order in which the slots of one partition move.
//!
//! A plan may give a slot to a node that is to give up another slot of the same partition. That node hands its old slot
//! off first. Otherwise it would hold two replicas for a while, and its loss would cost both.
//!
//! Moves that wait for each other in a cycle may all proceed, since no order avoids a double replica. The planner avoids
//! such cycles, but a plan of an earlier release may have them.

use super::{PROTECTED_SLOTS, distinct_prefix};
use crate::ring::{PartitionSlots, Phase, SlotEntry};
use rondel_proto::id::NodeId;

/// The slots of a partition, with the owners that they have after all committed moves.
pub struct MoveOrder<'a> {
    slots: &'a [SlotEntry],
    final_owners: Vec<NodeId>,
}

impl<'a> MoveOrder<'a> {
    /// `target` returns the node to which a slot's next move goes, if that move has not begun.
    pub fn new(partition: &'a PartitionSlots, target: impl Fn(u8) -> Option<NodeId>) -> Self {
        let slots = (0u8..).zip(&partition.slots);
        let final_owners = slots.map(|(slot, entry)| target(slot).unwrap_or(entry.destined().node)).collect();
        Self { slots: &partition.slots, final_owners }
    }

    /// Returns whether the move of a stable slot may begin. Other moves and fills end first, unless a fill has to wait.
    pub fn may_open(&self, slot: usize) -> bool {
        let is_idle = |(other, entry): (usize, &SlotEntry)| {
            entry.is_stable() || entry.phase == Phase::Fill && !self.may_take(other)
        };
        self.slots.iter().enumerate().all(is_idle) && self.may_take(slot)
    }

    /// Returns whether the next owner of a slot has handed off the other slots that it must give up first.
    pub fn may_take(&self, slot: usize) -> bool {
        // With fewer members than slots, only the first slots have distinct owners, and they do not wait for the others.
        let distinct = distinct_prefix(&self.final_owners);
        if slot >= distinct {
            return self.slots[slot].phase == Phase::Fill || !self.waits(slot, self.slots.len());
        }

        let protected = distinct.min(PROTECTED_SLOTS);
        [protected, distinct].into_iter().all(|count| slot >= count || !self.waits(slot, count))
    }

    /// Returns whether `slot` waits for one of the first `count` slots, without being in a cycle of them.
    fn waits(&self, slot: usize, count: usize) -> bool {
        let mut awaited: Vec<usize> = self.blockers(slot, count).collect();
        let mut next = 0;
        while let Some(&blocker) = awaited.get(next) {
            let further: Vec<usize> =
                self.blockers(blocker, count).filter(|it| !awaited.contains(it)).collect();
            awaited.extend(further);
            next += 1;
        }
        !awaited.is_empty() && !awaited.contains(&slot)
    }

    /// Returns those of the first `count` slots that the next owner of `slot` has yet to give up.
    fn blockers(&self, slot: usize, count: usize) -> impl Iterator<Item = usize> {
        let entry = &self.slots[slot];
        let taker = match entry.phase {
            Phase::Stable => Some(self.final_owners[slot]),
            Phase::Fill => Some(entry.destined().node),
            Phase::Dual | Phase::Switch | Phase::Back => None,
        };

        (0..count).filter(move |other| {
            let is_held = self.slots[*other].write_set().any(|holder| Some(holder.node) == taker);
            *other != slot && is_held && Some(self.final_owners[*other]) != taker
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::Occupant;
    use rondel_proto::id::{StoreId, Ver};

    /// Returns the slots that may begin to move from `owners` to `after`.
    fn beginning(owners: [u128; 3], after: [u128; 3]) -> Vec<usize> {
        let slots =
            owners.map(|node| SlotEntry::stable(Occupant { node: NodeId(node), store: StoreId(node) }));
        let partition = PartitionSlots { ver: Ver(0), slots: slots.to_vec() };
        let order = MoveOrder::new(&partition, |slot| Some(NodeId(after[usize::from(slot)])));
        (0..3).filter(|slot| owners[*slot] != after[*slot] && order.may_open(*slot)).collect()
    }

    #[test]
    fn a_chain_of_moves_begins_at_its_end() {
        assert_eq!(beginning([0, 3, 4], [4, 3, 1]), [2]);
        assert_eq!(beginning([0, 3, 1], [4, 3, 1]), [0]);
        assert_eq!(beginning([0, 1, 2], [1, 2, 3]), [2]);
        assert_eq!(beginning([0, 1, 2], [3, 4, 2]), [0, 1]);
    }

    #[test]
    fn some_move_can_always_begin() {
        let placements = || (0..64).map(|number| [number % 4, number / 4 % 4, number / 16]);
        for owners in placements() {
            for after in placements().filter(|after| *after != owners) {
                assert!(!beginning(owners, after).is_empty(), "{owners:?} to {after:?}");
            }
        }
    }
}
