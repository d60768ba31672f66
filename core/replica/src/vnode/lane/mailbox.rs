//! A lane's mailbox, and its admission control, which keeps a hot key from starving other keys.
//!
//! A key is hot while its jobs fill over a quarter of the mailbox. Once the mailbox is half full, client requests for a hot
//! key are refused. Replication is refused only by a full mailbox, and other owners can fill it with a hot key's writes. So
//! the jobs of hot keys do not count against the room of other keys, and a mailbox can reach twice its capacity. Other keys
//! still wait behind those jobs, and four or more flooded keys fill the mailbox like any other overload.

use super::job::{Job, Op};
use crate::{
    caspaxos::Action,
    env::Env,
    metrics::LaneMetrics,
    reply::{Failure, FailureCode},
    store::RowKey,
    vnode::{RegisterOp, load::waits::Waits},
};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};
use tokio::sync::mpsc::{self, error::TrySendError};

/// The capacity of a mailbox. Further jobs are refused as `Overloaded`.
const JOBS_MAX: usize = 8_192;
/// The bound on a mailbox that also holds jobs of hot keys.
const WITH_HOT_JOBS_MAX: usize = 2 * JOBS_MAX;
/// A key with more queued jobs is hot.
const KEY_JOBS_MAX: usize = JOBS_MAX / 4;
/// From this length on, client requests for hot keys are refused.
const CONTAIN_FROM: usize = JOBS_MAX / 2;
/// From this length on, jobs are counted by key. A lane that keeps up pays nothing for containment.
const COUNT_FROM: usize = JOBS_MAX / 16;

/// A job, and when it was posted.
pub(crate) type Posted = (Job, Instant);

/// The sending side of a lane's mailbox.
pub struct Mailbox {
    env: Env,
    pub waits: Arc<Waits>,
    jobs: mpsc::Sender<Posted>,
    backlog: Mutex<Backlog>,
    /// Whether `backlog` may have entries.
    is_counting: AtomicBool,
    metrics: LaneMetrics,
}

/// The keys of the newest jobs in a mailbox.
#[derive(Default)]
struct Backlog {
    /// Oldest first.
    keys: VecDeque<RowKey>,
    counts: FxHashMap<RowKey, usize>,
    /// The sum of the counts of all hot keys.
    hot_jobs: usize,
}

enum Rejection {
    Full,
    HotKey,
    Closed,
}

impl Mailbox {
    /// Returns a mailbox, and the side from which its lane takes jobs.
    pub(crate) fn new(env: &Env, metrics: LaneMetrics) -> (Self, mpsc::Receiver<Posted>) {
        let (jobs, receiver) = mpsc::channel(WITH_HOT_JOBS_MAX);
        let mailbox = Self {
            env: env.clone(),
            waits: Waits::new(env),
            jobs,
            backlog: Mutex::default(),
            is_counting: AtomicBool::new(false),
            metrics,
        };
        (mailbox, receiver)
    }

    /// Queues a job, or fails it at once.
    pub(crate) fn post(&self, job: Job) {
        let rejected = match self.queued() < COUNT_FROM && !self.is_counting.load(Relaxed) {
            true => self.send(job),
            false => self.send_counted(job),
        };
        // The lock is released by now: a responder may submit another job.
        let Some((rejection, job)) = rejected else { return };
        let (counter, code) = match rejection {
            Rejection::Full => (&self.metrics.refused_jobs, FailureCode::Overloaded),
            Rejection::HotKey => (&self.metrics.hot_key_refusals, FailureCode::Overloaded),
            Rejection::Closed => (&self.metrics.refused_jobs, FailureCode::NotServing),
        };
        counter.increment(1);
        job.fail(Failure::new(code));
    }

    /// Returns the number of jobs that wait.
    pub(crate) fn queued(&self) -> usize {
        self.jobs.max_capacity() - self.jobs.capacity()
    }

    /// Completes once the lane has stopped.
    pub(crate) async fn closed(&self) {
        self.jobs.closed().await;
    }

    fn send(&self, job: Job) -> Option<(Rejection, Job)> {
        match self.jobs.try_send((job, self.env.now())).err()? {
            TrySendError::Full((job, _)) => Some((Rejection::Full, job)),
            TrySendError::Closed((job, _)) => Some((Rejection::Closed, job)),
        }
    }

    fn send_counted(&self, job: Job) -> Option<(Rejection, Job)> {
        let mut backlog = self.backlog.lock();
        let queued = self.queued();
        self.is_counting.store(queued >= COUNT_FROM, Relaxed);
        if queued < COUNT_FROM {
            *backlog = Backlog::default();
            return self.send(job);
        }
        // The lane takes jobs in order, so the mailbox holds the newest ones.
        backlog.keep_newest(queued);
        let is_hot = backlog.counts.get(&job.at).is_some_and(|count| *count > KEY_JOBS_MAX);
        if is_hot && queued >= CONTAIN_FROM && is_client_request(&job.op) {
            return Some((Rejection::HotKey, job));
        }
        let exempt = if is_hot { 0 } else { backlog.hot_jobs };
        if queued - exempt >= JOBS_MAX {
            return Some((Rejection::Full, job));
        }
        let key = job.at.clone();
        let rejected = self.send(job);
        if rejected.is_none() {
            backlog.push(key);
        }
        rejected
    }
}

impl Backlog {
    fn push(&mut self, key: RowKey) {
        let count = self.counts.entry(key.clone()).or_default();
        *count += 1;
        self.hot_jobs += if_hot(*count) - if_hot(*count - 1);
        self.keys.push_back(key);
    }

    fn keep_newest(&mut self, jobs: usize) {
        let taken = self.keys.len().saturating_sub(jobs);
        for key in self.keys.drain(..taken) {
            let Some(count) = self.counts.get_mut(&key) else { continue };
            self.hot_jobs -= if_hot(*count) - if_hot(*count - 1);
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&key);
            }
        }
    }
}

/// Returns a key's number of jobs if that makes it hot, and otherwise 0.
fn if_hot(jobs: usize) -> usize {
    if jobs > KEY_JOBS_MAX { jobs } else { 0 }
}

/// Whether a job begins a client's request on this replica, so that refusing it leaves nothing half done.
fn is_client_request(op: &Op) -> bool {
    match op {
        // A retry asks for the outcome of an update that may have run.
        Op::Coordinate { run, .. } => !run.retry,
        Op::Message { .. } => true,
        // Transfers between replicas do not set this option.
        Op::Fetch(wanted) => wanted.heedful,
        Op::Register { op, .. } => {
            matches!(**op, RegisterOp::Vote(Action::Read { .. }) | RegisterOp::ReadOutline)
        }
        _ => false,
    }
}
