//! The state of a node's register coordinators.

mod ballots;
mod queues;
mod repairs;

pub use queues::{Caller, Operation, QueuedOperation};

use crate::{
    caspaxos::DroppedReceipts,
    request::register::{IntentResolver, LargePrepares, LockQueues, WholeAccepts},
};
use ballots::Ballots;
use parking_lot::Mutex;
use queues::OperationQueues;
use repairs::RegisterRepairs;
use rondel_proto::id::NodeId;
use rustc_hash::FxHashMap;
use std::time::Instant;

pub struct RegisterState {
    pub(crate) ballots: Ballots,
    pub(crate) queues: OperationQueues,
    pub(crate) locks: LockQueues,
    pub(crate) large_prepares: LargePrepares,
    pub(crate) whole_accepts: WholeAccepts,
    pub(crate) dropped_receipts: Mutex<DroppedReceipts>,
    pub intents: Box<dyn IntentResolver>,
    /// Held while this node runs a task that may have ended earlier processes.
    pub suspect_turn: tokio::sync::Mutex<()>,
    /// The coordinators that are late with a reply, and until when new operations avoid them.
    late: Mutex<FxHashMap<NodeId, Instant>>,
    pub repairs: RegisterRepairs,
}

impl RegisterState {
    /// Makes the next write of each key begin with phase 1, because others may have written while this node was away.
    ///
    /// This node alone would accept the next step of its old ballot. After many writes of others, the key's history is too
    /// short to show that this step was never chosen, and the write's outcome would be unknown.
    pub fn forget_ballots(&self) {
        self.ballots.forget();
    }

    pub fn new(proposer: u64, intents: Box<dyn IntentResolver>) -> Self {
        Self {
            ballots: Ballots::new(proposer),
            queues: OperationQueues::default(),
            locks: LockQueues::default(),
            large_prepares: LargePrepares::default(),
            whole_accepts: WholeAccepts::default(),
            dropped_receipts: Mutex::new(DroppedReceipts::new(proposer)),
            intents,
            suspect_turn: tokio::sync::Mutex::default(),
            late: Mutex::default(),
            repairs: RegisterRepairs::default(),
        }
    }

    pub(crate) fn is_late(&self, node: NodeId, now: Instant) -> bool {
        self.late.lock().get(&node).is_some_and(|until| now < *until)
    }

    /// Avoids a coordinator until the given time, or with `None` no longer.
    pub(crate) fn set_late(&self, node: NodeId, until: Option<Instant>) {
        match until {
            Some(until) => self.late.lock().insert(node, until),
            None => self.late.lock().remove(&node),
        };
    }
}
