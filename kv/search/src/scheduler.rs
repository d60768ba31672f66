//! Fair scheduling of the computations of searches and MapReduce jobs.
//!
//! Each computation has a low-priority thread. Only a few run at once: at their [checkpoints](checkpoint) they pass
//! time slices round-robin between clients, and stop if their future was dropped.
//!
//! A two-level feedback queue bounds the threads and their memory. A computation starts with a permit for short work,
//! and after 20 ms exchanges it for one for long work. If there is none, it is unwound, and restarts once there is. So
//! long computations don't keep short ones waiting, even those of the same client.
//!
//! The simulator's clock stands still during a computation, so there no time slice ends and no thread blocks.

mod shares;
#[cfg(test)]
mod tests;
mod threads;

pub use rondel_fulltext::preemption::{checkpoint, sampled_checkpoint};
pub use shares::{Permit, Shares};

use rondel_core::env::{Env, WorkLost, give_way};
use rondel_fulltext::preemption::interruptible;
use serde::{Deserialize, Serialize};
use std::{
    ops::ControlFlow,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};
use threads::{ThreadPool, block_on};
use tokio::sync::oneshot;

/// A hash of a client's name, which is the same on all nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientId(pub u32);

impl ClientId {
    /// Returns the id of the client with this name.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let [a, b, c, d, ..] = *blake3::hash(name.as_bytes()).as_bytes();
        Self(u32::from_le_bytes([a, b, c, d]))
    }
}

/// Runs a node's computations. Cheap to clone.
#[derive(Clone)]
pub struct Scheduler(Arc<Resources>);

struct Resources {
    env: Env,
    threads: ThreadPool,
    cores: Shares<ClientId>,
    short: Shares<ClientId>,
    long: Shares<ClientId>,
}

impl Scheduler {
    /// Returns a scheduler that keeps about `cores` CPU cores busy, at least one.
    #[must_use]
    pub fn new(env: &Env, cores: usize) -> Self {
        let cores = cores.max(1);
        let level = || Shares::new(FULL_SHARES * (cores + 1), cores + 1);
        Self(Arc::new(Resources {
            env: env.clone(),
            threads: ThreadPool::default(),
            cores: Shares::new(cores, cores),
            short: level(),
            long: level(),
        }))
    }

    /// Returns the result of `work`, which may be interrupted and called a second time. Dropping the future stops it.
    ///
    /// # Errors
    /// If the work has panicked, or the node has stopped.
    pub async fn run<T: Send + 'static>(
        &self,
        client: ClientId,
        work: impl Fn() -> T + Send + Sync + 'static,
    ) -> Result<T, WorkLost> {
        let work = Arc::new(work);
        for level in [Level::Short { can_restart: true }, Level::Long] {
            let work = work.clone();
            if let Some(output) = self.attempt(client, level, move || work()).await? {
                return Ok(output);
            }
        }
        Err(WorkLost)
    }

    /// Like [`Scheduler::run`], for work that can't restart. It may delay the same client's short computations.
    ///
    /// # Errors
    /// If the work has panicked, or the node has stopped.
    pub async fn run_once<T: Send + 'static>(
        &self,
        client: ClientId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WorkLost> {
        self.attempt(client, Level::Short { can_restart: false }, work).await?.ok_or(WorkLost)
    }

    /// Returns `None` if the work must restart as long work.
    async fn attempt<T: Send + 'static>(
        &self,
        client: ClientId,
        level: Level,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<Option<T>, WorkLost> {
        let resources = self.0.clone();
        let (sender, output) = oneshot::channel();
        let alive = Arc::new(());
        let caller = Arc::downgrade(&alive);

        // The wait has its own task. A stream that a slow client stops polling would otherwise be granted permits, and
        // never use or return them.
        self.0.env.spawn("compute-queue", async move {
            let mut sender = sender;
            let queue = if level == Level::Long { &resources.long } else { &resources.short };
            let permit = tokio::select! {
                biased;
                () = sender.closed() => return,
                permit = queue.acquire(client) => permit,
            };

            let started = Computation::start(resources.clone(), client, caller, level, permit);
            let task = async move {
                let mut computation = started.await;
                drop(sender.send(interruptible(move || computation.checkpoint(), work)));
            };
            resources.threads.spawn(&resources.env, Box::pin(task));
        });
        output.await.map_err(|_| WorkLost)
    }
}

impl Resources {
    async fn wait_for_core(&self, client: ClientId) -> Option<Permit> {
        self.env.timeout(CORE_WAIT_MAX, self.cores.acquire(client)).await.ok()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Short { can_restart: bool },
    Long,
}

/// The scheduling state of a computation that has a thread.
struct Computation {
    resources: Arc<Resources>,
    client: ClientId,
    /// Dangles once the caller has dropped its future.
    caller: Weak<()>,
    level: Level,
    _level_permit: Permit,
    core: Option<Permit>,
    used: Duration,
    resumed_at: Instant,
    slice_end: Instant,
    yield_at: Instant,
}

impl Computation {
    async fn start(
        resources: Arc<Resources>,
        client: ClientId,
        caller: Weak<()>,
        level: Level,
        permit: Permit,
    ) -> Self {
        let core = resources.wait_for_core(client).await;
        let now = resources.env.now();
        Self {
            resources,
            client,
            caller,
            level,
            _level_permit: permit,
            core,
            used: Duration::ZERO,
            resumed_at: now,
            slice_end: now + TIME_SLICE,
            yield_at: now,
        }
    }

    fn checkpoint(&mut self) -> ControlFlow<()> {
        let now = self.resources.env.now();
        if now < self.resumed_at + YIELD_EVERY {
            return ControlFlow::Continue(());
        }
        if self.caller.strong_count() == 0 {
            return ControlFlow::Break(());
        }

        // A longer interval usually means that the kernel ran other threads, which must not make this work count as long.
        self.used += (now - self.resumed_at).min(TIME_SLICE);
        if let Level::Short { can_restart } = self.level
            && self.used >= SHORT_MAX
        {
            match self.resources.long.try_acquire(self.client) {
                Some(permit) => {
                    self.level = Level::Long;
                    self._level_permit = permit;
                }
                None if can_restart => return ControlFlow::Break(()),
                None => {}
            }
        }

        if now >= self.slice_end {
            drop(self.core.take());
            self.core = block_on(self.resources.wait_for_core(self.client));
            self.slice_end = self.resources.env.now() + TIME_SLICE;
        }
        self.yield_if_due();
        self.resumed_at = self.resources.env.now();
        ControlFlow::Continue(())
    }

    /// Yields the CPU to requests. On a busy machine that costs milliseconds, so cheap work is spared, and other work then
    /// runs for an eighth of the time that it has lost.
    fn yield_if_due(&mut self) {
        let before = self.resources.env.now();
        if self.used > TIME_SLICE && before >= self.yield_at {
            give_way();
            let after = self.resources.env.now();
            self.yield_at = after + (after - before) / 8;
        }
    }
}

/// How many clients can have their full share of each level at once.
const FULL_SHARES: usize = 3;
/// The running time after which a computation is long. A restart loses this much work.
const SHORT_MAX: Duration = Duration::from_millis(20);
const TIME_SLICE: Duration = Duration::from_millis(2);
/// A low priority alone would let a thread finish the kernel's time slice while a request waits.
const YIELD_EVERY: Duration = Duration::from_micros(100);
/// After this wait a computation runs a time slice anyway, since the cores may be held by calls without checkpoints.
const CORE_WAIT_MAX: Duration = Duration::from_millis(50);
