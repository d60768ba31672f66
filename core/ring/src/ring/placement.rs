//! Replica placement: the occupant of every slot of every partition, as committed by consensus.
//!
//! Invariant: what a node may do for a slot follows from its [`SlotEntry`] alone, and applies only to the occupant's
//! pair of node id and store id. A node that returns with another store is not the occupant: its slots are filled
//! again. If A and B have a write that C has missed, and A could return empty under its old name, a read of A and C
//! would find nothing. These types are part of the cluster state, on disk and on the wire.

use super::{Bits, Partition};
use rondel_proto::{
    id::{NodeId, Position, StoreId, Ver},
    wire,
};
use std::fmt;

/// Maximum slots per partition. A set of slots is a 16-bit mask on the wire.
pub const REPLICAS_MAX: usize = 16;

/// The holder of a slot: a node together with one specific store.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Occupant {
    /// The node's id.
    pub node: NodeId,
    /// The id of the node's store.
    pub store: StoreId,
}

impl fmt::Display for Occupant {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} (store {})", self.node, self.store)
    }
}

/// The phase of a slot's ownership handoff.
///
/// The discriminants are the archived bytes and never change. The enum is deliberately closed: a release that meets an
/// unknown phase can't tell which nodes to write to or read from, so validation must reject the whole state.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Phase {
    /// Written to and read from the owner; `next` is empty.
    Stable = 0,
    /// Written to both, read from the owner.
    Dual = 1,
    /// Written to both, read from `next`.
    Switch = 2,
    /// An aborted `Switch`: written to both, read from the owner.
    Back = 3,
    /// The owner's store is gone: written to `next`, and not readable.
    Fill = 4,
}

/// One slot of one partition.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, Hash)]
pub struct SlotEntry {
    /// The owner. In `Fill`, this is the occupant whose store is gone.
    pub owner: Occupant,
    /// The incoming owner; `None` exactly when the slot is stable.
    pub next: Option<Occupant>,
    /// The phase of the handoff.
    pub phase: Phase,
}

impl SlotEntry {
    /// A slot that is not moving.
    #[must_use]
    pub fn stable(owner: Occupant) -> Self {
        Self { owner, next: None, phase: Phase::Stable }
    }

    /// Returns the occupants that must hold a write for the slot to count: one, or both sides of a move.
    pub fn write_set(&self) -> impl Iterator<Item = Occupant> + use<> {
        let owner = (self.phase != Phase::Fill).then_some(self.owner);
        let next = if self.phase == Phase::Stable { None } else { self.next };
        owner.into_iter().chain(next)
    }

    /// Returns the occupant that serves reads; `None` while the slot is being filled.
    #[must_use]
    pub fn read_node(&self) -> Option<Occupant> {
        match self.phase {
            Phase::Stable | Phase::Dual | Phase::Back => Some(self.owner),
            Phase::Switch => self.next,
            Phase::Fill => None,
        }
    }

    /// Returns the occupant that will own the slot when its move ends.
    #[must_use]
    pub fn destined(&self) -> Occupant {
        match self.phase {
            Phase::Stable | Phase::Back => self.owner,
            Phase::Dual | Phase::Switch | Phase::Fill => self.next.unwrap_or(self.owner),
        }
    }

    /// Whether the slot is not moving.
    #[must_use]
    pub fn is_stable(&self) -> bool {
        self.phase == Phase::Stable
    }

    /// Whether this occupant is in the slot's write set.
    #[must_use]
    pub fn writes_to(&self, occupant: Occupant) -> bool {
        self.write_set().any(|member| member == occupant)
    }

    /// Whether this occupant answers reads for the slot.
    #[must_use]
    pub fn reads_from(&self, occupant: Occupant) -> bool {
        self.read_node() == Some(occupant)
    }
}

/// The slots of one partition.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq, Hash)]
pub struct PartitionSlots {
    /// The partition version: how often these slots have changed. Requests carry it, and owners use it for fencing.
    pub ver: Ver,
    /// The slots in order; the occupant of slot `i` holds the items with `n_val > i`.
    pub slots: Vec<SlotEntry>,
}

impl PartitionSlots {
    /// Returns the owners of the first `n` slots, in order. A node appears once for each slot that it owns.
    pub fn owners(&self, n: usize) -> impl ExactSizeIterator<Item = Occupant> + DoubleEndedIterator {
        self.slots[..n.min(self.slots.len())].iter().map(|slot| slot.owner)
    }

    /// Returns the bit mask of the first `n` slots whose write set includes this occupant.
    #[must_use]
    pub fn written_slots(&self, occupant: Occupant, n: usize) -> u16 {
        self.mask(n, |slot| slot.writes_to(occupant))
    }

    /// Returns the bit mask of the first `n` slots for which this occupant serves reads.
    #[must_use]
    pub fn read_slots(&self, occupant: Occupant, n: usize) -> u16 {
        self.mask(n, |slot| slot.reads_from(occupant))
    }

    /// Whether the occupant is in the write set of any slot of the partition.
    #[must_use]
    pub fn involves(&self, occupant: Occupant) -> bool {
        self.written_slots(occupant, REPLICAS_MAX) != 0
    }

    /// Whether the occupant receives writes only for incoming slots whose data it does not have yet.
    #[must_use]
    pub fn is_arriving(&self, occupant: Occupant) -> bool {
        let arrives =
            |slot: &SlotEntry| slot.next == Some(occupant) && matches!(slot.phase, Phase::Dual | Phase::Fill);
        self.involves(occupant) && self.slots.iter().filter(|slot| slot.writes_to(occupant)).all(arrives)
    }

    /// Whether no slot is moving.
    #[must_use]
    pub fn is_stable(&self) -> bool {
        self.slots.iter().all(SlotEntry::is_stable)
    }

    /// How many distinct nodes own the first `n` slots; fewer than `n` means under-replicated.
    #[must_use]
    pub fn distinct_owners(&self, n: usize) -> usize {
        let mut nodes: Vec<NodeId> = self.owners(n).map(|owner| owner.node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes.len()
    }

    fn mask(&self, n: usize, holds: impl Fn(&SlotEntry) -> bool) -> u16 {
        let slots = self.slots.iter().take(n.min(REPLICAS_MAX)).enumerate();
        slots.filter(|(_, slot)| holds(slot)).fold(0, |mask, (index, _)| mask | 1 << index)
    }
}

/// The slots of every partition of the ring.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq, Hash)]
pub struct Placement {
    /// How many partitions there are.
    pub bits: Bits,
    /// One per partition, in ring order.
    pub partitions: Vec<PartitionSlots>,
}

/// Why a decoded placement is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadPlacement {
    /// The number of bits is out of bounds.
    #[error("a placement with {0} bits per partition number: 3 to 15 are possible")]
    Bits(u8),
    /// The number of partitions does not match the bits.
    #[error("a placement for {expected} partitions lists {found}")]
    Partitions {
        /// `2^bits`.
        expected: usize,
        /// The number of partitions listed.
        found: usize,
    },
    /// A partition has no slots, too many, or a different number than the others.
    #[error(
        "partition {partition} has {found} slots; every partition has the same number, 1 to {REPLICAS_MAX}"
    )]
    Slots {
        /// The index of the first invalid partition.
        partition: usize,
        /// How many slots it has.
        found: usize,
    },
    /// `next` and `phase` contradict each other.
    #[error("slot {slot} of partition {partition} is in {phase:?} and its `next` does not fit that")]
    Next {
        /// The partition's index.
        partition: usize,
        /// The slot's number.
        slot: usize,
        /// The slot's phase.
        phase: Phase,
    },
}

/// A slot whose occupant differs between two placements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Move {
    /// The slot's partition.
    pub partition: Partition,
    /// The slot's number.
    pub slot: u8,
    /// The current occupant; `None` if the slot is new.
    pub from: Option<Occupant>,
    /// The new occupant; `None` if the slot is removed.
    pub to: Option<Occupant>,
}

impl Placement {
    /// Validates the placement. Call it once on every placement from a peer or from disk.
    ///
    /// # Errors
    /// [`BadPlacement`] with the first inconsistency.
    pub fn check(&self) -> Result<(), BadPlacement> {
        if let Some(bits) = self.bits.out_of_bounds() {
            return Err(BadPlacement::Bits(bits));
        }
        let (expected, found) = (self.bits.count(), self.partitions.len());
        if expected != found {
            return Err(BadPlacement::Partitions { expected, found });
        }
        for (partition, slots) in self.partitions.iter().enumerate() {
            let found = slots.slots.len();
            if !(1..=REPLICAS_MAX).contains(&found) || found != self.replicas() {
                return Err(BadPlacement::Slots { partition, found });
            }
            let contradicts = |slot: &SlotEntry| slot.is_stable() == slot.next.is_some();
            if let Some(slot) = slots.slots.iter().position(contradicts) {
                return Err(BadPlacement::Next { partition, slot, phase: slots.slots[slot].phase });
            }
        }
        Ok(())
    }

    /// How many slots each partition has.
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.partitions.first().map_or(0, |partition| partition.slots.len())
    }

    /// Returns the slots of a partition; `None` if it belongs to a ring of another size.
    #[must_use]
    pub fn slots(&self, partition: Partition) -> Option<&PartitionSlots> {
        if partition.bits() != self.bits {
            return None;
        }
        self.partitions.get(usize::from(partition.index()))
    }

    /// The partition of a position and its slots.
    ///
    /// # Panics
    /// If the placement has not passed [`Placement::check`] and lacks that partition.
    #[must_use]
    pub fn at(&self, position: Position) -> (Partition, &PartitionSlots) {
        let partition = Partition::of(position, self.bits);
        (partition, &self.partitions[usize::from(partition.index())])
    }

    /// Every partition with its slots, in ring order.
    pub fn iter(&self) -> impl Iterator<Item = (Partition, &PartitionSlots)> {
        self.bits.partitions().zip(&self.partitions)
    }

    /// Returns the partitions for which an occupant receives writes, each with the bit mask of its slots.
    pub fn written_by(&self, occupant: Occupant) -> impl Iterator<Item = (Partition, u16)> {
        let all = self.iter().map(move |(at, slots)| (at, slots.written_slots(occupant, REPLICAS_MAX)));
        all.filter(|(_, slots)| *slots != 0)
    }

    /// Returns the moves that turn this placement into `target`: the slots whose final occupants differ.
    ///
    /// If the number of replicas changes, added and removed slots appear with one side empty. The result is empty if
    /// the ring sizes differ.
    pub fn moves_to(&self, target: &Self) -> Vec<Move> {
        if self.bits != target.bits {
            return Vec::new();
        }
        let pairs = self.iter().zip(&target.partitions);
        pairs.flat_map(|((partition, from), to)| moves_of(partition, from, to)).collect()
    }
}

fn moves_of(partition: Partition, from: &PartitionSlots, to: &PartitionSlots) -> Vec<Move> {
    let destined =
        |slots: &PartitionSlots, slot: u8| slots.slots.get(usize::from(slot)).map(SlotEntry::destined);
    (0..=u8::MAX)
        .take(from.slots.len().max(to.slots.len()))
        .map(|slot| Move { partition, slot, from: destined(from, slot), to: destined(to, slot) })
        .filter(|change| change.from != change.to)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_proto::Wire;

    fn occupant(number: u8) -> Occupant {
        Occupant { node: NodeId(u128::from(number)), store: StoreId(u128::from(number) + 100) }
    }

    fn entry(phase: Phase) -> SlotEntry {
        let next = (phase != Phase::Stable).then(|| occupant(2));
        SlotEntry { owner: occupant(1), next, phase }
    }

    fn eight(slots: &[SlotEntry]) -> Placement {
        let partition = PartitionSlots { ver: Ver(1), slots: slots.to_vec() };
        Placement { bits: Bits::of_count(8).unwrap(), partitions: vec![partition; 8] }
    }

    #[test]
    fn each_phase_has_the_write_set_and_the_read_node_of_the_protocol() {
        let table: [(Phase, &[u8], Option<u8>, u8); 5] = [
            (Phase::Stable, &[1], Some(1), 1),
            (Phase::Dual, &[1, 2], Some(1), 2),
            (Phase::Switch, &[1, 2], Some(2), 2),
            (Phase::Back, &[1, 2], Some(1), 1),
            (Phase::Fill, &[2], None, 2),
        ];
        for (phase, writes, reads, destined) in table {
            let slot = entry(phase);
            let expected: Vec<Occupant> = writes.iter().copied().map(occupant).collect();
            assert_eq!(slot.write_set().collect::<Vec<_>>(), expected, "{phase:?}");
            assert_eq!(slot.read_node(), reads.map(occupant), "{phase:?}");
            assert_eq!(slot.destined(), occupant(destined), "{phase:?}");
        }
    }

    #[test]
    fn the_archived_byte_of_a_phase_is_its_number() {
        for (phase, byte) in
            [(Phase::Stable, 0), (Phase::Dual, 1), (Phase::Switch, 2), (Phase::Back, 3), (Phase::Fill, 4)]
        {
            assert_eq!(phase.encode().as_ref(), [byte]);
        }
        assert!(Phase::check(&[5]).is_err(), "an unknown phase is refused, not guessed");
    }

    #[test]
    fn another_store_of_the_same_node_is_nobody() {
        let slot = entry(Phase::Stable);
        let imposter = Occupant { store: StoreId(7), ..occupant(1) };
        assert!(slot.writes_to(occupant(1)) && slot.reads_from(occupant(1)));
        assert!(!slot.writes_to(imposter) && !slot.reads_from(imposter));
    }

    #[test]
    fn masks_name_the_slots_of_an_occupant() {
        let slots = [entry(Phase::Switch), SlotEntry::stable(occupant(3)), SlotEntry::stable(occupant(2))];
        let partition = PartitionSlots { ver: Ver(0), slots: slots.to_vec() };
        assert_eq!(partition.written_slots(occupant(2), 3), 0b101);
        assert_eq!(partition.written_slots(occupant(2), 2), 0b001);
        assert_eq!(partition.read_slots(occupant(1), 3), 0);
        assert_eq!(partition.read_slots(occupant(3), 3), 0b010);
        assert!(partition.involves(occupant(1)) && !partition.involves(occupant(4)));
        assert_eq!(partition.distinct_owners(3), 3);
    }

    #[test]
    fn contradictions_are_found_before_use() {
        let good = eight(&[entry(Phase::Dual)]);
        assert_eq!(good.check(), Ok(()));
        let mut short = good.clone();
        short.partitions.pop();
        assert_eq!(short.check(), Err(BadPlacement::Partitions { expected: 8, found: 7 }));
        let mut uneven = good.clone();
        uneven.partitions[3].slots.push(entry(Phase::Stable));
        assert_eq!(uneven.check(), Err(BadPlacement::Slots { partition: 3, found: 2 }));
        let mut idle = good.clone();
        idle.partitions[7].slots[0].next = None;
        assert_eq!(idle.check(), Err(BadPlacement::Next { partition: 7, slot: 0, phase: Phase::Dual }));
        assert!(eight(&[]).check().is_err());
    }

    #[test]
    fn moves_are_the_slots_whose_destination_differs() {
        let from = eight(&[entry(Phase::Dual), SlotEntry::stable(occupant(3))]);
        let same = eight(&[SlotEntry::stable(occupant(2)), SlotEntry::stable(occupant(3))]);
        assert_eq!(from.moves_to(&same), []);
        let grown = eight(&[
            SlotEntry::stable(occupant(1)),
            SlotEntry::stable(occupant(3)),
            SlotEntry::stable(occupant(4)),
        ]);
        let moves = from.moves_to(&grown);
        assert_eq!(moves.len(), 16);
        assert_eq!((moves[0].slot, moves[0].from, moves[0].to), (0, Some(occupant(2)), Some(occupant(1))));
        assert_eq!((moves[1].slot, moves[1].from, moves[1].to), (2, None, Some(occupant(4))));
    }
}
