//! Compaction policy: decides when rewriting a data file is worth its cost.
//!
//! A flush of random keys splits full pages and, since redb is copy-on-write, needs room for a second copy of each page
//! that it changes. A file that is being written therefore stays several times as long as its rows, and the next flush
//! would undo a compaction. So a busy store compacts only files that have lost most of their rows, and an idle store
//! also compacts the files that have grown.

/// A file is more than half empty above this length per live byte, because leaves are at least half full.
const SPARSE: u64 = 4;
/// Flushes alone do not take a file above this length per live byte. Half-full leaves, copy-on-write and redb's growth
/// in powers of two each double the length, and the last factor of two is a margin.
const OVERSIZED: u64 = 16;
/// An idle store compacts a file whose rows have grown by `1 / GROWTH_SHARE`. Geometric steps bound the total work:
/// five bytes copied per byte added.
const GROWTH_SHARE: u64 = 4;

/// The size of a data file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FileSize {
    /// The file's length.
    pub(crate) file_bytes: u64,
    /// Bytes of keys and values.
    pub(crate) live_bytes: u64,
}

/// Whether a store is receiving writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Load {
    Busy,
    Idle,
}

/// The compaction policy of one data file, with the history that it depends on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Policy {
    /// Shorter files are never compacted.
    file_bytes_min: u64,
    /// The result of the last compaction, if there was one since the store was opened.
    compacted: Option<FileSize>,
    /// Live bytes at the last compaction, or else when first observed, so that a restart causes no compaction.
    base_live_bytes: Option<u64>,
    /// The most live bytes observed since the last compaction.
    peak_live_bytes: u64,
}

impl Policy {
    pub(crate) fn new(file_bytes_min: u64) -> Self {
        Self { file_bytes_min, compacted: None, base_live_bytes: None, peak_live_bytes: 0 }
    }

    /// Records the file's current size, and returns whether to compact it now.
    pub(crate) fn is_due(&mut self, FileSize { file_bytes, live_bytes }: FileSize, load: Load) -> bool {
        let base = *self.base_live_bytes.get_or_insert(live_bytes);
        self.peak_live_bytes = self.peak_live_bytes.max(live_bytes);
        // Without this check, a file that compaction can't shrink would be compacted forever.
        let is_unchanged =
            |last: FileSize| file_bytes < 2 * last.file_bytes && live_bytes >= last.live_bytes / 2;
        if file_bytes < self.file_bytes_min || self.compacted.is_some_and(is_unchanged) {
            return false;
        }
        let exceeds = |factor: u64| file_bytes > live_bytes.saturating_mul(factor);
        match load {
            Load::Busy => exceeds(OVERSIZED) || (exceeds(SPARSE) && live_bytes < self.peak_live_bytes / 2),
            Load::Idle => exceeds(SPARSE) || live_bytes > base + base / GROWTH_SHARE,
        }
    }

    /// Records the result of a compaction.
    pub(crate) fn note_compacted(&mut self, size: FileSize) {
        self.compacted = Some(size);
        (self.base_live_bytes, self.peak_live_bytes) = (Some(size.live_bytes), size.live_bytes);
    }

    pub(crate) fn is_disabled(&self) -> bool {
        self.file_bytes_min == u64::MAX
    }

    /// Rules out further compactions of the file, after one has failed.
    pub(crate) fn disable(&mut self) {
        self.file_bytes_min = u64::MAX;
    }
}

#[cfg(test)]
mod tests {
    use super::{Load::*, *};

    fn size(file_bytes: u64, live_bytes: u64) -> FileSize {
        FileSize { file_bytes, live_bytes }
    }

    #[test]
    fn a_growing_file_is_compacted_only_when_the_store_is_idle() {
        let mut policy = Policy::new(100);
        assert!(!policy.is_due(size(50, 0), Idle));
        assert!(!policy.is_due(size(7000, 1000), Busy));
        assert!(policy.is_due(size(2000, 1000), Idle));
    }

    #[test]
    fn a_busy_store_compacts_a_file_that_lost_most_rows_or_is_oversized() {
        let mut policy = Policy::new(100);
        assert!(!policy.is_due(size(3000, 1000), Busy));
        assert!(!policy.is_due(size(3000, 500), Busy));
        assert!(policy.is_due(size(3000, 499), Busy));
        assert!(Policy::new(100).is_due(size(3000, 187), Busy));
    }

    #[test]
    fn a_restart_or_a_small_growth_causes_no_compaction() {
        let mut policy = Policy::new(100);
        assert!(!policy.is_due(size(3000, 1000), Idle));
        assert!(!policy.is_due(size(3000, 1250), Idle));
        assert!(policy.is_due(size(3000, 1251), Idle));
    }

    #[test]
    fn a_compacted_file_must_double_or_lose_half_its_rows_first() {
        let mut policy = Policy::new(100);
        policy.note_compacted(size(1000, 10));
        assert!(!policy.is_due(size(1999, 10), Idle));
        assert!(policy.is_due(size(2000, 10), Idle));
        assert!(policy.is_due(size(1000, 4), Idle));
    }

    #[test]
    fn a_failed_compaction_is_not_repeated() {
        let mut policy = Policy::new(100);
        policy.disable();
        assert!(!policy.is_due(size(1 << 40, 0), Idle));
    }
}
