//! The threads that run stages and other long computations, so that those never delay a lane or the runtime.

use crate::{BoxFuture, Env};
use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use std::{
    fmt,
    panic::AssertUnwindSafe,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};
use tokio::sync::{mpsc, oneshot};

/// A node's threads for long computations. They run at a low priority, and start on first use. Cheap to clone.
#[derive(Clone)]
pub struct JobThreads(Arc<Pool>);

struct Pool {
    env: Env,
    count: usize,
    threads: OnceLock<Vec<mpsc::UnboundedSender<BoxFuture>>>,
    next: AtomicUsize,
}

/// A computation has panicked, or its node has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the computation has panicked, or its node has stopped")]
#[non_exhaustive]
pub struct JobLost;

impl fmt::Debug for JobThreads {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "JobThreads({})", self.0.count)
    }
}

impl JobThreads {
    #[doc(hidden)]
    pub fn new(env: &Env, count: usize) -> Self {
        let (env, count) = (env.clone(), count.max(1));
        Self(Arc::new(Pool { env, count, threads: OnceLock::new(), next: AtomicUsize::new(0) }))
    }

    /// Returns the number of threads.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.count
    }

    /// Starts a computation, and returns the future of its result. Dropping that future cancels the computation.
    ///
    /// Computations share the threads while they wait. The caller must bound their number.
    pub fn run<F>(&self, work: F) -> impl Future<Output = Result<F::Output, JobLost>> + Send + use<F>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let (mut sender, result) = oneshot::channel();
        let task = async move {
            let finished = tokio::select! {
                biased;
                () = sender.closed() => None,
                finished = AssertUnwindSafe(work).catch_unwind() => finished.ok(),
            };
            drop(finished.map(|output| sender.send(output)));
        };
        let pool = &self.0;
        let threads = pool.threads.get_or_init(|| (0..pool.count).map(|at| start(&pool.env, at)).collect());
        // If the thread has ended, the task is dropped, which the result reports.
        drop(threads[pool.next.fetch_add(1, Relaxed) % pool.count].send(Box::pin(task)));
        result.map(|result| result.map_err(|_| JobLost))
    }
}

/// Starts a thread, which ends when the pool is dropped.
fn start(env: &Env, number: usize) -> mpsc::UnboundedSender<BoxFuture> {
    let (sender, mut tasks) = mpsc::unbounded_channel::<BoxFuture>();
    let thread_env = env.clone();
    env.spawn_thread(format!("job-{number}"), async move {
        thread_env.lower_thread_priority();
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                task = tasks.recv() => match task {
                    Some(task) => running.push(task),
                    None => return,
                },
                Some(()) = running.next() => {}
            }
        }
    });
    sender
}
