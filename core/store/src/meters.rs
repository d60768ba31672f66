//! Metrics of group commits and of the value log. The others are in [`StoreStats`](super::StoreStats).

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
