//! The store's statistics and metrics.

mod runs;
mod value_log;

pub use runs::RunMetrics;
pub use value_log::ValueLogMetrics;

use metrics::Histogram;
use std::time::Duration;

/// Store statistics, for metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Bytes in memtables, not yet flushed to the data files.
    pub backlog_bytes: u64,
    /// The part of `backlog_bytes` in immutable memtables.
    pub frozen_bytes: u64,
    /// Bytes of write-ahead log that crash recovery would replay. 0 for a store without a log.
    pub log_bytes: u64,
    /// Bytes of rows held in the cache.
    pub cache_bytes: u64,
    /// Bytes of Bloom filters, and of the cached indexes and filters of sorted runs.
    pub filter_bytes: u64,
    /// Peeks answered from memory.
    pub hits: u64,
    /// Hits answered by the row cache.
    pub cache_hits: u64,
    /// Hits answered by a Bloom filter negative.
    pub denied: u64,
    /// Disk reads that found no row: Bloom filter false positives, or reads before the filter was ready.
    pub vain_reads: u64,
    /// Peeks that required a disk read.
    pub misses: u64,
    /// Group commits completed.
    pub commits: u64,
    /// Batches made durable.
    pub batches: u64,
    /// Bytes of keys and values applied. Write amplification is `written_bytes` plus `table_written_bytes`, divided by
    /// this.
    pub applied_bytes: u64,
    /// Bytes written to the log, including the zeros that preallocate new segments.
    pub written_bytes: u64,
    /// Bytes written to the data files.
    pub table_written_bytes: u64,
    /// Total size of the data files, in bytes.
    pub file_bytes: u64,
    /// Data file compactions completed.
    pub compactions: u64,
    /// Bytes reclaimed by compaction.
    pub compacted_bytes: u64,
    /// Bytes of value log: segments that recovery no longer needs, retained for their values.
    pub kept_bytes: u64,
    /// Bytes of live values in the log, including keys and checksums.
    pub value_bytes: u64,
    /// Segments whose live values log garbage collection has rewritten.
    pub collected_segments: u64,
    /// Complete passes of the scrubber.
    pub scrub_rounds: u64,
    /// Rows that the scrubber has verified.
    pub scrubbed_rows: u64,
    /// Bytes that the scrubber has verified.
    pub scrubbed_bytes: u64,
    /// Corrupt rows and unreadable files that the scrubber has found and that are not yet repaired. Counts the previous
    /// pass or the current one, whichever found more.
    pub damaged_rows: u64,
    /// Time taken to open the store.
    pub opening: Duration,
    /// Batches replayed from the log on open.
    pub recovered_batches: u64,
    /// The share of the ring in lost ranges, in parts per million. See [`Store::gaps`](super::Store::gaps).
    pub gap_ppm: u64,
}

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
