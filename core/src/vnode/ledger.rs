//! Hint accounting for hinted handoff: the number of hints on this node, by target slot.
//!
//! A count is exact after each walk over a slot's hints, and an upper bound in between. Other nodes query it to learn
//! which writes they may have missed (docs/protocols.md §2).

use crate::{
    ring::{Arcs, Partition},
    topology::Topology,
};
use rondel_proto::id::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

/// A partition index and a slot number.
pub(crate) type SlotOf = (u16, u8);

#[derive(Debug, Default)]
pub(crate) struct HintLedger {
    /// Whether any hint exists. A fast path, since every read checks and there usually is none.
    is_any: AtomicBool,
    counts: Mutex<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    /// Slots without hints are absent, unless they are being walked.
    kept: BTreeMap<SlotOf, SlotHints>,
    /// Partitions in which one write may be hinted for several slots.
    shared: BTreeSet<u16>,
    /// By node, the acknowledged writes that have neither reached it nor become hints for it.
    owed: BTreeMap<NodeId, u64>,
}

impl Counts {
    /// Counts the slots of a partition that have hints.
    fn slots_of(&self, partition: u16) -> usize {
        self.kept.range((partition, 0)..=(partition, u8::MAX)).filter(|(_, kept)| kept.count() > 0).count()
    }
}

/// The hints for one slot.
#[derive(Debug, Default)]
struct SlotHints {
    /// Hints that remained after the last walk.
    left: u64,
    /// Hints written since the last walk began.
    written: u64,
    /// Hints written since the current walk began, if one is running.
    written_in_walk: Option<u64>,
}

impl SlotHints {
    fn count(&self) -> u64 {
        self.left + self.written
    }
}

impl HintLedger {
    /// Records a new hint. `is_shared` means that the same write may also be hinted for another slot.
    pub(crate) fn written(&self, slot: SlotOf, is_shared: bool) {
        let mut counts = self.lock();
        if is_shared {
            counts.shared.insert(slot.0);
        }
        let kept = counts.kept.entry(slot).or_default();
        kept.written += 1;
        if let Some(in_walk) = &mut kept.written_in_walk {
            *in_walk += 1;
        }
        self.is_any.store(true, Ordering::Release);
    }

    /// Records the hints for a slot that were found at startup.
    pub(crate) fn found(&self, slot: SlotOf, hints: u64) {
        let mut counts = self.lock();
        counts.kept.entry(slot).or_default().left += hints;
        // It is unknown whether these hints belong to the same writes, so assume that they do.
        if counts.slots_of(slot.0) > 1 {
            counts.shared.insert(slot.0);
        }
        drop(counts);
        self.is_any.store(true, Ordering::Release);
    }

    /// Records a write that these nodes are slow to acknowledge, and that may become a hint.
    pub(crate) fn owe(&self, nodes: &[NodeId]) {
        let mut counts = self.lock();
        for node in nodes {
            *counts.owed.entry(*node).or_default() += 1;
        }
    }

    /// Reverses [`HintLedger::owe`] once the write has arrived or become a hint.
    pub(crate) fn owe_no_more(&self, nodes: &[NodeId]) {
        let mut counts = self.lock();
        for node in nodes {
            let left = counts.owed.get(node).map_or(0, |owed| owed.saturating_sub(1));
            if left == 0 {
                counts.owed.remove(node);
            } else {
                counts.owed.insert(*node, left);
            }
        }
    }

    /// Starts a walk over the hints of these slots.
    pub(crate) fn walk_begins(&self, slots: impl IntoIterator<Item = SlotOf>) {
        let mut counts = self.lock();
        for slot in slots {
            counts.kept.entry(slot).or_default().written_in_walk = Some(0);
        }
    }

    /// Ends a slot's walk with `left` hints remaining. Hints written during the walk are added, and so may count twice.
    pub(crate) fn walk_ends(&self, slot: SlotOf, left: u64) {
        let mut counts = self.lock();
        let written = counts.kept.get_mut(&slot).and_then(|kept| kept.written_in_walk.take()).unwrap_or(0);
        counts.kept.insert(slot, SlotHints { left, written, written_in_walk: None });
        self.tidy_up(counts);
    }

    /// Aborts a slot's walk, and keeps the previous count.
    pub(crate) fn walk_fails(&self, slot: SlotOf) {
        let mut counts = self.lock();
        if let Some(kept) = counts.kept.get_mut(&slot) {
            kept.written_in_walk = None;
        }
        self.tidy_up(counts);
    }

    fn tidy_up(&self, mut counts: MutexGuard<'_, Counts>) {
        counts.kept.retain(|_, kept| kept.count() > 0 || kept.written_in_walk.is_some());
        let shared = std::mem::take(&mut counts.shared);
        counts.shared = shared.into_iter().filter(|partition| counts.slots_of(*partition) > 1).collect();
        self.is_any.store(!counts.kept.is_empty(), Ordering::Release);
    }

    /// Returns whether no hints are known.
    pub(crate) fn is_empty(&self) -> bool {
        !self.is_any.load(Ordering::Acquire) || self.lock().kept.values().all(|kept| kept.count() == 0)
    }

    /// Returns whether there are hints for any slot in the bit mask `slots`.
    pub(crate) fn has_for(&self, partition: u16, slots: u16) -> bool {
        if !self.is_any.load(Ordering::Acquire) {
            return false;
        }
        let counts = self.lock();
        let mut kept = counts.kept.range((partition, 0)..=(partition, u8::MAX));
        kept.any(|((_, slot), kept)| {
            kept.count() > 0 && u32::from(slots).unbounded_shr((*slot).into()) & 1 == 1
        })
    }

    /// Returns the slots that have hints.
    pub(crate) fn slots(&self) -> Vec<SlotOf> {
        let counts = self.lock();
        counts.kept.iter().filter(|(_, kept)| kept.count() > 0).map(|(slot, _)| *slot).collect()
    }

    /// Returns an upper bound of the hints for each node, including writes that may still become hints.
    pub(crate) fn by_node(&self, topology: &Topology) -> BTreeMap<NodeId, u64> {
        let counts = self.lock();
        let mut nodes = counts.owed.clone();
        for_whom(&counts, topology, |node, _, count| *nodes.entry(node).or_default() += count);
        nodes
    }

    /// Returns the ring ranges with hints, by target node.
    pub(crate) fn arcs_by_node(&self, topology: &Topology) -> BTreeMap<NodeId, Arcs> {
        let mut nodes: BTreeMap<NodeId, Arcs> = BTreeMap::new();
        for_whom(&self.lock(), topology, |node, partition, _| {
            nodes.entry(node).or_default().add(Arcs::of(partition))
        });
        nodes
    }

    /// Returns the ring ranges in which one write may be hinted for several slots.
    pub(crate) fn shared(&self, topology: &Topology) -> Arcs {
        let partitions = self.lock().shared.clone();
        let bits = topology.placement().bits;
        partitions.into_iter().filter_map(|index| Partition::at(index, bits)).fold(
            Arcs::NONE,
            |mut all, it| {
                all.add(Arcs::of(it));
                all
            },
        )
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Calls `tell` with the target node, partition and hint count of each slot that has hints.
fn for_whom(counts: &Counts, topology: &Topology, mut tell: impl FnMut(NodeId, Partition, u64)) {
    for (&(index, slot), kept) in counts.kept.iter().filter(|(_, kept)| kept.count() > 0) {
        let placement = topology.placement();
        let Some(partition) = Partition::at(index, placement.bits) else { continue };
        let slots = placement.slots(partition);
        let entry = slots.and_then(|slots| slots.slots.get(usize::from(slot)));
        for member in entry.into_iter().flat_map(|entry| entry.write_set()) {
            tell(member.node, partition, kept.count());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_walk_corrects_the_count_of_its_slot_and_misses_nothing_that_is_written_meanwhile() {
        let ledger = HintLedger::default();
        let count = |slot: SlotOf| ledger.lock().kept.get(&slot).map_or(0, SlotHints::count);
        for slot in [(1, 0), (1, 0), (1, 1), (2, 0)] {
            ledger.written(slot, false);
        }
        assert!(ledger.has_for(1, 0b10) && !ledger.has_for(1, 0b100) && !ledger.has_for(3, 0b11));
        ledger.walk_begins([(1, 0), (1, 1)]);
        ledger.written((1, 0), false);
        ledger.walk_ends((1, 0), 0);
        ledger.walk_ends((1, 1), 0);
        assert_eq!([count((1, 0)), count((1, 1)), count((2, 0))], [1, 0, 1]);
        assert_eq!(ledger.slots(), [(1, 0), (2, 0)]);
        ledger.walk_begins([(1, 0), (2, 0)]);
        ledger.walk_fails((1, 0));
        assert_eq!(count((1, 0)), 1, "what was known stays known");
        ledger.walk_begins([(1, 0)]);
        ledger.walk_ends((1, 0), 0);
        ledger.walk_ends((2, 0), 0);
        assert!(ledger.is_empty());
    }

    #[test]
    fn that_a_write_is_kept_for_several_slots_is_known_until_only_one_is_left() {
        let ledger = HintLedger::default();
        let shared = || ledger.lock().shared.iter().copied().collect::<Vec<_>>();
        ledger.written((1, 0), false);
        ledger.written((1, 1), false);
        assert!(shared().is_empty(), "each write is kept for one slot");
        ledger.written((1, 1), true);
        ledger.found((2, 0), 1);
        ledger.found((2, 2), 1);
        ledger.found((3, 2), 5);
        assert_eq!(shared(), [1, 2]);
        ledger.walk_begins([(1, 0), (2, 0)]);
        ledger.walk_ends((2, 0), 1);
        ledger.walk_ends((1, 0), 0);
        assert_eq!(shared(), [2]);
    }
}
