//! A cache of the key ranges in which all index entries are removed or expired, so that scans jump over them.

use crate::{Lsn, runs::successor, stamp::Stamp};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
};

/// A scan passes fewer dead entries faster than it jumps.
const ENTRIES_MIN: u64 = 16;
/// The memory of all ranges. A queue needs one range in each of 64 shards.
const BYTES_MAX: usize = 8 << 20;
const RANGE_OVERHEAD_BYTES: usize = 128;
/// A scan's findings are discarded if more entries were written during it.
const RECENT_WRITES_MAX: usize = 2_048;

/// Keys without a live entry.
#[derive(Debug, Clone)]
pub(super) struct DeadRange {
    pub(super) start: Bytes,
    /// Exclusive.
    pub(super) end: Bytes,
    /// The range's entries are removed, or expire before this time.
    pub(super) since: Stamp,
    /// An estimate of the entries that a jump saves.
    pub(super) entries: u64,
}

impl DeadRange {
    pub(super) fn is_worth_a_jump(&self) -> bool {
        self.entries >= ENTRIES_MIN && self.start < self.end
    }

    fn bytes(&self) -> usize {
        RANGE_OVERHEAD_BYTES + self.start.len() + self.end.len()
    }
}

/// Disjoint dead ranges. They describe the rows, not their files, so flushes and merges leave them valid.
#[derive(Default)]
pub(super) struct DeadRanges {
    by_end: BTreeMap<Bytes, DeadRange>,
    bytes: usize,
    /// The keys of all entries that were written after `forgotten_upto`.
    recent_writes: VecDeque<(Lsn, Bytes)>,
    forgotten_upto: Lsn,
}

impl DeadRanges {
    /// Returns the first range that ends after `key`.
    pub(super) fn next(&self, key: &[u8]) -> Option<&DeadRange> {
        self.by_end.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded)).next().map(|(_, range)| range)
    }

    /// Takes a written entry out of its range.
    pub(super) fn note_write(&mut self, lsn: Lsn, key: &Bytes) {
        if self.recent_writes.len() == RECENT_WRITES_MAX
            && let Some((oldest, _)) = self.recent_writes.pop_front()
        {
            self.forgotten_upto = oldest;
        }
        self.recent_writes.push_back((lsn, key.clone()));
        self.split_at(key);
    }

    /// Adds a range that a scan has found since the batch `began`, without the entries written after that batch.
    pub(super) fn record(&mut self, range: DeadRange, began: Lsn) {
        if began < self.forgotten_upto {
            return;
        }
        while let Some(overlapped) = self.next(&range.start).filter(|other| other.start < range.end).cloned()
        {
            self.remove(&overlapped);
        }

        let written = self.recent_writes.iter().rev().take_while(|(lsn, _)| *lsn > began);
        let inside: Vec<Bytes> = written
            .map(|(_, key)| key)
            .filter(|key| range.start <= *key && range.end > *key)
            .cloned()
            .collect();
        self.insert(range);
        inside.iter().for_each(|key| self.split_at(key));
    }

    /// Halving the estimate ends the splitting of a range that random keys fill again.
    fn split_at(&mut self, key: &Bytes) {
        let Some(range) = self.next(key).filter(|range| range.start <= key).cloned() else { return };
        self.remove(&range);

        let entries = range.entries / 2;
        self.insert(DeadRange { end: key.clone(), entries, ..range.clone() });
        self.insert(DeadRange { start: successor(key), entries, ..range });
    }

    fn insert(&mut self, range: DeadRange) {
        if !range.is_worth_a_jump() {
            return;
        }
        // Most ranges of a full cache have outlived their entries. Scans find the others again.
        if self.bytes > BYTES_MAX {
            self.by_end.clear();
            self.bytes = 0;
        }
        self.bytes += range.bytes();
        self.by_end.insert(range.end.clone(), range);
    }

    fn remove(&mut self, range: &DeadRange) {
        self.bytes -= self.by_end.remove(&range.end).map_or(0, |removed| removed.bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn a_to_z() -> DeadRange {
        DeadRange { start: "a".into(), end: "z".into(), since: Stamp::OLDEST, entries: 1_000 }
    }

    #[test]
    fn a_write_during_the_scan_is_left_out_of_its_range() {
        let mut ranges = DeadRanges::default();
        ranges.note_write(Lsn(1), &"c".into());
        ranges.note_write(Lsn(2), &"m".into());
        ranges.record(a_to_z(), Lsn(1));

        assert_eq!(ranges.next(b"a").unwrap().end, "m");
        assert_eq!(ranges.next(b"m").unwrap().start, "m\0");
    }

    #[test]
    fn a_scan_that_outlasts_the_recent_writes_records_nothing() {
        let mut ranges = DeadRanges::default();
        ranges.note_write(Lsn(2), &"m".into());
        (0..RECENT_WRITES_MAX).for_each(|_| ranges.note_write(Lsn(3), &"zz".into()));
        ranges.record(a_to_z(), Lsn(1));

        assert!(ranges.next(b"").is_none());
    }
}
