//! The updates, Paxos rounds and transactions that this node is coordinating, which a graceful stop lets finish.

use futures_util::FutureExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

#[derive(Default)]
pub struct Coordination {
    /// Has a receiver for each piece of work.
    running: watch::Sender<()>,
    is_finishing: AtomicBool,
}

impl Coordination {
    /// Wraps `work`, which counts as running from now until it ends or is dropped.
    pub fn track<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let running = self.running.subscribe();
        work.inspect(move |_| drop(running))
    }

    /// Whether to refuse the operations that other nodes forward.
    pub fn is_finishing(&self) -> bool {
        self.is_finishing.load(Ordering::Relaxed)
    }

    /// Refuses further forwarded operations, and waits until no work is running.
    pub async fn finish(&self) {
        self.is_finishing.store(true, Ordering::Relaxed);
        self.running.closed().await;
    }
}
