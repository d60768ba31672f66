//! Runs and bounds the work that handlers defer.

use crate::{
    env::{BoxFuture, Callback, Env},
    reply::{Outcome, ReplyTo},
};
use parking_lot::Mutex;
use std::{
    any::Any,
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
    time::Instant,
};

/// The most unfinished futures of one handler on a node. Its further requests are refused.
const RUNNING_MAX: usize = 16_384;

/// The node's `Cluster`, whose type only the layer above knows.
pub(crate) type NodeHandle = Box<dyn Any + Send>;

type Work = Box<dyn FnOnce(NodeHandle, Callback, Instant) -> BoxFuture<Outcome> + Send>;

/// A reply of type `T` that follows after its handler has returned. `Later` is the only implementation.
pub trait DeferredReply<T> {
    #[doc(hidden)]
    fn into_deferred(self) -> Deferred;
}

/// Work whose reply is encoded. The mutex only keeps a handler's context `Sync`.
pub struct Deferred(Mutex<Work>);

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for Deferred {}

impl Deferred {
    /// `work` must run the application's code behind the callback, and end at the deadline.
    #[doc(hidden)]
    pub fn new(
        work: impl FnOnce(NodeHandle, Callback, Instant) -> BoxFuture<Outcome> + Send + 'static,
    ) -> Self {
        Self(Mutex::new(Box::new(work)))
    }
}

impl fmt::Debug for Deferred {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Deferred")
    }
}

/// The handler that has started some work: its service's index and its message, or `None` for events.
pub(crate) type HandlerId = (usize, Option<u16>);

/// Runs and counts a node's deferred work.
#[derive(Default)]
pub struct DeferredWork {
    node: OnceLock<Box<dyn Fn() -> Option<NodeHandle> + Send + Sync>>,
    running: Mutex<BTreeMap<HandlerId, usize>>,
}

/// Counts one future until it is dropped.
struct Running(Arc<DeferredWork>, HandlerId);

impl DeferredWork {
    /// Sets the source of the node's handle. The lanes exist before the node does, and must not keep it alive.
    pub(crate) fn open(&self, node: impl Fn() -> Option<NodeHandle> + Send + Sync + 'static) {
        _ = self.node.set(Box::new(node));
    }

    /// Whether a handler must not run, because too much of its earlier work is unfinished.
    pub(crate) fn is_full(&self, handler: HandlerId) -> bool {
        self.running.lock().get(&handler).is_some_and(|count| *count >= RUNNING_MAX)
    }

    /// Runs `work` until `deadline`, and sends its result to `reply`.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        env: &Env,
        (handler, callback): (HandlerId, Callback),
        work: Deferred,
        deadline: Instant,
        reply: ReplyTo,
    ) {
        // A dropped responder tells the caller that the outcome is unknown.
        let Some(node) = self.node.get().and_then(|node| node()) else { return };
        *self.running.lock().entry(handler).or_default() += 1;
        let running = Running(self.clone(), handler);

        let work = work.0.into_inner();
        env.spawn("later", async move {
            reply.send(work(node, callback, deadline).await);
            drop(running);
        });
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.lock().entry(self.1).and_modify(|count| *count -= 1);
    }
}
