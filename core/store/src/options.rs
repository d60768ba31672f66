//! Settings of the log-structured backend that [`StoreConfig`](super::StoreConfig) does not have.

#![expect(deprecated, reason = "the options for earlier formats are released")]

/// Options for [`LogStore::open_with`](super::LogStore::open_with).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreOptions {
    /// Has no effect.
    #[deprecated(since = "0.1.6", note = "has no effect: every store is compressed")]
    pub compression: Compression,
    /// Size of the value pointer cache in bytes; 0 disables it. By default it has the size of the row cache, up to
    /// 64 MiB.
    pub pointer_cache_bytes: Option<u64>,
    /// Has no effect.
    #[deprecated(since = "0.1.6", note = "has no effect: every store writes patches")]
    pub patches: Option<bool>,
    /// Has no effect.
    #[deprecated(since = "0.1.6", note = "has no effect: every store converts itself to sorted runs")]
    pub runs: Option<bool>,
    /// Creates a new store as an earlier release did, and does not begin to convert an existing one.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub earlier_format: Option<EarlierFormat>,
}

impl StoreOptions {
    /// Returns the size of the value pointer cache beside a row cache of `cache_bytes`.
    pub(crate) fn pointer_cache_bytes(&self, cache_bytes: u64) -> u64 {
        self.pointer_cache_bytes.unwrap_or(cache_bytes.min(64 << 20))
    }
}

/// A format with B-trees, for the tests of their readers and their conversion.
#[cfg(feature = "testing")]
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum EarlierFormat {
    /// Format 4, with one entry for each row.
    Plain,
    /// Format 6, with compressed blocks and patches.
    Blocks,
}

/// The choice of a store's format in earlier releases.
#[deprecated(since = "0.1.6", note = "has no effect: every store is compressed")]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// The default.
    #[default]
    Auto,
    /// The same as `Auto`.
    On,
    /// The same as `Auto`.
    Off,
}
