//! Hint accounting for hinted handoff: the number of hints on this node, by target slot.
//!
//! A count is exact after each walk over a slot's hints, and an upper bound in between. Other nodes query it to learn which
//! writes they may have missed.
//!
//! A lane may record a hint under a partition of an earlier ring, even after the split. Such an entry counts for every
//! partition that it overlaps.

use crate::{
    ring::{Arcs, Bits, Partition},
    topology::Topology,
};
use parking_lot::{Mutex, MutexGuard};
use rondel_proto::id::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering},
};

/// A partition and a slot number.
#[doc(hidden)]
pub type SlotOf = (Partition, u8);

#[derive(Debug, Default)]
#[doc(hidden)]
pub struct HintLedger {
    /// Whether any hint exists. A fast path, since every read checks and there usually is none.
    is_any: AtomicBool,
    counts: Mutex<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    /// Slots without hints are absent, unless they are being walked.
    kept: BTreeMap<SlotOf, SlotHints>,
    /// Partitions in which one write may be hinted for several slots.
    shared: BTreeSet<Partition>,
    /// By node, the acknowledged writes that have neither reached it nor become hints for it.
    owed: BTreeMap<NodeId, u64>,
    /// By service and node, the hints for vnodes that own their state.
    of_state: BTreeMap<usize, BTreeMap<NodeId, u64>>,
}

impl Counts {
    /// Returns the ring sizes from the smallest to the largest that has an entry.
    fn ring_sizes(&self) -> impl Iterator<Item = Bits> {
        let bits = |((partition, _), _): (&SlotOf, _)| partition.bits();
        let largest = self.kept.last_key_value().map(bits);
        let larger = move |bits: &Bits| bits.split().filter(|larger| Some(*larger) <= largest);
        std::iter::successors(self.kept.first_key_value().map(bits), larger)
    }

    /// Returns the bit mask of the slots that have hints anywhere in a partition.
    fn slots_of(&self, partition: Partition) -> u16 {
        let of_ring = |bits| {
            let (first, last) =
                (Partition::of(partition.first(), bits), Partition::of(partition.last(), bits));
            self.kept.range((first, 0)..=(last, u8::MAX))
        };
        let hinted = self.ring_sizes().flat_map(of_ring).filter(|(_, kept)| kept.count() > 0);
        hinted.fold(0, |mask, ((_, slot), _)| mask | 1_u16.unbounded_shl((*slot).into()))
    }

    fn has_several_slots(&self, partition: Partition) -> bool {
        self.slots_of(partition).count_ones() > 1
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

    fn add(&mut self, hints: u64) {
        self.written += hints;
        if let Some(in_walk) = &mut self.written_in_walk {
            *in_walk += hints;
        }
    }
}

impl HintLedger {
    /// Records a new hint. `is_shared` means that the same write may also be hinted for another slot.
    pub(crate) fn written(&self, slot: SlotOf, is_shared: bool) {
        let mut counts = self.counts.lock();
        if is_shared {
            counts.shared.insert(slot.0);
        }
        counts.kept.entry(slot).or_default().add(1);
        self.is_any.store(true, Ordering::Release);
    }

    /// Records the hints for a slot that were found at startup.
    pub(crate) fn found(&self, slot: SlotOf, hints: u64) {
        let mut counts = self.counts.lock();
        counts.kept.entry(slot).or_default().left += hints;
        // It is unknown whether these hints belong to the same writes, so assume that they do.
        if counts.has_several_slots(slot.0) {
            counts.shared.insert(slot.0);
        }
        drop(counts);
        self.is_any.store(true, Ordering::Release);
    }

    /// Records a write that these nodes are slow to acknowledge, and that may become a hint.
    pub(crate) fn owe(&self, nodes: &[NodeId]) {
        let mut counts = self.counts.lock();
        for node in nodes {
            *counts.owed.entry(*node).or_default() += 1;
        }
    }

    /// Reverses [`HintLedger::owe`] once the write has arrived or become a hint.
    pub(crate) fn owe_no_more(&self, nodes: &[NodeId]) {
        let mut counts = self.counts.lock();
        for node in nodes {
            let left = counts.owed.get(node).map_or(0, |owed| owed.saturating_sub(1));
            if left == 0 {
                counts.owed.remove(node);
            } else {
                counts.owed.insert(*node, left);
            }
        }
    }

    /// Replaces the counts of a service that owns its state. Returns whether the nodes that have hints have changed.
    pub(crate) fn set_state_hints(&self, service: usize, by_node: BTreeMap<NodeId, u64>) -> bool {
        let mut counts = self.counts.lock();
        let held = counts.of_state.entry(service).or_default();
        let has_other_nodes = !held.keys().eq(by_node.keys());
        *held = by_node;
        has_other_nodes
    }

    /// Starts a walk over the hints of these slots.
    pub(crate) fn walk_begins(&self, slots: impl IntoIterator<Item = SlotOf>) {
        let mut counts = self.counts.lock();
        for slot in slots {
            counts.kept.entry(slot).or_default().written_in_walk = Some(0);
        }
    }

    /// Ends a slot's walk with `left` hints remaining. Hints written during the walk are added, and so may count twice.
    pub(crate) fn walk_ends(&self, slot: SlotOf, left: u64) {
        let mut counts = self.counts.lock();
        let written = counts.kept.get_mut(&slot).and_then(|kept| kept.written_in_walk.take()).unwrap_or(0);
        counts.kept.insert(slot, SlotHints { left, written, written_in_walk: None });
        self.tidy_up(counts, slot);
    }

    /// Aborts a slot's walk, and keeps the previous count.
    pub(crate) fn walk_fails(&self, slot: SlotOf) {
        let mut counts = self.counts.lock();
        if let Some(kept) = counts.kept.get_mut(&slot) {
            kept.written_in_walk = None;
        }
        self.tidy_up(counts, slot);
    }

    fn tidy_up(&self, mut counts: MutexGuard<'_, Counts>, slot: SlotOf) {
        if counts.kept.get(&slot).is_some_and(|kept| kept.count() == 0) {
            counts.kept.remove(&slot);
        }
        if !counts.has_several_slots(slot.0) {
            counts.shared.remove(&slot.0);
        }
        self.is_any.store(!counts.kept.is_empty(), Ordering::Release);
    }

    /// Moves the entries of other ring sizes to the partitions of the ring `bits`, so that their walks can begin. Each
    /// child gets an equal share of its parent's hints, and at least one. An entry that is being walked stays.
    pub(crate) fn align(&self, bits: Bits) {
        let mut counts = self.counts.lock();
        if counts.ring_sizes().all(|size| size == bits) {
            return;
        }
        let is_movable =
            |slot: &SlotOf, kept: &mut SlotHints| slot.0.bits() != bits && kept.written_in_walk.is_none();
        for ((partition, slot), kept) in counts.kept.extract_if(.., is_movable).collect::<Vec<_>>() {
            let share = kept.count().div_ceil(partition.overlapping(bits).len() as u64);
            // Any child may have the hints, and a child without an entry would never be walked.
            for child in partition.overlapping(bits) {
                counts.kept.entry((child, slot)).or_default().add(share);
            }
        }
        let shared =
            std::mem::take(&mut counts.shared).into_iter().flat_map(|partition| partition.overlapping(bits));
        counts.shared = shared.filter(|partition| counts.has_several_slots(*partition)).collect();
    }

    /// Returns whether no hints are known.
    pub fn is_empty(&self) -> bool {
        !self.is_any.load(Ordering::Acquire) || self.counts.lock().kept.values().all(|kept| kept.count() == 0)
    }

    /// Returns whether there are hints for any slot in the bit mask `slots`.
    pub(crate) fn has_for(&self, partition: Partition, slots: u16) -> bool {
        self.is_any.load(Ordering::Acquire) && self.counts.lock().slots_of(partition) & slots != 0
    }

    /// Returns the slots that have hints.
    pub(crate) fn slots(&self) -> Vec<SlotOf> {
        let counts = self.counts.lock();
        counts.kept.iter().filter(|(_, kept)| kept.count() > 0).map(|(slot, _)| *slot).collect()
    }

    /// Returns an upper bound of the hints for each node, including writes that may still become hints.
    pub fn by_node(&self, topology: &Topology) -> BTreeMap<NodeId, u64> {
        let counts = self.counts.lock();
        let mut nodes = counts.owed.clone();
        for (node, count) in counts.of_state.values().flatten() {
            *nodes.entry(*node).or_default() += count;
        }
        for_whom(&counts, topology, |node, _, count| *nodes.entry(node).or_default() += count);
        nodes
    }

    /// Returns the ring ranges with hints, by target node.
    pub(crate) fn arcs_by_node(&self, topology: &Topology) -> BTreeMap<NodeId, Arcs> {
        let mut nodes: BTreeMap<NodeId, Arcs> = BTreeMap::new();
        for_whom(&self.counts.lock(), topology, |node, partition, _| {
            nodes.entry(node).or_default().add(Arcs::of(partition))
        });
        nodes
    }

    /// Returns the ring ranges in which one write may be hinted for several slots.
    pub(crate) fn shared(&self, topology: &Topology) -> Arcs {
        let (bits, mut arcs) = (topology.placement().bits, Arcs::NONE);
        let counts = self.counts.lock();
        counts
            .shared
            .iter()
            .flat_map(|partition| partition.overlapping(bits))
            .for_each(|it| arcs.add(Arcs::of(it)));
        arcs
    }
}

/// Calls `tell` with the target node, partition and hint count of each slot that has hints.
fn for_whom(counts: &Counts, topology: &Topology, mut tell: impl FnMut(NodeId, Partition, u64)) {
    for (&(hinted, slot), kept) in counts.kept.iter().filter(|(_, kept)| kept.count() > 0) {
        let partitions = hinted.overlapping(topology.placement().bits);
        let share = kept.count().div_ceil(partitions.len() as u64);
        for partition in partitions {
            let entry = topology.slots(partition).slots.get(usize::from(slot));
            for member in entry.into_iter().flat_map(|entry| entry.write_set()) {
                tell(member.node, partition, share);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn p(index: u16) -> Partition {
        Partition::at(index, Bits::SMALLEST).unwrap()
    }

    #[test]
    fn a_hint_under_a_parent_counts_for_each_child_until_that_is_walked() {
        let (ledger, [low, high]) = (HintLedger::default(), p(1).split().unwrap());
        let walk = |child| {
            ledger.align(low.bits());
            ledger.walk_begins([(child, 0)]);
            ledger.walk_ends((child, 0), 0);
        };
        ledger.written((p(1), 0), false);
        assert!(ledger.has_for(low, 1) && ledger.has_for(high, 1) && !ledger.has_for(p(2), 1));
        walk(low);
        assert!(!ledger.has_for(low, 1) && ledger.has_for(high, 1) && ledger.has_for(p(1), 1));
        // A lane that does not know of the split yet adds a hint during the walk.
        ledger.walk_begins([(high, 0)]);
        ledger.written((p(1), 0), false);
        ledger.align(low.bits());
        ledger.walk_ends((high, 0), 0);
        assert_eq!(ledger.slots(), [(low, 0), (high, 0)]);
        [low, high].into_iter().for_each(walk);
        assert!(ledger.is_empty());
    }

    #[test]
    fn a_write_that_is_hinted_for_two_slots_stays_known_after_a_split() {
        let (ledger, [low, high]) = (HintLedger::default(), p(1).split().unwrap());
        ledger.written((p(1), 0), true);
        ledger.written((p(1), 1), true);
        ledger.align(low.bits());
        assert_eq!(ledger.counts.lock().shared, BTreeSet::from([low, high]));
    }

    #[test]
    fn a_walk_corrects_the_count_of_its_slot_and_misses_nothing_that_is_written_meanwhile() {
        let ledger = HintLedger::default();
        let count = |slot: SlotOf| ledger.counts.lock().kept.get(&slot).map_or(0, SlotHints::count);
        for slot in [(p(1), 0), (p(1), 0), (p(1), 1), (p(2), 0)] {
            ledger.written(slot, false);
        }
        assert!(ledger.has_for(p(1), 0b10) && !ledger.has_for(p(1), 0b100) && !ledger.has_for(p(3), 0b11));
        ledger.walk_begins([(p(1), 0), (p(1), 1)]);
        ledger.written((p(1), 0), false);
        ledger.walk_ends((p(1), 0), 0);
        ledger.walk_ends((p(1), 1), 0);
        assert_eq!([count((p(1), 0)), count((p(1), 1)), count((p(2), 0))], [1, 0, 1]);
        assert_eq!(ledger.slots(), [(p(1), 0), (p(2), 0)]);
        ledger.walk_begins([(p(1), 0), (p(2), 0)]);
        ledger.walk_fails((p(1), 0));
        assert_eq!(count((p(1), 0)), 1, "what was known stays known");
        ledger.walk_begins([(p(1), 0)]);
        ledger.walk_ends((p(1), 0), 0);
        ledger.walk_ends((p(2), 0), 0);
        assert!(ledger.is_empty());
    }

    #[test]
    fn that_a_write_is_kept_for_several_slots_is_known_until_only_one_is_left() {
        let ledger = HintLedger::default();
        let shared = || ledger.counts.lock().shared.iter().copied().collect::<Vec<_>>();
        ledger.written((p(1), 0), false);
        ledger.written((p(1), 1), false);
        assert!(shared().is_empty(), "each write is kept for one slot");
        ledger.written((p(1), 1), true);
        ledger.found((p(2), 0), 1);
        ledger.found((p(2), 2), 1);
        ledger.found((p(3), 2), 5);
        assert_eq!(shared(), [p(1), p(2)]);
        ledger.walk_begins([(p(1), 0), (p(2), 0)]);
        ledger.walk_ends((p(2), 0), 1);
        ledger.walk_ends((p(1), 0), 0);
        assert_eq!(shared(), [p(2)]);
    }
}
