//! The queue in which a coordinator collects the few responses to one request.
//!
//! A channel would allocate and initialize a block of 32 slots for each request.

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Poll, Waker},
};

/// A queue with many senders and one receiver, which all hold clones of it. The number of requests bounds its length.
pub(crate) struct Inbox<T>(Arc<Mutex<Queue<T>>>);

struct Queue<T> {
    items: VecDeque<T>,
    receiver: Option<Waker>,
}

impl<T> Default for Inbox<T> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Queue { items: VecDeque::new(), receiver: None })))
    }
}

impl<T> Clone for Inbox<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Inbox<T> {
    pub(crate) fn push(&self, item: T) {
        let mut queue = self.lock();
        queue.items.push_back(item);
        let receiver = queue.receiver.take();
        drop(queue);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
    }

    /// Removes the oldest item, if there is one.
    pub(crate) fn pop(&self) -> Option<T> {
        self.lock().items.pop_front()
    }

    /// Waits for the oldest item, and removes it. Cancelling loses no item.
    pub(crate) fn next(&self) -> impl Future<Output = T> {
        self.until(VecDeque::pop_front)
    }

    /// Waits until `check` returns a value for the queued items.
    pub(crate) fn until<R>(&self, check: impl Fn(&mut VecDeque<T>) -> Option<R>) -> impl Future<Output = R> {
        poll_fn(move |context| {
            let mut queue = self.lock();
            let found = check(&mut queue.items);
            queue.receiver = found.is_none().then(|| context.waker().clone());
            found.map_or(Poll::Pending, Poll::Ready)
        })
    }

    fn lock(&self) -> MutexGuard<'_, Queue<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
