//! The write-ahead log, which also serves as the value log. It makes batches durable before they reach the data files.
//!
//! Batches are numbered consecutively across all incarnations of the store. They are written by group commit: each
//! group ends in a commit record, the seal, and takes one fsync. A segment is reused once its batches are flushed and
//! it holds no live values ([`Segments`](segment::Segments)). On open, [`recovery`] replays the unflushed batches into
//! a memtable or the data files and starts a new segment. The log never appends to a segment of an earlier incarnation,
//! since recovery would stop at its torn record and miss the acknowledged writes behind it.
//!
//! The log does not use `O_DIRECT`, which saved no more than the noise and made fresh values cost a disk read.

pub(super) mod bases;
mod correction;
mod dictionary;
mod encoder;
mod group;
mod image;
mod inspect;
pub(super) mod locations;
mod needed;
mod parity;
mod record;
pub(super) mod recovery;
mod repair;
pub(super) mod segment;
mod tail_copy;
pub(super) mod truncation;
pub(super) mod values;
pub(super) mod verification;
mod walk;
pub(super) mod writer;

use crate::tables::Layout;
pub(super) use inspect::{InspectedSegment, segments_of};
pub(super) use needed::{Needed, skips_unused};
pub(super) use record::record_bytes;
pub(super) use recovery::io_error;
pub use recovery::{Loss, Recovery};

/// Configuration of the write-ahead log and its data files.
#[derive(Debug, Clone)]
pub struct LogConfig {
    /// Size of a segment, in bytes. Default 32 MiB.
    pub segment_bytes: u64,
    /// Limit on the bytes of log that recovery would replay. At the limit, client writes are refused. Default 1 GiB.
    pub log_bytes_max: u64,
    /// Number of data files: a power of two, fixed when the store is created. Rows are divided among them by position,
    /// and a corrupt file is replaced and rebuilt on its own. Default 16.
    pub store_files: u32,
    /// Bytes of rows written per step of a flush. Default 1 MiB.
    pub flush_slice_bytes: u64,
    /// Has no effect.
    #[deprecated(since = "0.1.6", note = "has no effect: B-trees are converted instead of compacted")]
    pub compact_file_bytes_min: u64,
    /// Values of at least this many bytes stay in the value log, so they are written only once. Shorter values are
    /// stored inline with their keys. Default 1 KiB, which an unconverted B-tree replaces by 64.
    pub value_bytes_min: usize,
    /// Log garbage collection starts when the dead values exceed both this many bytes and the live values. Default 256
    /// MiB.
    pub garbage_bytes_min: u64,
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    #[deprecated(since = "0.1.5", note = "has no effect")]
    #[expect(deprecated, reason = "the field is released")]
    pub mutant: Option<crate::Mutant>,
}

const VALUE_BYTES_MIN: usize = 1024;
/// A flush rewrites whole pages of a B-tree, so they should hold little but keys.
const BTREE_VALUE_BYTES_MIN: usize = 64;

impl LogConfig {
    /// Returns the configuration for the values of a data file. During a conversion, it differs between files.
    pub(crate) fn for_layout(&self, layout: Layout) -> Self {
        let mut config = self.clone();
        if layout != Layout::Runs && config.value_bytes_min == VALUE_BYTES_MIN {
            config.value_bytes_min = BTREE_VALUE_BYTES_MIN;
        }
        config
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 32 << 20,
            log_bytes_max: 1 << 30,
            store_files: 16,
            flush_slice_bytes: 1 << 20,
            #[expect(deprecated, reason = "the field is released")]
            compact_file_bytes_min: 4 << 20,
            value_bytes_min: VALUE_BYTES_MIN,
            garbage_bytes_min: 256 << 20,
            #[cfg(feature = "testing")]
            #[expect(deprecated, reason = "the field is released")]
            mutant: None,
        }
    }
}
