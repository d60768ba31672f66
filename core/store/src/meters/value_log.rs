//! Metrics of the store's value pointer cache and log compression.

use super::ValueLogStats;
use metrics::{Counter, Gauge, Unit, counter, gauge};

/// The metrics that publish [`ValueLogStats`].
#[derive(Clone)]
pub struct ValueLogMetrics {
    pointer_cache_bytes: Gauge,
    pointer_cache_hits: Counter,
    pointer_cache_misses: Counter,
    compression_saved_bytes: Counter,
}

impl ValueLogMetrics {
    /// Registers the metrics with the thread's current recorder.
    #[must_use]
    pub fn register() -> Self {
        Self {
            pointer_cache_bytes: gauge!(description: "memory of the value pointer cache", unit: Unit::Bytes, "rondel_core_store_pointer_cache_bytes"),
            pointer_cache_hits: counter!(description: "rows read through a cached value pointer", unit: Unit::Count, "rondel_core_store_pointer_cache_hits_total"),
            pointer_cache_misses: counter!(description: "value pointers looked up in a data file", unit: Unit::Count, "rondel_core_store_pointer_cache_misses_total"),
            compression_saved_bytes: counter!(description: "bytes that compression saved in the write-ahead log",
                unit: Unit::Bytes, "rondel_core_store_log_compression_saved_bytes_total"),
        }
    }

    /// Publishes the state of the value log.
    pub fn publish(&self, stats: ValueLogStats) {
        self.pointer_cache_bytes.set(stats.pointer_cache_bytes as f64);
        self.pointer_cache_hits.absolute(stats.pointer_cache_hits);
        self.pointer_cache_misses.absolute(stats.pointer_cache_misses);
        self.compression_saved_bytes.absolute(stats.compression_saved_bytes);
    }
}
