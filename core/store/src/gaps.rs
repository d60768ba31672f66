//! Lost ranges (gaps): positions whose rows were lost with a data file, or a part of it, and have not yet been rebuilt.
//!
//! An absent row in a lost range is unknown, never "not found": otherwise this replica and one that has missed a write would
//! form a read quorum that denies the write. Rows that are present are valid. Each data file persists a bitmap with one bit
//! for each of 128 equal parts of its range. Parts are rebuilt and cleared one at a time, so a rebuild resumes after a
//! restart.
//!
//! A salvaged file also records exactly which keys it has lost. Replicas that have lost different rows of one part can
//! then prove that together they have all of it.
//!
//! In a lost range every incoming replica is written, even if an equal row is in memory: that may have come from the
//! lost file.

use super::{RowKey, TableId, files::FILES_MAX};
use parking_lot::RwLock;
use rondel_proto::id::Position;
use std::{
    ops::Range,
    sync::atomic::{
        AtomicBool,
        Ordering::{Acquire, Relaxed, Release},
    },
};

/// The metadata entry with a file's bitmap of lost ranges. Absent or 0 if it has none.
pub(super) const GAPS_MARK: &str = "gaps";
/// The metadata entry for [`FileLoss::salvaged`].
pub(super) const SALVAGED_MARK: &str = "salvaged";
/// The bitmap of a new file that replaces a lost one.
pub(super) const ALL_GAPS: u128 = u128::MAX;
const PART_BITS: u32 = 7;
/// The most lost key ranges per file. Further ones are merged into the last.
const KEY_RANGES_MAX: usize = 256;

/// A lost range: positions at which the store may lack rows that it has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Gap {
    /// The first position.
    pub first: Position,
    /// The last position, inclusive.
    pub last: Position,
    file: usize,
    part: u32,
    /// How many times the file had been lost since the store was opened, when this range was listed.
    losses: u32,
}

impl Gap {
    /// The whole ring, for a store without files.
    pub(crate) const ALL: Self =
        Self { first: Position(0), last: Position(u64::MAX), file: 0, part: 0, losses: 0 };
}

/// What one data file has lost.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FileLoss {
    /// The bitmap of the parts that await a rebuild.
    pub(super) parts: u128,
    /// The subset of `parts` that lacks only rows within `keys`.
    pub(super) salvaged: u128,
    /// The key ranges that salvage could not read, sorted and disjoint.
    pub(super) keys: Vec<Range<RowKey>>,
}

impl FileLoss {
    /// Any row may be lost.
    pub(super) const ALL: Self = Self { parts: ALL_GAPS, salvaged: 0, keys: Vec::new() };

    /// Returns the bitmap of the parts in which any row may be lost.
    pub(super) fn unsalvaged(&self) -> u128 {
        self.parts & !self.salvaged
    }

    /// Adds a lost key range of file `file` of `files`.
    pub(super) fn add(&mut self, keys: Range<RowKey>, file: usize, files: usize) {
        // Other tables, such as indexes, describe rows at other positions than their own.
        let is_of_items = keys.start.table == keys.end.table && keys.start.table.holds_rows();
        for part in 0..1 << PART_BITS {
            let Gap { first, last, .. } = gap(file, part, 0, files);
            if !is_of_items || (keys.start.position <= last && first <= keys.end.position) {
                self.salvaged |= !self.parts & (1 << part);
                self.parts |= 1 << part;
            }
        }

        self.keys.push(keys);
        self.keys.sort_by(|a, b| a.start.cmp(&b.start));
        for keys in std::mem::take(&mut self.keys) {
            let is_full = self.keys.len() == KEY_RANGES_MAX;
            match self.keys.last_mut() {
                Some(last) if is_full || keys.start <= last.end => last.end = keys.end.max(last.end.clone()),
                _ => self.keys.push(keys),
            }
        }
    }
}

/// The lost ranges of an open store.
pub(super) struct Gaps {
    files: RwLock<Vec<FileGaps>>,
    /// Clearing it releases the loss markers and index doubts of a rebuild, which `is_any` and `list` acquire.
    any: AtomicBool,
}

#[derive(Debug, Clone, Default)]
struct FileGaps {
    loss: FileLoss,
    losses: u32,
}

impl Gaps {
    /// Takes the persisted loss of each data file.
    pub(super) fn new(files: impl IntoIterator<Item = FileLoss>) -> Self {
        let files: Vec<_> = files.into_iter().map(|loss| FileGaps { loss, losses: 0 }).collect();
        let any = AtomicBool::new(is_any(&files));
        Self { files: RwLock::new(files), any }
    }

    /// Returns whether the position is in a lost range.
    pub(super) fn has(&self, position: Position) -> bool {
        if !self.any.load(Relaxed) {
            return false;
        }
        let files = self.files.read();
        let (file, part) = place(position, files.len());
        files.get(file).is_some_and(|gaps| gaps.loss.parts >> part & 1 == 1)
    }

    /// Returns whether any range is lost.
    pub(super) fn is_any(&self) -> bool {
        self.any.load(Acquire)
    }

    /// Returns all lost ranges, in ring order.
    pub(super) fn list(&self) -> Vec<Gap> {
        if !self.any.load(Acquire) {
            return Vec::new();
        }
        let files = self.files.read();
        let parts = |(file, gaps): (usize, &FileGaps)| {
            let bits = gaps.loss.parts;
            let losses = gaps.losses;
            let count = files.len();
            (0..1 << PART_BITS)
                .filter(move |part| bits >> part & 1 == 1)
                .map(move |part| gap(file, part, losses, count))
        };
        files.iter().enumerate().flat_map(parts).collect()
    }

    /// Returns the number of data files.
    pub(super) fn files(&self) -> usize {
        self.files.read().len()
    }

    /// Returns the lost share of the ring, in parts per million.
    pub(super) fn share_ppm(&self) -> u64 {
        let files = self.files.read();
        let parts: u64 = files.iter().map(|gaps| u64::from(gaps.loss.parts.count_ones())).sum();
        parts * 1_000_000 / ((files.len().max(1) as u64) << PART_BITS)
    }

    /// Marks a file's whole range as lost.
    pub(super) fn lose(&self, file: usize) {
        let mut files = self.files.write();
        if let Some(gaps) = files.get_mut(file) {
            *gaps = FileGaps { loss: FileLoss::ALL, losses: gaps.losses + 1 };
        }
        self.any.store(is_any(&files), Relaxed);
    }

    /// Records the loss of a file's replacement. Call this before the replacement becomes readable.
    pub(super) fn replace(&self, file: usize, mut loss: FileLoss) {
        let mut files = self.files.write();
        if let Some(gaps) = files.get_mut(file) {
            // A call of `lose` may not have reached the file yet.
            loss.parts |= gaps.loss.unsalvaged();
            loss.salvaged &= !gaps.loss.unsalvaged();
            *gaps = FileGaps { loss, losses: gaps.losses + 1 };
        }
        self.any.store(is_any(&files), Release);
    }

    /// Returns the lost key ranges of a table between two positions, in order.
    pub(super) fn lost_keys(&self, table: TableId, first: Position, last: Position) -> Vec<Range<RowKey>> {
        let mut lost = Vec::new();
        let files = self.files.read();
        for file in place(first, files.len()).0..=place(last, files.len()).0 {
            let loss = &files[file].loss;
            let parts = (0..1 << PART_BITS).filter(|part| loss.parts >> part & 1 == 1);
            let gaps = parts.map(|part| gap(file, part, 0, files.len()));
            for gap in gaps.filter(|gap| gap.first <= last && first <= gap.last) {
                let span = RowKey::span(table, gap.first.max(first), gap.last.min(last));
                match loss.salvaged >> gap.part & 1 {
                    0 => lost.push(span),
                    _ => lost.extend(RowKey::intersection(&loss.keys, &[span])),
                }
            }
        }
        lost
    }

    /// Returns the file's loss with the `filled` ranges cleared, or `None` if that changes nothing.
    pub(super) fn without(&self, file: usize, filled: &[Gap]) -> Option<FileLoss> {
        let files = self.files.read();
        let gaps = files.get(file)?;
        let of_file = filled.iter().filter(|gap| gap.file == file && gap.losses == gaps.losses);
        let left = of_file.fold(gaps.loss.parts, |bits, gap| bits & !(1 << gap.part));
        (left != gaps.loss.parts).then(|| FileLoss {
            parts: left,
            salvaged: gaps.loss.salvaged & left,
            keys: gaps.loss.keys.clone(),
        })
    }

    /// Sets a file's loss, after it has been made durable.
    pub(super) fn set(&self, file: usize, loss: FileLoss) {
        let mut files = self.files.write();
        if let Some(gaps) = files.get_mut(file) {
            gaps.loss = loss;
        }
        self.any.store(is_any(&files), Release);
    }
}

fn is_any(files: &[FileGaps]) -> bool {
    files.iter().any(|gaps| gaps.loss.parts != 0)
}

fn place(position: Position, files: usize) -> (usize, u32) {
    let top = position.0 >> (u64::BITS - part_bits(files));
    // A file's number is below 256, a part's below 128.
    let file = usize::try_from(top >> PART_BITS).unwrap_or(usize::MAX);
    (file, u32::try_from(top & ((1 << PART_BITS) - 1)).unwrap_or(0))
}

fn gap(file: usize, part: u32, losses: u32, files: usize) -> Gap {
    let bits = u64::BITS - part_bits(files);
    let first = ((file as u64) << PART_BITS | u64::from(part)) << bits;
    Gap { first: Position(first), last: Position(first | ((1 << bits) - 1)), file, part, losses }
}

/// Returns how many leading bits of a position select its file and part.
fn part_bits(files: usize) -> u32 {
    files.trailing_zeros() + PART_BITS
}

const _: () = assert!(FILES_MAX.ilog2() + PART_BITS < u64::BITS);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_file_that_is_lost_is_all_gaps_until_each_of_them_is_filled() {
        let gaps = Gaps::new(vec![FileLoss::default(); 4]);
        let of_third = Position(0b10 << 62 | 77);
        assert!(gaps.list().is_empty() && !gaps.has(of_third));
        gaps.lose(2);
        assert!(gaps.has(of_third) && !gaps.has(Position(0)));
        assert_eq!(gaps.share_ppm(), 250_000);
        let list = gaps.list();
        assert_eq!(
            (list.len(), list[0].first, list[127].last),
            (128, Position(2 << 62), Position(u64::MAX >> 2 | 2 << 62))
        );
        let left = gaps.without(2, &list[..127]).unwrap();
        assert_eq!((left.parts, gaps.without(1, &list)), (1 << 127, None));
        gaps.set(2, left);
        assert!(!gaps.has(of_third) && gaps.has(list[127].first));
        gaps.set(2, gaps.without(2, &list).unwrap());
        assert!(gaps.list().is_empty() && gaps.share_ppm() == 0);
    }

    #[test]
    fn what_was_found_before_a_file_was_lost_again_fills_nothing() {
        let gaps = Gaps::new(vec![FileLoss::default(); 2]);
        gaps.lose(0);
        let before = gaps.list();
        gaps.lose(0);
        assert_eq!(gaps.without(0, &before), None);
        assert_eq!(gaps.without(0, &gaps.list()), Some(FileLoss::default()));
    }

    proptest! {
        #[test]
        fn a_position_is_in_the_gap_that_says_so(position: u64, files_bits in 0..8_u32) {
            let gaps = Gaps::new(vec![FileLoss::ALL; 1 << files_bits]);
            let held = |gap: &Gap| gap.first.0 <= position && position <= gap.last.0;
            let of: Vec<_> = gaps.list().into_iter().filter(held).collect();
            prop_assert_eq!(of.len(), 1);
            let (file, part) = place(Position(position), 1 << files_bits);
            prop_assert_eq!((of[0].file, of[0].part), (file, part));
        }
    }
}
