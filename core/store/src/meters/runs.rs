//! Metrics of the store's sorted runs, their merges, and the delay of writes.

use super::{FullMergeStats, RunStats};
use metrics::{Counter, Gauge, Unit, counter, describe_counter, describe_gauge, gauge};
use std::time::Duration;

/// The metrics that publish [`RunStats`].
#[derive(Clone)]
pub struct RunMetrics {
    runs_max: Gauge,
    run_files: Gauge,
    garbage_bytes: Gauge,
    merges: Counter,
    merged_bytes: Counter,
    is_blocked: Gauge,
    merge_lacking_bytes: Gauge,
    write_lacking_bytes: Gauge,
    full_merges: Counter,
    full_merge_left_bytes: Gauge,
    btree_files: Gauge,
    is_converting: Gauge,
    index_bytes: Gauge,
    index_cache_bytes: Gauge,
    index_reads: Counter,
    skipped_entries: Counter,
    write_delay: Gauge,
}

impl RunMetrics {
    /// Registers the metrics with the thread's current recorder.
    #[must_use]
    pub fn register() -> Self {
        let gauge = |name: &'static str, unit: Unit, help: &'static str| {
            describe_gauge!(name, unit, help);
            gauge!(name)
        };
        let counter = |name: &'static str, unit: Unit, help: &'static str| {
            describe_counter!(name, unit, help);
            counter!(name)
        };

        Self {
            runs_max: gauge("rondel_core_store_runs", Unit::Count, "the most sorted runs in any data file"),
            run_files: gauge("rondel_core_store_run_files", Unit::Count, "files of all sorted runs"),
            garbage_bytes: gauge(
                "rondel_core_store_run_garbage_bytes",
                Unit::Bytes,
                "estimated space of rows that merges have yet to drop",
            ),
            merges: counter("rondel_core_store_merges_total", Unit::Count, "merges completed"),
            merged_bytes: counter(
                "rondel_core_store_merged_bytes_total",
                Unit::Bytes,
                "bytes that merges have written",
            ),
            is_blocked: gauge(
                "rondel_core_store_merges_blocked",
                Unit::Count,
                "1 while a merge or conversion lacks disk space or file descriptors",
            ),
            merge_lacking_bytes: gauge(
                "rondel_core_store_merge_lacking_bytes",
                Unit::Bytes,
                "further free disk space that a merge or conversion waits for",
            ),
            write_lacking_bytes: gauge(
                "rondel_core_store_write_lacking_bytes",
                Unit::Bytes,
                "further free disk space that a full disk needs to accept writes",
            ),
            full_merges: counter("rondel_core_store_full_merges_total", Unit::Count, "full merges completed"),
            full_merge_left_bytes: gauge(
                "rondel_core_store_full_merge_left_bytes",
                Unit::Bytes,
                "size of the files that a running full merge has yet to rewrite",
            ),
            btree_files: gauge(
                "rondel_core_store_btree_files",
                Unit::Count,
                "data files that are B-trees instead of sorted runs",
            ),
            is_converting: gauge(
                "rondel_core_store_converting",
                Unit::Count,
                "1 while B-trees are converted to sorted runs",
            ),
            index_bytes: gauge(
                "rondel_core_store_index_bytes",
                Unit::Bytes,
                "memory that all block indexes and filters would take",
            ),
            index_cache_bytes: gauge(
                "rondel_core_store_index_cache_bytes",
                Unit::Bytes,
                "capacity of the cache for block indexes and filters",
            ),
            index_reads: counter(
                "rondel_core_store_index_reads_total",
                Unit::Count,
                "block indexes and filters that lookups have read from disk",
            ),
            skipped_entries: counter(
                "rondel_core_store_skipped_entries_total",
                Unit::Count,
                "removed and expired index entries that queries have passed one by one",
            ),
            write_delay: gauge(
                "rondel_core_store_write_delay_seconds",
                Unit::Seconds,
                "delay of a client write while flushes or merges are behind",
            ),
        }
    }

    /// Publishes the state of the runs.
    pub fn publish(&self, stats: RunStats, write_delay: Duration) {
        self.runs_max.set(stats.runs_max as f64);
        self.skipped_entries.absolute(stats.skipped_entries);
        self.run_files.set(stats.run_files as f64);
        self.garbage_bytes.set(stats.garbage_bytes as f64);
        self.merges.absolute(stats.merges);
        self.merged_bytes.absolute(stats.merged_bytes);
        self.is_blocked.set(f64::from(u8::from(stats.is_blocked)));
        self.merge_lacking_bytes.set(stats.merge_lacking_bytes as f64);
        self.write_lacking_bytes.set(stats.write_lacking_bytes as f64);
        self.btree_files.set(stats.btree_files as f64);
        self.is_converting.set(f64::from(u8::from(stats.is_converting)));
        self.index_bytes.set(stats.index_bytes as f64);
        self.index_cache_bytes.set(stats.index_cache_bytes as f64);
        self.index_reads.absolute(stats.index_reads);
        self.write_delay.set(write_delay.as_secs_f64());
    }

    /// Publishes the state of full merges.
    pub fn publish_full_merges(&self, stats: FullMergeStats) {
        self.full_merges.absolute(stats.completed);
        self.full_merge_left_bytes.set(stats.left_bytes as f64);
    }
}
