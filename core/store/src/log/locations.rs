//! The log locations of records that are written but not yet folded.

use super::bases::Patches;
use crate::stored::{Place, Stored};
use std::collections::{BTreeMap, VecDeque};

/// The locations of consecutive records. Records are numbered in queue order, from 0 each time the store is opened.
#[derive(Debug, Default)]
pub(crate) struct Locations {
    /// The number of the first record.
    first: u64,
    /// The length is 0 for a record that no pointer can address.
    extents: VecDeque<Extent>,
    /// The number of each segment's first record, and the segment's own number.
    segments: Vec<(u64, u64)>,
    /// The records that are patches, by number.
    patches: BTreeMap<u64, Stored>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Extent {
    offset: u32,
    bytes: u32,
}

impl Locations {
    /// Adds the next records, which start at offset `at` of `segment` and have these `lengths`.
    pub(crate) fn push(&mut self, segment: u64, mut at: u64, lengths: &[u64], patches: &Patches) {
        let next = self.first + self.extents.len() as u64;
        self.patches.extend(patches.iter().map(|(index, patch)| (next + *index as u64, patch.clone())));

        if self.segments.last().is_none_or(|(_, last)| *last != segment) {
            self.segments.push((next, segment));
        }
        for bytes in lengths {
            let fitting = u32::try_from(at).ok().zip(u32::try_from(*bytes).ok());
            self.extents
                .push_back(fitting.map(|(offset, bytes)| Extent { offset, bytes }).unwrap_or_default());
            at += bytes;
        }
    }

    /// Removes and returns the records up to number `last`, which must have been pushed.
    pub(crate) fn take_upto(&mut self, last: u64) -> Self {
        let count = usize::try_from(last + 1 - self.first).expect("the records are in memory");
        let segments = self.segments[self.segment_index(last).unwrap_or(0)..].to_vec();
        let patches = self.patches.split_off(&(last + 1));
        let later = Self { first: last + 1, extents: self.extents.split_off(count), segments, patches };
        std::mem::replace(self, later)
    }

    /// Returns the value pointer of a record, given its length without compression.
    pub(crate) fn place(&self, record: u64, plain_bytes: u64) -> Option<Place> {
        let extent = self.extents.get(usize::try_from(record.checked_sub(self.first)?).ok()?)?;
        let (_, segment) = self.segments[self.segment_index(record)?];
        Place::new(segment, extent.offset.into(), extent.bytes.into(), plain_bytes)
    }

    /// Returns the stored form of a record that is a patch.
    pub(crate) fn patch(&self, record: u64) -> Option<&Stored> {
        self.patches.get(&record)
    }

    fn segment_index(&self, record: u64) -> Option<usize> {
        self.segments.partition_point(|(first, _)| *first <= record).checked_sub(1)
    }
}
