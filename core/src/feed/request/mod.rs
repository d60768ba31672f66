//! Change feed requests (docs/internals/consensus.md).
//!
//! The coordinator of a poll clears the acknowledged marks, lists the remaining ones on all members, and resolves each
//! listed key with its owners. It keeps no state between polls.
//!
//! Resolving clears the marks of a version that has a witness, and delivers the others. So a join, a rebuild or a
//! returning node costs reads, but no deliveries. An acknowledged version comes again only if no witness answers: power
//! cuts have lost the clears, or all owners have changed since. Pruning and schema migration make new versions.
//!
//! A receipt clears only its own version, so that it covers no later write. An old receipt is ignored, since a restored
//! value may have the same digest.

mod coordinator;
pub(crate) mod deferral;
mod error;
pub(crate) mod message;
pub(crate) mod owner;
mod poll;
mod resolve;
mod tally;
mod token;

pub(crate) use coordinator::Coordinator;
pub use deferral::{DEFERRAL_MAX, Deferral, FAILING_KEYS_MAX, FailingKey};
pub use error::FeedError;
pub(crate) use poll::{Selection, next, read, read_keys, shard_range};
pub(crate) use tally::Wanted;
pub use token::{Cursor, Receipt};

use crate::vnode::marks::REPORT_LIFETIME;
use bytes::Bytes;
use std::{ops::RangeInclusive, time::Duration};

/// The most changes in a page.
pub const CHANGES_MAX: usize = 256;
/// The most receipts in a request.
pub const RECEIPTS_MAX: usize = 1_024;
/// The longest wait of a poll.
pub const WAIT_MAX: Duration = Duration::from_secs(60);
/// The most bytes of keys and items in a page, unless it has only one change.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// A request for the next changes of a feed.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Poll {
    /// The cursor of the previous page. Without it no change is lost, but unacknowledged ones may crowd out others.
    pub cursor: Option<Cursor>,
    /// The changes to acknowledge first: at most [`RECEIPTS_MAX`].
    pub receipts: Vec<Receipt>,
    /// The most changes to return: at most [`CHANGES_MAX`]. With 0 the poll only acknowledges. Default: 100.
    pub limit: usize,
    /// The most bytes of keys and items to return, unless the first change has more. Default and maximum: 8 MiB.
    pub bytes_max: usize,
    /// How long to wait if there is no change: at most [`WAIT_MAX`]. Default: 0.
    pub wait: Duration,
    /// The part of the ring to read, as its index and the number of parts. Default: `(0, 1)`.
    pub shard: (u32, u32),
    /// The replication factors that the keys may have. While there are several, a key needs all its owners. By default
    /// only the replicas that respond can reveal a change of the factor.
    pub n_vals: Option<RangeInclusive<u8>>,
    /// Whether a value that this poll returns comes again as a delete once it has expired. It has an effect from cluster
    /// format 11 on. Default: false.
    pub expiries: bool,
}

impl Default for Poll {
    fn default() -> Self {
        Self {
            cursor: None,
            receipts: Vec::new(),
            limit: 100,
            bytes_max: PAGE_BYTES_MAX,
            wait: Duration::ZERO,
            shard: (0, 1),
            n_vals: None,
            expiries: false,
        }
    }
}

/// The result of a [`Poll`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Page {
    /// The changes, at most one per key.
    pub changes: Vec<RawChange>,
    /// The cursor for the next poll.
    pub cursor: Cursor,
    /// The page is empty because a majority of every key's owners has nothing due, rather than because they are
    /// down or still scanning their rows.
    pub is_caught_up: bool,
}

/// The encoded state of a key that has changed.
#[derive(Debug, Clone)]
pub struct RawChange {
    /// The key within its service.
    pub key: Bytes,
    /// Identifies this state of the key, for deduplication. Versions have no order.
    pub version: u64,
    /// Acknowledges this state.
    pub receipt: Receipt,
    /// The number of failed attempts at this state.
    pub attempts: u32,
    /// Orders the pushed deliveries of one key: a higher number never has an earlier state. `None` in a poll, and unless
    /// the cluster [uses call logs](crate::Cluster::uses_call_logs).
    pub sequence: Option<u64>,
    pub(crate) item: Option<Bytes>,
}

impl RawChange {
    /// Returns the size of the key and the encoded item.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.key.len() + self.item.as_ref().map_or(0, Bytes::len)
    }
}

/// The backlog of a feed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedStatus {
    /// An estimate of the keys with unacknowledged changes. Large backlogs are counted only periodically.
    pub pending: u64,
    /// How long the oldest of these changes has waited.
    pub oldest: Duration,
    /// Why the feed is not active, or why its deliveries are failing.
    pub last_error: Option<String>,
}

impl FeedStatus {
    pub(crate) fn failed(error: String) -> Self {
        Self { last_error: Some(error), ..Self::default() }
    }
}
