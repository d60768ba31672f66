//! Oversized rows: those that merges of concurrent writes have made larger than any one write may be.
//!
//! A merge is never refused, since a replica that refused merges would never converge. So a row has no bound of its own.
//! Replicas transfer such a row in [pieces](crate::handoff::pieces). Reads, backups and links carry it in one frame, up to
//! [`MERGED_ITEM_BYTES_MAX`], and leave a larger one out, so that it holds up no other row.
//!
//! Only a row's lane records its size. A scan could otherwise record a row that has shrunk since it was read.
//!
//! A row beyond that limit can be read only on a node that has it. A link skips it. A backup skips it and names its key, as
//! for a corrupt row, but the backup of an application on core fails.

use super::{
    fetch::FetchOptions,
    lane::job::{Job, Op},
    master::VnodeMaster,
};
use crate::{
    limits::{DEADLINE_MAX, MERGED_ITEM_BYTES_MAX},
    reply::{Failure, FailureCode, ReplyTo},
    ring::Partition,
    store::RowKey,
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::frame::LONG_FRAME_BYTES_MAX;
use std::collections::BTreeMap;

/// A frame's room for what accompanies its largest item: the key, and the smaller rows of a slice.
const ACCOMPANYING_BYTES: usize = LONG_FRAME_BYTES_MAX - MERGED_ITEM_BYTES_MAX;
/// How many of its largest rows a node remembers.
const ROWS_MAX: usize = 64;

const UNSENDABLE: &str = "a key has grown too large to be sent between these nodes: replace or delete it through one of its \
    owners; `rondel doctor` names it";

/// Returns the failure of work that needs a row which no frame can carry.
pub(crate) fn unsendable() -> Failure {
    Failure::because(FailureCode::Refused, UNSENDABLE)
}

/// Returns whether a failure is due to a row that is too large to be sent between two nodes.
#[must_use]
pub fn is_unsendable(failure: &Failure) -> bool {
    failure.code == FailureCode::Refused && failure.detail == UNSENDABLE
}

/// The oversized rows that a node has met since it started, with their sizes.
pub struct OversizedRows {
    ordinary_bytes_max: usize,
    sendable_bytes_max: usize,
    rows: Mutex<BTreeMap<RowKey, usize>>,
}

impl OversizedRows {
    /// Creates the record of a node whose largest write has `item_bytes_max`, and whose longest frame has `frame_bytes_max`.
    pub fn new(item_bytes_max: usize, frame_bytes_max: usize) -> Self {
        let sendable_bytes_max = frame_bytes_max - ACCOMPANYING_BYTES;
        let ordinary_bytes_max = item_bytes_max.min(sendable_bytes_max);
        Self { ordinary_bytes_max, sendable_bytes_max, rows: Mutex::default() }
    }

    /// Returns the size of the largest item that is not oversized.
    pub(crate) fn ordinary_bytes_max(&self) -> usize {
        self.ordinary_bytes_max
    }

    pub(crate) fn is_oversized(&self, bytes: usize) -> bool {
        bytes > self.ordinary_bytes_max
    }

    /// Returns whether an item of this size fits into a page or a slice.
    pub fn is_sendable(&self, bytes: usize) -> bool {
        bytes <= self.sendable_bytes_max
    }

    /// Returns the rows with their sizes, the largest first.
    pub fn largest(&self) -> Vec<(RowKey, usize)> {
        let mut rows = Vec::from_iter(self.rows.lock().clone());
        rows.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        rows
    }

    /// Records the size of a row that is oversized, or has been until now.
    pub(super) fn record(&self, at: &RowKey, bytes: usize) {
        let mut rows = self.rows.lock();
        rows.remove(at);
        if !self.is_oversized(bytes) {
            return;
        }

        // The key may be a slice of the frame that has brought the row.
        rows.insert(RowKey { key: Bytes::copy_from_slice(&at.key), ..*at }, bytes);
        if rows.len() > ROWS_MAX
            && let Some(smallest) = rows.iter().min_by_key(|(_, bytes)| **bytes).map(|(at, _)| at.clone())
        {
            rows.remove(&smallest);
        }
    }
}

impl VnodeMaster {
    /// Returns whether a row that a scan has read is [sendable](OversizedRows::is_sendable) as an item of `bytes`. If it is
    /// oversized, its lane gets to record it, which it may not have done since the node started.
    pub fn check_size(&self, service: usize, partition: Partition, at: &RowKey, bytes: usize) -> bool {
        let oversized = self.oversized();
        if oversized.is_oversized(bytes) && !oversized.rows.lock().contains_key(at) {
            let read =
                Op::Fetch(FetchOptions { digest: true, outline: false, as_owner: false, heedful: false });
            let deadline = self.now() + DEADLINE_MAX;
            self.submit(Job::local((service, partition, at.clone()), read, deadline, ReplyTo::new(drop)));
        }
        oversized.is_sendable(bytes)
    }
}
