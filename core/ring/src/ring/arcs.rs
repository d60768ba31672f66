//! Ring range sets: a compact bitmap with one bit per 256th of the ring (an arc), regardless of the partition count.

use super::Partition;
use rondel_proto::{id::Position, wire};

/// A set of 256ths of the ring.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, Default)]
pub struct Arcs([u64; 4]);

impl Arcs {
    #[doc(hidden)]
    pub const NONE: Self = Self([0; 4]);
    /// The whole ring.
    pub const ALL: Self = Self([u64::MAX; 4]);

    /// Returns the arcs that a partition overlaps.
    pub fn of(partition: Partition) -> Self {
        Self::between(partition.first(), partition.last())
    }

    /// Returns the arcs that overlap an inclusive range of positions.
    pub fn between(first: Position, last: Position) -> Self {
        let mut arcs = Self::default();
        for arc in place(first)..=place(last) {
            arcs.0[usize::from(arc >> 6)] |= 1 << (arc & 63);
        }
        arcs
    }

    /// Returns the arc that contains a position.
    pub fn at(position: Position) -> Self {
        let (arc, mut arcs) = (place(position), Self::NONE);
        arcs.0[usize::from(arc >> 6)] = 1 << (arc & 63);
        arcs
    }

    #[cfg(test)]
    fn has(&self, position: Position) -> bool {
        self.overlaps(Self::at(position))
    }

    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        *self == Self::NONE
    }

    /// Adds the arcs of another set.
    pub fn add(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(arcs, more)| *arcs |= more);
    }

    /// Returns the intersection.
    pub fn and(self, other: Self) -> Self {
        let mut arcs = self;
        arcs.0.iter_mut().zip(other.0).for_each(|(arcs, others)| *arcs &= others);
        arcs
    }

    /// Iterates over the numbers of the arcs.
    pub fn iter(self) -> impl Iterator<Item = u8> {
        (0..=u8::MAX).filter(move |arc| self.0[usize::from(arc >> 6)] >> (arc & 63) & 1 == 1)
    }

    #[doc(hidden)]
    pub fn overlaps(&self, other: Self) -> bool {
        self.0.iter().zip(other.0).any(|(arcs, others)| arcs & others != 0)
    }
}

fn place(position: Position) -> u8 {
    position.0.to_be_bytes()[0]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::Bits;

    #[test]
    fn a_partition_has_its_positions_and_no_others() {
        for count in [8, 64, 256, 1024] {
            let bits = Bits::of_count(count).unwrap();
            let mut all = Arcs::default();
            for partition in bits.partitions() {
                let arcs = Arcs::of(partition);
                assert!(arcs.has(partition.first()) && arcs.has(partition.last()));
                let apart = bits.partitions().filter(|other| !arcs.overlaps(Arcs::of(*other))).count();
                // Beyond 256 partitions some share an arc.
                assert_eq!(apart, bits.count() - (bits.count() / 256).max(1), "{count} partitions");
                all.add(arcs);
            }
            assert_eq!(all, Arcs::ALL);
        }
    }
}
