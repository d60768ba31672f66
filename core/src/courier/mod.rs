//! The courier of outboxes, for S3's heads and DynamoDB's items: the keys that a node has been asked to deliver.
//!
//! Each destination has its own queue and its own task, so the backlog of one holds up no other. The keys carry no duty: an
//! outbox stays in its row, where a scan finds it again.

mod queue;

pub use queue::{DeliveryOutcome, QueueStep};

use crate::env::{Env, TaskHandle};
use parking_lot::Mutex;
use queue::KeyQueue;
use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};
use tokio::sync::Notify;

/// The waiting keys of one destination, and roughly those of all together.
const QUEUE_KEYS_MAX: usize = 1_024;
const QUEUE_KEYS_MIN: usize = 4;
const KEYS_MAX: usize = 65_536;
const DESTINATIONS_MAX: usize = KEYS_MAX / QUEUE_KEYS_MIN;
/// The most errors in a report.
const ERRORS_MAX: usize = 1_000;

/// The keys `K` that wait for each destination `D`, with a note `N` that lasts as long as the destination's queue.
pub struct Inbox<D, K, N = ()> {
    queues: Mutex<BTreeMap<D, DestinationQueue<K, N>>>,
    /// Signals a queue without a task.
    changed: Notify,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl<D, K, N> std::panic::RefUnwindSafe for Inbox<D, K, N> {}

#[derive(Default)]
struct DestinationQueue<K, N> {
    keys: KeyQueue<K>,
    note: N,
    has_task: bool,
    arrived: Arc<Notify>,
}

/// The state of a destination's queue after an [offer](Inbox::offer).
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct QueueLoad {
    /// The keys that are due, and wait for their turn.
    pub waiting: usize,
    /// The queue had no room for all keys, although its destination makes progress.
    pub is_crowded: bool,
}

/// A destination's queue, as its task sees it.
#[derive(Debug)]
pub struct Deliveries<D, K, N> {
    inbox: Arc<Inbox<D, K, N>>,
    destination: D,
    arrived: Arc<Notify>,
    has_run: AtomicBool,
}

/// Stops the tasks when it is dropped, and forgets their keys.
struct Tasks<'a, D, K, N> {
    inbox: &'a Inbox<D, K, N>,
    handles: BTreeMap<D, TaskHandle>,
}

impl<D, K, N> Inbox<D, K, N>
where
    D: Ord + Clone + Send + Sync + 'static,
    K: Ord + Clone + Default + Send + 'static,
    N: Default + Send + 'static,
{
    /// Queues keys, and passes the destination's note to `visit`. `is_hint` says that the keys have just been written.
    pub fn offer(
        &self,
        destination: D,
        keys: impl IntoIterator<Item = K>,
        is_hint: bool,
        visit: impl FnOnce(&mut N),
    ) -> QueueLoad {
        let mut queues = self.queues.lock();
        if queues.len() >= DESTINATIONS_MAX && !queues.contains_key(&destination) {
            return QueueLoad::default();
        }

        let capacity = capacity(queues.len());
        let queue = queues.entry(destination).or_default();
        visit(&mut queue.note);
        let mut has_refused = false;
        for key in keys {
            has_refused |= !queue.keys.offer(key, is_hint, capacity);
        }

        if queue.has_task { &queue.arrived } else { &self.changed }.notify_one();
        QueueLoad { waiting: queue.keys.waiting(), is_crowded: has_refused && !queue.keys.is_in_outage() }
    }

    /// Returns the latest error of each destination that has failing keys.
    pub fn errors(&self) -> Vec<(D, String)> {
        let queues = self.queues.lock();
        let errors =
            queues.iter().filter_map(|(to, queue)| Some((to.clone(), queue.keys.error()?.to_owned())));
        errors.take(ERRORS_MAX).collect()
    }

    /// Runs `deliver` as a task of the worker `name` for each destination that has keys, until this future is dropped. A task
    /// must return once its queue is [empty](QueueStep::Empty), and not before.
    pub async fn run<Fut: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        env: &Env,
        name: &'static str,
        deliver: impl Fn(Arc<Deliveries<D, K, N>>) -> Fut + Clone + Send + Sync + 'static,
    ) {
        let mut tasks = Tasks { inbox: self, handles: BTreeMap::new() };
        loop {
            for deliveries in self.take_new(&mut tasks.handles) {
                let destination = deliveries.destination.clone();
                let task = env.worker(name).spawn(
                    (Arc::new(deliveries), deliver.clone()),
                    |(deliveries, deliver)| {
                        deliveries.begin();
                        deliver(deliveries)
                    },
                );
                tasks.handles.insert(destination, task);
            }
            self.changed.notified().await;
        }
    }

    /// Returns the queues that need a task, and forgets the tasks that have ended.
    fn take_new(self: &Arc<Self>, handles: &mut BTreeMap<D, TaskHandle>) -> Vec<Deliveries<D, K, N>> {
        let mut queues = self.queues.lock();
        handles.retain(|destination, _| queues.contains_key(destination));

        let mut new = Vec::new();
        for (destination, queue) in queues.iter_mut().filter(|(_, queue)| !queue.has_task) {
            queue.has_task = true;
            new.push(Deliveries {
                inbox: self.clone(),
                destination: destination.clone(),
                arrived: queue.arrived.clone(),
                has_run: AtomicBool::new(false),
            });
        }
        new
    }
}

impl<D, K, N> Default for Inbox<D, K, N> {
    fn default() -> Self {
        Self { queues: Mutex::default(), changed: Notify::new() }
    }
}

impl<D, K, N> fmt::Debug for Inbox<D, K, N> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Inbox").finish_non_exhaustive()
    }
}

impl<D: Ord, K: Ord + Clone + Default, N> Deliveries<D, K, N> {
    pub fn destination(&self) -> &D {
        &self.destination
    }

    /// Returns the next step, and removes the queue if it is empty.
    pub fn step(&self, now: Instant) -> QueueStep<K> {
        let mut queues = self.inbox.queues.lock();
        let step = queues.get_mut(&self.destination).map_or(QueueStep::Empty, |queue| queue.keys.step(now));
        if step == QueueStep::Empty {
            queues.remove(&self.destination);
        }
        step
    }

    /// Waits for further keys.
    pub async fn arrived(&self) {
        self.arrived.notified().await;
    }

    /// Ends the delivery of a key that a step has handed out.
    pub fn finish(&self, key: K, outcome: DeliveryOutcome, now: Instant) {
        let mut queues = self.inbox.queues.lock();
        let capacity = capacity(queues.len());
        if let Some(queue) = queues.get_mut(&self.destination) {
            queue.keys.finish(key, outcome, capacity, now);
        }
    }

    pub fn with_note<T>(&self, visit: impl FnOnce(&mut N) -> T) -> Option<T> {
        self.inbox.queues.lock().get_mut(&self.destination).map(|queue| visit(&mut queue.note))
    }

    fn begin(&self) {
        // The deliveries of a run that has panicked never finish. The scan finds their keys again.
        if self.has_run.swap(true, Ordering::Relaxed)
            && let Some(queue) = self.inbox.queues.lock().get_mut(&self.destination)
        {
            queue.keys = KeyQueue::default();
        }
    }
}

impl<D, K, N> Drop for Tasks<'_, D, K, N> {
    fn drop(&mut self) {
        self.handles.values().for_each(TaskHandle::abort);
        self.inbox.queues.lock().clear();
    }
}

fn capacity(destinations: usize) -> usize {
    (KEYS_MAX / destinations.max(1)).clamp(QUEUE_KEYS_MIN, QUEUE_KEYS_MAX)
}
