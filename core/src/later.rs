//! Deferred replies: work that a handler starts, and that goes on after the handler has returned.
//!
//! The work can't reach its vnode, and changes state only by sending commands. So a handoff never waits for it.

use crate::{
    Cluster,
    env::{BoxFuture, Callback, Env},
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    vnode::Refusal,
};
use bytes::Bytes;
use futures_util::{FutureExt as _, future::pending};
use rondel_proto::Wire;
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::{Duration, Instant},
};

/// The most unfinished futures of one handler on a node. Its further requests are refused.
const RUNNING_MAX: usize = 16_384;
/// How long deferred work may go on after its node has begun to stop.
const STOP_GRACE: Duration = Duration::from_secs(1);

type Work<T> = Box<dyn FnOnce(Cluster) -> BoxFuture<Result<T, Refusal>> + Send>;

/// A reply that follows after its handler has returned. Meanwhile the vnode serves other commands.
///
/// ```
/// use rondel_core::prelude::*;
/// use std::time::Duration;
///
/// struct Echo;
///
/// #[vnode("echo")]
/// impl Echo {
///     #[ask(1)]
///     fn slowly(&self, text: String) -> Later<String> {
///         Later::new(async move |node| {
///             node.env().sleep(Duration::from_secs(1)).await;
///             Ok(text)
///         })
///     }
/// }
/// ```
#[doc(alias = "noreply", alias = "async worker")]
#[must_use = "it runs only if a handler returns it, or passes it to its context"]
pub struct Later<T>(Work<T>);

impl<T: Wire + Send> Later<T> {
    /// Creates a reply from a future, which gets this node's handle and may send commands with it.
    ///
    /// The future runs on the node's callback threads. It is dropped at the request's deadline, or when the node stops.
    pub fn new<F>(work: impl FnOnce(Cluster) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<T, Refusal>> + Send + 'static,
    {
        Self(Box::new(move |node| Box::pin(async move { work(node).await })))
    }

    pub(crate) fn erased(self) -> Deferred {
        let encoded = |reply: Result<T, Refusal>| reply.map(|reply| reply.encode());
        Deferred(Mutex::new(Box::new(move |node| Box::pin(self.0(node).map(encoded)))))
    }
}

impl<T> fmt::Debug for Later<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Later")
    }
}

/// A [`Later`] whose reply is encoded. The mutex only keeps a handler's context `Sync`.
pub(crate) struct Deferred(Mutex<Work<Bytes>>);

impl fmt::Debug for Deferred {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Deferred")
    }
}

/// The handler that has started some work: its service's index and its message, or `None` for events.
pub(crate) type HandlerId = (usize, Option<u16>);

/// Runs and counts a node's deferred work.
#[derive(Default)]
pub(crate) struct DeferredWork {
    node: OnceLock<Box<dyn Fn() -> Option<Cluster> + Send + Sync>>,
    running: Mutex<BTreeMap<HandlerId, usize>>,
}

/// Counts one future until it is dropped.
struct Running(Arc<DeferredWork>, HandlerId);

impl DeferredWork {
    /// Sets the source of the node's handle. The lanes exist before the node does, and must not keep it alive.
    pub(crate) fn open(&self, node: impl Fn() -> Option<Cluster> + Send + Sync + 'static) {
        _ = self.node.set(Box::new(node));
    }

    /// Whether a handler must not run, because too much of its earlier work is unfinished.
    pub(crate) fn is_full(&self, handler: HandlerId) -> bool {
        self.running().get(&handler).is_some_and(|count| *count >= RUNNING_MAX)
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
        *self.running().entry(handler).or_default() += 1;
        let running = Running(self.clone(), handler);

        env.spawn("later", async move {
            reply.send(run(node, &callback, work, deadline).await);
            drop(running);
        });
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<HandlerId, usize>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running().entry(self.1).and_modify(|count| *count -= 1);
    }
}

async fn run(node: Cluster, callback: &Callback, work: Deferred, deadline: Instant) -> Outcome {
    let work = work.0.into_inner().unwrap_or_else(PoisonError::into_inner);
    let work = callback.run(None, work(node.clone()));
    let stopped = async {
        node.unless_stopping(pending::<()>()).await;
        node.env().sleep(STOP_GRACE).await;
    };

    tokio::select! { biased;
        ended = node.env().timeout_at(deadline, work) => match ended {
            Ok(Ok(reply)) => Ok(reply?),
            Ok(Err(panic)) => Err(Failure::because(FailureCode::Panicked, panic)),
            Err(_) => Err(Failure::new(FailureCode::Expired)),
        },
        () = stopped => Err(Failure::because(FailureCode::Dropped, "the node stops")),
    }
}
