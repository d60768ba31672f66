//! The limits and defaults that both the sender and the receiver of a request need.

use std::time::Duration;

/// The maximum deadline of a request. A coordinator deduplicates requests for twice as long.
pub const DEADLINE_MAX: Duration = Duration::from_secs(60);
/// The maximum size of a message or item, in bytes.
pub const ITEM_BYTES_MAX: usize = 48 << 20;
/// The size up to which nodes send each other an item that merges have made larger than [`ITEM_BYTES_MAX`], in bytes. It
/// holds the largest writes of five coordinators that have not seen each other.
pub const MERGED_ITEM_BYTES_MAX: usize = 256 << 20;
/// The default replication factor.
#[doc(hidden)]
pub const N_DEFAULT: u8 = 3;
