//! The stages and responders that applications have registered on this node, with their types erased.

use super::JobThreads;
use crate::{
    env::BoxFuture,
    local::{Answer, Scope},
    reply::Failure,
};
use bytes::Bytes;
use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The most batches that a node runs for other nodes at once. Further ones are refused as overload.
const BATCHES_MAX: usize = 64;
/// The most coverage queries that a node answers at once. Further ones wait until their deadline.
const QUESTIONS_MAX: usize = 64;

/// An input with its encoded item.
pub struct RawInput {
    pub(crate) key: Bytes,
    pub(crate) data: Bytes,
    pub(crate) item: Option<Bytes>,
}

/// The encoded outputs for the first `inputs` of a batch: one for each, unless they were combined.
#[derive(Default)]
pub struct RawOutputs {
    pub(crate) inputs: usize,
    pub(crate) outputs: Vec<Bytes>,
}

/// Runs a stage, given its encoded parameters, its inputs, and whether to combine the outputs.
pub type StageFn = dyn Fn(Bytes, Vec<RawInput>, bool) -> BoxFuture<Result<RawOutputs, Failure>> + Send + Sync;

/// Answers an encoded question.
pub type ResponderFn = dyn Fn(Bytes, Scope) -> BoxFuture<Result<Answer<Bytes>, Failure>> + Send + Sync;

/// Identifies a stage or a question across nodes and releases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StageId {
    pub(crate) service: u32,
    pub(crate) message: u16,
    /// The schema hash of the parameters and the output.
    pub(crate) shape: u64,
}

pub struct Stages {
    pub threads: JobThreads,
    pub(crate) admitted: Semaphore,
    /// Bounds the rows that are loaded, but whose size no charge covers yet.
    pub(crate) loads: Semaphore,
    registered: RwLock<FxHashMap<StageId, Arc<StageFn>>>,
    pub(crate) questions: Semaphore,
    responders: RwLock<FxHashMap<StageId, Arc<ResponderFn>>>,
}

impl Stages {
    pub fn new(threads: JobThreads) -> Self {
        Self {
            loads: Semaphore::new(2 * threads.count() + 2),
            threads,
            admitted: Semaphore::new(BATCHES_MAX),
            registered: RwLock::default(),
            questions: Semaphore::new(QUESTIONS_MAX),
            responders: RwLock::default(),
        }
    }

    pub(crate) fn register(&self, id: StageId, run: Arc<StageFn>) {
        self.registered.write().insert(id, run);
    }

    pub(crate) fn get(&self, id: StageId) -> Option<Arc<StageFn>> {
        self.registered.read().get(&id).cloned()
    }

    pub(crate) fn register_responder(&self, id: StageId, respond: Arc<ResponderFn>) {
        self.responders.write().insert(id, respond);
    }

    pub(crate) fn responder(&self, id: StageId) -> Option<Arc<ResponderFn>> {
        self.responders.read().get(&id).cloned()
    }
}
