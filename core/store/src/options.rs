//! Settings of the log-structured backend that [`StoreConfig`](super::StoreConfig) does not have.

/// Options for [`LogStore::open_with`](super::LogStore::open_with).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreOptions {
    /// Whether the data files and small log records are compressed.
    pub compression: Compression,
    /// Size of the value pointer cache in bytes; 0 disables it. By default it has the size of the row cache, up to
    /// 64 MiB.
    pub pointer_cache_bytes: Option<u64>,
    /// Whether small changes of large rows are written as patches. By default a new compressed store writes them, and an
    /// existing one keeps its format. That format includes compression, and release 0.1.3 can't open it.
    pub patches: Option<bool>,
    /// Whether the data files keep their rows in sorted runs instead of B-trees. By default a new store does unless
    /// compression or patches are off, and an existing one keeps its format. `true` converts an existing store in the
    /// background, permanently: release 0.1.4 can't open it.
    pub runs: Option<bool>,
}

impl StoreOptions {
    /// Returns the size of the value pointer cache beside a row cache of `cache_bytes`.
    pub(crate) fn pointer_cache_bytes(&self, cache_bytes: u64) -> u64 {
        self.pointer_cache_bytes.unwrap_or(cache_bytes.min(64 << 20))
    }
}

/// The choice of a store's format. Releases without compression can't open a store that has ever used it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// A new store is compressed, and an existing one keeps its format.
    #[default]
    Auto,
    /// An uncompressed store is converted: its data files in the background, and its values as they are rewritten.
    On,
    /// A new store is uncompressed. A compressed store stops compressing its log, but keeps its format.
    Off,
}
