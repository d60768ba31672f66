//! Long frames: those of more than [`FRAME_BYTES_MAX`], which carry a row that merges have made larger than any write.
//!
//! A long frame travels on a stream of its own like any large one, but only to a peer that offers [`SUPPORT`]. It would
//! fill every ordinary budget and credit, so it is charged to separate ones, and no other frame waits for it. Senders
//! refuse what does not fit, and receivers allocate only once they have credit.

use super::{
    budget::{Budget, Reservation},
    greeting::CommonMessages,
};
use rondel_proto::{
    frame::{FRAME_BYTES_MAX, LONG_FRAME_BYTES_MAX},
    hello::Known,
};
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};
use tokio::sync::{Mutex, MutexGuard, OwnedSemaphorePermit, Semaphore};

/// The entry of a hello by which a node offers to receive long frames. An earlier release would close the connection.
pub(super) const SUPPORT: Known = Known { service: 0, message: u16::MAX - 1, schema: 1 };

/// A coordinator sends the longest row to two replicas at once.
const QUEUED_BYTES_MAX: usize = 2 * LONG_FRAME_BYTES_MAX;

pub(super) fn is_long(frame_bytes: usize) -> bool {
    frame_bytes > FRAME_BYTES_MAX
}

/// The node-wide limits on long frames.
pub(super) struct LongFrames {
    bytes_max: AtomicUsize,
    requests_queued: Arc<Budget>,
    replies_queued: Arc<Budget>,
    pub(super) request_credit: LongCredit,
    pub(super) reply_credit: LongCredit,
    /// A reply from a non-member may hold its credit for an hour, so it must not take that of the members.
    pub(super) visit_reply_credit: LongCredit,
}

impl LongFrames {
    pub(super) fn new() -> Self {
        Self {
            bytes_max: AtomicUsize::new(LONG_FRAME_BYTES_MAX),
            requests_queued: Budget::new(QUEUED_BYTES_MAX),
            replies_queued: Budget::new(QUEUED_BYTES_MAX),
            request_credit: LongCredit::new(),
            reply_credit: LongCredit::new(),
            visit_reply_credit: LongCredit::new(),
        }
    }

    /// Returns the length of the longest frame on any connection.
    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed)
    }

    /// Returns the length of the longest frame on a connection with these messages.
    pub(super) fn bytes_max_with(&self, common: &CommonMessages) -> usize {
        match common.contains(SUPPORT.service, SUPPORT.message) {
            true => self.bytes_max(),
            false => self.bytes_max().min(FRAME_BYTES_MAX),
        }
    }

    pub(super) fn lower_bytes_max(&self, bytes_max: usize) {
        self.bytes_max.fetch_min(bytes_max, Ordering::Relaxed);
    }

    pub(super) fn queue_request(&self, frame_bytes: usize) -> Option<Reservation> {
        self.requests_queued.take(frame_bytes)
    }

    pub(super) fn queue_reply(&self, frame_bytes: usize) -> Option<Reservation> {
        self.replies_queued.take(frame_bytes)
    }
}

/// The memory for long frames that are being received. The longest one fits.
#[derive(Clone)]
pub(super) struct LongCredit(Arc<Semaphore>);

impl LongCredit {
    fn new() -> Self {
        Self(Arc::new(Semaphore::new(LONG_FRAME_BYTES_MAX)))
    }

    /// Waits for room for a frame. Returns `None` at once if it is not long.
    pub(super) async fn take(&self, frame_bytes: usize) -> Option<OwnedSemaphorePermit> {
        let permits = u32::try_from(frame_bytes).ok().filter(|_| is_long(frame_bytes))?;
        self.0.clone().acquire_many_owned(permits).await.ok()
    }
}

/// Lets one long frame at a time onto a connection. Each one that waits for credit fills the window of its stream, and
/// four of them would fill that of the connection.
#[derive(Default)]
pub(super) struct LongTurn(Mutex<()>);

impl LongTurn {
    /// Waits for a frame's turn. Returns `None` at once if it is not long.
    pub(super) async fn take(&self, frame_bytes: usize) -> Option<MutexGuard<'_, ()>> {
        if is_long(frame_bytes) { Some(self.0.lock().await) } else { None }
    }
}
