//! The queue in which a coordinator collects the few responses to one request.
//!
//! A channel would allocate and initialize a block of 32 slots for each request.

use super::{Outcome, Recipient, ReplyTo, ResponseCollector};
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use std::{
    future::poll_fn,
    sync::Arc,
    task::{Poll, Waker},
};

/// A queue with many senders and one receiver, which all hold clones of it. The number of requests bounds its length.
pub struct Inbox<T>(Arc<SharedQueue<T>>);

/// An item of an [`Inbox`].
pub trait InboxItem: Send + 'static {
    /// Returns the item for the response to the request with this index.
    fn response(index: usize, outcome: Outcome) -> Self;
}

/// For a coordinator that also queues acknowledgements without an outcome.
impl InboxItem for (usize, Option<Outcome>) {
    fn response(index: usize, outcome: Outcome) -> Self {
        (index, Some(outcome))
    }
}

struct SharedQueue<T>(Mutex<Queue<T>>);

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl<T> std::panic::RefUnwindSafe for SharedQueue<T> {}

struct Queue<T> {
    items: SmallVec<T, 4>,
    receiver: Option<Waker>,
}

impl<T> Default for Inbox<T> {
    fn default() -> Self {
        Self(Arc::new(SharedQueue(Mutex::new(Queue { items: SmallVec::new(), receiver: None }))))
    }
}

impl<T> Clone for Inbox<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Inbox<T> {
    /// Queues an item, and wakes the receiver.
    pub fn push(&self, item: T) {
        self.0.push(item);
    }

    /// Returns the responder for the request with this index, without an allocation.
    pub fn reply_to(&self, index: usize) -> ReplyTo
    where
        T: InboxItem,
    {
        ReplyTo { recipient: Some(Recipient::Collector(self.0.clone(), index)), accepted: None }
    }

    /// Removes the oldest item, if there is one.
    pub fn pop(&self) -> Option<T> {
        self.0.lock().pop()
    }

    /// Waits for the oldest item, and removes it. Cancelling loses no item.
    pub fn next(&self) -> impl Future<Output = T> {
        self.wait_for(Queue::pop)
    }

    /// Waits until `check` returns a value for the queued items.
    pub fn until<R>(&self, check: impl Fn(&[T]) -> Option<R>) -> impl Future<Output = R> {
        self.wait_for(move |queue| check(&queue.items))
    }

    fn wait_for<R>(&self, check: impl Fn(&mut Queue<T>) -> Option<R>) -> impl Future<Output = R> {
        poll_fn(move |context| {
            let mut queue = self.0.lock();
            let found = check(&mut queue);
            queue.receiver = found.is_none().then(|| context.waker().clone());
            found.map_or(Poll::Pending, Poll::Ready)
        })
    }
}

impl<T> SharedQueue<T> {
    fn push(&self, item: T) {
        let mut queue = self.lock();
        queue.items.push(item);
        let receiver = queue.receiver.take();
        drop(queue);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue<T>> {
        self.0.lock()
    }
}

impl<T: InboxItem> ResponseCollector for SharedQueue<T> {
    fn collect(&self, index: usize, outcome: Outcome) {
        self.push(T::response(index, outcome));
    }
}

impl<T> Queue<T> {
    fn pop(&mut self) -> Option<T> {
        (!self.items.is_empty()).then(|| self.items.remove(0))
    }
}
