//! The operations that wait for a round of their register.

use crate::{
    caspaxos::{CallAttempt, Release, message},
    origin::Sender,
    reply::ReplyTo,
    store::RowKey,
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::Wire as _;
use rustc_hash::FxHashMap;
use std::{
    collections::{VecDeque, hash_map::Entry},
    time::Instant,
};

/// The most operations that wait for one register.
const QUEUED_MAX: usize = 1_024;
/// The most operations that share a round.
const BATCH_MAX: usize = 64;

/// An operation for a register's coordinator.
#[derive(Clone)]
pub struct Operation {
    pub message: u16,
    pub body: Bytes,
    pub frees_room: bool,
}

impl Operation {
    /// Returns the operation that ends a transaction's intent.
    pub fn release(release: Release) -> Self {
        Self { message: message::RELEASE, body: release.encode(), frees_room: true }
    }
}

/// Who waits for an operation, and which attempt of a client's call it is.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    pub(crate) sender: Sender,
    pub(crate) attempt: Option<CallAttempt>,
}

/// An operation that waits for a round.
pub struct QueuedOperation {
    /// Whether a successful reply [has the size of the row](crate::request::meter::with_row_size).
    pub(crate) wants_row_size: bool,
    pub(crate) operation: Operation,
    pub(crate) caller: Caller,
    pub(crate) n: u8,
    pub(crate) deadline: Instant,
    /// When the operation stops waiting for a lock, once it has met one.
    pub(crate) parked_until: Option<Instant>,
    pub(crate) reply: ReplyTo,
}

/// A key has an entry as long as a task runs its rounds.
#[derive(Default)]
pub(crate) struct OperationQueues(Mutex<FxHashMap<RowKey, VecDeque<QueuedOperation>>>);

impl OperationQueues {
    /// Queues an operation. Returns whether the caller must start a task for the key's rounds.
    ///
    /// # Errors
    /// The operation's responder, if the queue is full.
    pub(crate) fn enqueue(&self, at: RowKey, queued: QueuedOperation) -> Result<bool, ReplyTo> {
        match self.0.lock().entry(at) {
            Entry::Occupied(queue) if queue.get().len() >= QUEUED_MAX => return Err(queued.reply),
            Entry::Occupied(mut queue) => queue.get_mut().push_back(queued),
            Entry::Vacant(vacant) => {
                vacant.insert(VecDeque::from([queued]));
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Takes the operations for a key's next round. If there are none, the key's task must end.
    pub(crate) fn next_batch(&self, at: &RowKey) -> Vec<QueuedOperation> {
        let mut queues = self.0.lock();
        let Some(queue) = queues.get_mut(at).filter(|queue| !queue.is_empty()) else {
            queues.remove(at);
            return Vec::new();
        };
        let count = queue.iter().take(BATCH_MAX).take_while(|queued| queued.n == queue[0].n).count();
        queue.drain(..count).collect()
    }
}
