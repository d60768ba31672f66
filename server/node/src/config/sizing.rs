//! The defaults that follow the machine's CPUs and memory.

use super::{Config, Layers, maybe_number};
use rondel_core::node::Resources;
use rondel_kv::OBJECT_BYTES_MAX;

/// A node can be the reader, the coordinator and a replica of large objects at once. Their copies then take about twelve times
/// the size of one, and must leave over half of the memory to the caches and the other requests.
const MEMORY_PER_OBJECT: u64 = 32;

/// A connection that uploads to the spool takes about 100 KiB, so all together take less than half of the memory.
const MEMORY_PER_CONNECTION: u64 = 256 << 10;
/// More memory for transfers would save few of them from the spool.
const TRANSFER_BYTES_MAX: usize = 2 << 30;

impl Layers {
    /// Gives the unset numbers of threads and sizes of caches their defaults for `resources`, or for
    /// `node.memory_bytes` if that is set. Call it after the last layer.
    pub fn size_for(&mut self, mut resources: Resources) {
        resources.memory_bytes = maybe_number(self, "node.memory_bytes").or(resources.memory_bytes);
        if let Some(bytes) = resources.memory_bytes {
            self.default_to("node.memory_bytes", bytes);
        }

        let store = resources.store();
        self.default_to("node.lanes", resources.threads() as u64);
        self.default_to("node.workers", resources.threads() as u64);
        self.default_to("store.readers", store.readers_max as u64);
        self.default_to("store.cache_bytes", store.cache_bytes);
        self.default_to("store.pointer_cache_bytes", resources.pointer_cache_bytes());
        self.default_to("store.page_cache_bytes", store.page_cache_bytes as u64);
        self.default_to("store.filter_bytes", store.filter_bytes as u64);
        self.default_to("store.backlog_bytes_max", store.backlog_bytes_max);
        self.default_to("s3.memory_bytes", (buffer_bytes_max(self) / 2).clamp(16 << 20, 256 << 20) as u64);
    }
}

/// Returns the most memory that the machine affords the transfers of its clients.
pub(super) fn buffer_bytes_max(layers: &Layers) -> usize {
    maybe_number(layers, "node.memory_bytes").map_or(usize::MAX, |bytes: usize| bytes / 8)
}

impl Config {
    /// Returns the size of the largest object that the node's memory affords, if clients may store larger ones.
    pub(crate) fn affordable_object_bytes(&self) -> Option<u64> {
        self.memory_bytes.map(|bytes| bytes / MEMORY_PER_OBJECT).filter(|bytes| *bytes < OBJECT_BYTES_MAX)
    }

    /// Returns the most connections that the memory affords each of `listeners`.
    pub(crate) fn affordable_connections(&self, listeners: usize) -> usize {
        let of_node = self.memory_bytes.and_then(|bytes| usize::try_from(bytes / MEMORY_PER_CONNECTION).ok());
        (of_node.unwrap_or(usize::MAX) / listeners.max(1)).max(1)
    }

    /// Returns the memory that the listeners share for large bodies.
    pub(crate) fn transfer_bytes(&self) -> usize {
        self.buffer_bytes_max.min(TRANSFER_BYTES_MAX)
    }

    /// Returns the memory for the large rows that requests are working on.
    pub(crate) fn row_memory_bytes(&self) -> usize {
        let mut resources = Resources::detect();
        resources.memory_bytes = self.memory_bytes;
        resources.row_memory_bytes()
    }
}
