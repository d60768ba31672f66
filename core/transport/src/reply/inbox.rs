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
    /// A successful response wakes the receiver only if the queue then has this many items.
    wake_at_items: usize,
}

impl<T> Default for Inbox<T> {
    fn default() -> Self {
        Self(Arc::new(SharedQueue(Mutex::new(Queue {
            items: SmallVec::new(),
            receiver: None,
            wake_at_items: 1,
        }))))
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
        self.0.push(item, true);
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
        self.next_of(1)
    }

    /// As [`Inbox::next`], for a receiver that can't act on fewer than `count` successful responses. Only the last of them
    /// wakes it. Any other item does so at once.
    pub fn next_of(&self, count: usize) -> impl Future<Output = T> {
        self.wait_for(count, Queue::pop)
    }

    /// Waits until `check` returns a value for the queued items.
    pub fn until<R>(&self, check: impl Fn(&[T]) -> Option<R>) -> impl Future<Output = R> {
        self.wait_for(1, move |queue| check(&queue.items))
    }

    fn wait_for<R>(
        &self,
        wake_at_items: usize,
        check: impl Fn(&mut Queue<T>) -> Option<R>,
    ) -> impl Future<Output = R> {
        poll_fn(move |context| {
            let mut queue = self.0.lock();
            let found = check(&mut queue);
            queue.receiver = found.is_none().then(|| context.waker().clone());
            queue.wake_at_items = wake_at_items;
            found.map_or(Poll::Pending, Poll::Ready)
        })
    }
}

impl<T> SharedQueue<T> {
    fn push(&self, item: T, is_urgent: bool) {
        let mut queue = self.lock();
        queue.items.push(item);
        if !is_urgent && queue.items.len() < queue.wake_at_items {
            return;
        }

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
        let is_urgent = outcome.is_err();
        self.push(T::response(index, outcome), is_urgent);
    }
}

impl<T> Queue<T> {
    fn pop(&mut self) -> Option<T> {
        (!self.items.is_empty()).then(|| self.items.remove(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::FailureCode;
    use bytes::Bytes;
    use std::{
        pin::pin,
        sync::atomic::{AtomicBool, Ordering::Relaxed},
        task::{Context, Wake},
    };

    type Answers = Inbox<(usize, Option<Outcome>)>;

    #[derive(Default)]
    struct WakeFlag(AtomicBool);

    impl Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }

    /// Returns whether `respond` wakes a receiver that waits for two responses. It gets the first in any case.
    fn wakes(respond: impl FnOnce(&Answers)) -> bool {
        let inbox = Answers::default();
        let flag = Arc::new(WakeFlag::default());
        let waker = Waker::from(flag.clone());
        let mut context = Context::from_waker(&waker);
        let mut next = pin!(inbox.next_of(2));
        assert!(next.as_mut().poll(&mut context).is_pending());

        respond(&inbox);
        assert!(matches!(next.poll(&mut context), Poll::Ready((0, _))));
        flag.0.load(Relaxed)
    }

    #[test]
    fn only_a_success_waits_for_further_responses() {
        let succeed = |inbox: &Answers, index| inbox.reply_to(index).send(Ok(Bytes::new()));
        assert!(!wakes(|inbox| succeed(inbox, 0)));
        assert!(wakes(|inbox| (0..2).for_each(|index| succeed(inbox, index))));
        assert!(wakes(|inbox| inbox.reply_to(0).fail(FailureCode::Overloaded)));
        assert!(wakes(|inbox| inbox.push((0, None))));
    }
}
