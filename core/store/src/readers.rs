//! A bounded reader pool for all blocking disk reads.
//!
//! Readers are started on demand, up to the limit, and exit when the queue is empty.

use super::{StoreError, view::View};
use parking_lot::Mutex;
use rondel_env::Env;
use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};
use tokio::sync::{Notify, oneshot};

/// Maximum jobs that a reader takes at once. Batching saves wakeups; the limit bounds queueing delay.
const JOBS_PER_TURN: usize = 8;

/// A disk counts as stalled only while this many readers are blocked. Fewer may just be running long scans.
const STALLED_READERS_MIN: usize = 4;

type Job = Box<dyn FnOnce(&View) + Send>;

/// The reader pool of one store.
pub(super) struct Readers {
    env: Env,
    view: Arc<View>,
    readers_max: usize,
    queue: Mutex<Queue>,
    /// Notified when the last reader ends.
    idle: Notify,
    /// Notified when a reader finishes a turn.
    progress: Notify,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    readers: usize,
    closed: bool,
    /// The number of the next turn.
    next_turn: u64,
    running_turns: BTreeSet<u64>,
}

impl Readers {
    pub(super) fn new(env: Env, view: Arc<View>, readers_max: usize) -> Arc<Self> {
        let readers_max = readers_max.max(1);
        Arc::new(Self {
            env,
            view,
            readers_max,
            queue: Mutex::default(),
            idle: Notify::new(),
            progress: Notify::new(),
        })
    }

    /// Runs `read` on one of the readers, in the order of the calls.
    pub(super) async fn run<T: Send + 'static>(
        self: Arc<Self>,
        read: impl FnOnce(&View) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (sender, receiver) = oneshot::channel();
        let job: Job = Box::new(move |view| {
            if !sender.is_closed() {
                let _ = sender.send(read(view));
            }
        });
        self.submit(job)?;
        receiver.await.unwrap_or(Err(StoreError::Stopped))
    }

    fn submit(self: &Arc<Self>, job: Job) -> Result<(), StoreError> {
        let mut queue = self.queue.lock();
        if queue.closed {
            return Err(StoreError::Closed);
        }
        queue.jobs.push_back(job);
        if queue.readers < self.readers_max {
            queue.readers += 1;
            drop(queue);
            self.env.spawn("store-reader", Arc::clone(self).serve());
        }
        Ok(())
    }

    async fn serve(self: Arc<Self>) {
        while let Some((turn, jobs)) = self.turn() {
            let view = Arc::clone(&self.view);
            // If the work is lost, its jobs are dropped and their callers get an error.
            let _ = self.env.block(move || jobs.into_iter().for_each(|job| job(&view))).await;

            self.queue.lock().running_turns.remove(&turn);
            self.progress.notify_waiters();
        }
    }

    /// Takes the next jobs, with the number of their turn. If there are none, deregisters the reader and returns `None`.
    fn turn(&self) -> Option<(u64, Vec<Job>)> {
        let mut queue = self.queue.lock();
        if queue.jobs.is_empty() {
            queue.readers -= 1;
            if queue.readers == 0 {
                self.idle.notify_waiters();
            }
            return None;
        }
        // Spread jobs across readers, so that none waits behind seven others while another reader is available.
        let take = queue.jobs.len().div_ceil(self.readers_max).min(JOBS_PER_TURN);

        let turn = queue.next_turn;
        queue.next_turn += 1;
        queue.running_turns.insert(turn);
        Some((turn, queue.jobs.drain(..take).collect()))
    }

    /// Waits until one of the oldest running turns finishes. Newer turns prove nothing, because caches may serve them.
    pub(super) async fn progress(self: Arc<Self>) {
        let count = STALLED_READERS_MIN.min(self.readers_max);
        let oldest: BTreeSet<u64> = self.queue.lock().running_turns.iter().copied().take(count).collect();
        if oldest.len() < count {
            return;
        }

        loop {
            let finished = self.progress.notified();
            if !oldest.is_subset(&self.queue.lock().running_turns) {
                return;
            }
            finished.await;
        }
    }

    /// Refuses new jobs, and waits for the accepted ones.
    pub(super) async fn close(&self) {
        self.queue.lock().closed = true;
        loop {
            let idle = self.idle.notified();
            if self.queue.lock().readers == 0 {
                return;
            }
            idle.await;
        }
    }
}
