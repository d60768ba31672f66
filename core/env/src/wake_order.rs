//! A reproducible wake order for the waiters of a `tokio::sync::watch` channel.
//!
//! The channel wakes its waiters in a random order that no seed controls. The simulator does not depend on the order in which
//! tasks are woken, but a `FuturesUnordered` polls its futures in that order. So a wait that can run several times within one
//! task goes through [`wake_in_order`].

use parking_lot::Mutex;
use std::{
    cell::RefCell,
    collections::BTreeMap,
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Context, Wake, Waker},
};

thread_local! {
    /// The queue of the simulation that runs on this thread.
    static CURRENT: RefCell<Option<WakeQueue>> = const { RefCell::new(None) };
}

/// Awaits `wait`. In a simulation, waits that end together are woken in the order of their last polls.
pub async fn wake_in_order<F: Future>(wait: F) -> F::Output {
    let mut wait = pin!(wait);
    poll_fn(|context| match CURRENT.with_borrow(|queue| Some(queue.as_ref()?.defer(context.waker()))) {
        Some(waker) => wait.as_mut().poll(&mut Context::from_waker(&waker)),
        None => wait.as_mut().poll(context),
    })
    .await
}

/// Holds back the wakes of [`wake_in_order`] until the simulator flushes them.
#[derive(Clone, Default)]
pub struct WakeQueue(Arc<Mutex<QueuedWakes>>);

/// Restores the thread's previous [`WakeQueue`] when it is dropped.
pub struct WakeQueueGuard(Option<WakeQueue>);

impl WakeQueue {
    /// Makes this the queue of the current thread.
    #[must_use]
    pub fn enter(&self) -> WakeQueueGuard {
        WakeQueueGuard(CURRENT.replace(Some(self.clone())))
    }

    /// Performs the queued wakes.
    pub fn flush(&self) {
        // A nested wait queues its wake during this loop, so no waker may run under the lock.
        while let Some(waker) = self.pop() {
            waker.wake();
        }
    }

    fn pop(&self) -> Option<Waker> {
        self.0.lock().wakers.pop_first().map(|(_, waker)| waker)
    }

    fn defer(&self, waker: &Waker) -> Waker {
        let mut queued = self.0.lock();
        queued.polls += 1;
        Arc::new(DeferredWaker { queue: self.clone(), poll: queued.polls, waker: waker.clone() }).into()
    }
}

impl Drop for WakeQueueGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

#[derive(Default)]
struct QueuedWakes {
    polls: u64,
    /// By the number of the poll that registered them.
    wakers: BTreeMap<u64, Waker>,
}

struct DeferredWaker {
    queue: WakeQueue,
    poll: u64,
    waker: Waker,
}

impl Wake for DeferredWaker {
    fn wake(self: Arc<Self>) {
        self.queue.0.lock().wakers.insert(self.poll, self.waker.clone());
    }
}
