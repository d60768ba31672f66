//! Metrics of group commits, sorted runs and the value log. The others are in [`StoreStats`](super::StoreStats).

mod runs;
mod value_log;

pub use runs::RunMetrics;
pub use value_log::ValueLogMetrics;

use metrics::Histogram;
use std::time::Duration;

/// Statistics of the value log since the store was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValueLogStats {
    /// Memory allocated for the value pointer cache, in bytes.
    pub pointer_cache_bytes: u64,
    /// Rows read through a cached value pointer.
    pub pointer_cache_hits: u64,
    /// Value pointers looked up in a data file.
    pub pointer_cache_misses: u64,
    /// Bytes by which compression has shortened the records written.
    pub compression_saved_bytes: u64,
}

/// Statistics of the sorted runs and their merges. Counts start when the store is opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunStats {
    /// The most runs in any data file. See [`RunStats::SLOW_RUNS`] and [`RunStats::FULL_RUNS`].
    pub runs_max: u64,
    /// The files of all runs.
    pub run_files: u64,
    /// Estimated disk space of the replaced and removed rows that merges have yet to drop.
    pub garbage_bytes: u64,
    /// Merges completed.
    pub merges: u64,
    /// Bytes that merges have written.
    pub merged_bytes: u64,
    /// Whether a merge or a conversion is due, but lacks disk space or file descriptors.
    pub is_blocked: bool,
    /// The further free disk space that a blocked merge or conversion needs, or 0.
    pub merge_lacking_bytes: u64,
    /// The further free disk space that client writes need, or 0 unless the disk is full.
    pub write_lacking_bytes: u64,
    /// Data files that keep their rows in a B-tree instead of runs.
    pub btree_files: u64,
    /// Whether the store is converting its B-trees to runs.
    pub is_converting: bool,
    /// The memory that all block indexes and filters would take.
    pub index_bytes: u64,
    /// The capacity of the cache for block indexes and filters.
    pub index_cache_bytes: u64,
    /// Block indexes and filters that lookups have read from disk.
    pub index_reads: u64,
    /// Removed and expired index entries that scans have passed one by one.
    pub skipped_entries: u64,
}

impl RunStats {
    /// Client writes are delayed while a data file has more runs than this.
    pub const SLOW_RUNS: u64 = 32;
    /// Client writes are refused while a data file has this many runs.
    pub const FULL_RUNS: u64 = 96;
}

/// The progress of full merges, which remove all deleted and overwritten values from the disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FullMergeStats {
    /// Whether one is requested or under way.
    pub is_running: bool,
    /// The size of the files that the running one has yet to rewrite.
    pub left_bytes: u64,
    /// The further free disk space that merges wait for, or 0.
    pub lacking_bytes: u64,
    /// Full merges that have ended since the store was opened.
    pub completed: u64,
    /// The files that the last one could not rewrite, for example because they are corrupt. They may hold deleted values.
    pub retained_files: u64,
}

/// Histograms that record each group commit. The default discards the samples.
#[derive(Debug, Clone)]
pub struct StoreMeters {
    /// Batches per group.
    pub group_batches: Histogram,
    /// Bytes written per group.
    pub group_bytes: Histogram,
    /// Duration of the fsync, in seconds. For the redb backend, that of the whole transaction.
    pub sync_seconds: Histogram,
}

impl Default for StoreMeters {
    fn default() -> Self {
        let [group_batches, group_bytes, sync_seconds] = [(); 3].map(|()| Histogram::noop());
        Self { group_batches, group_bytes, sync_seconds }
    }
}

impl StoreMeters {
    /// Records a group commit.
    pub(super) fn group(&self, batches: u64, bytes: u64, sync: Duration) {
        self.group_batches.record(batches as f64);
        self.group_bytes.record(bytes as f64);
        self.sync_seconds.record(sync.as_secs_f64());
    }
}
