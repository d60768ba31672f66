//! Deferred replies: work that a handler starts, and that goes on after the handler has returned.
//!
//! The work can't reach its vnode, and changes state only by sending commands. So a handoff never waits for it.

use crate::{
    Cluster,
    env::{BoxFuture, Callback},
    reply::{Failure, FailureCode, Outcome},
    vnode::{DeferredReply, Refusal, deferred::Deferred},
};
use bytes::Bytes;
use futures_util::{FutureExt as _, future::pending};
use rondel_proto::Wire;
use std::{
    fmt,
    time::{Duration, Instant},
};

/// How long deferred work may go on after its node has begun to stop.
const STOP_GRACE: Duration = Duration::from_secs(1);

type Work<T> = Box<dyn FnOnce(Cluster) -> BoxFuture<Result<T, Refusal>> + Send>;

/// A reply that follows after its handler has returned. Meanwhile the vnode serves other commands.
///
/// It does not survive its node, and a handler may have 16,384 unfinished ones there. For a long poll, keep the sender
/// of a channel in the vnode, and await the receiver here. A move drops the sender, so the caller polls again.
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
}

impl<T: Wire + Send> DeferredReply<T> for Later<T> {
    fn into_deferred(self) -> Deferred {
        let encoded = |reply: Result<T, Refusal>| reply.map(|reply| reply.encode());
        deferred(Box::new(move |node| Box::pin(self.0(node).map(encoded))))
    }
}

impl<T> fmt::Debug for Later<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Later")
    }
}

fn deferred(work: Work<Bytes>) -> Deferred {
    Deferred::new(|node, callback, deadline| {
        let node = node.downcast().expect("a node opens its vnodes with its `Cluster`");
        Box::pin(run(*node, callback, work, deadline))
    })
}

async fn run(node: Cluster, callback: Callback, work: Work<Bytes>, deadline: Instant) -> Outcome {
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
