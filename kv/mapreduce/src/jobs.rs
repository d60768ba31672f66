//! The jobs that a node coordinates: their admission, their progress, and stopping them.

use crate::{Job, JobError, Requester, json::shown, metrics::Metrics};
use parking_lot::Mutex;
use rondel_core::env::Env;
use rondel_search::scheduler::ClientId;
use std::{
    fmt,
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::sync::watch;

const RUNNING_MAX: usize = 16;
/// A job may run for a day, so one client must leave places for others.
const RUNNING_PER_CLIENT_MAX: usize = 12;
/// The most jobs that wait on a node. One client may have half of them.
const WAITING_MAX: usize = 64;

/// Identifies a job in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobId(pub u64);

impl JobId {
    /// The low half of an id names the client, so that the owners charge a map phase to that client's share.
    fn new(env: &Env, client: ClientId) -> Self {
        Self(env.random_u64() << 32 | u64::from(client.0))
    }

    /// Returns the job's client. A job of an earlier release has a random id, and so counts as a client of its own.
    pub(crate) fn client(self) -> ClientId {
        ClientId((self.0 & 0xFFFF_FFFF) as u32)
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}", self.0)
    }
}

impl FromStr for JobId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// A snapshot of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobStatus {
    /// The job's id.
    pub id: JobId,
    /// The user that started it; `None` for a guest.
    pub user: Option<String>,
    /// The bucket of its first input.
    pub bucket: String,
    /// Whether it waits for other jobs to end.
    pub is_waiting: bool,
    /// The number of phases that have ended.
    pub phases_done: u32,
    /// The number of its phases.
    pub phases: u32,
    /// The number of input keys that it has read.
    pub keys: u64,
    /// The time since it arrived.
    pub elapsed: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) keys: AtomicU64,
    pub(crate) phase: AtomicU32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    Running,
    Stopped,
}

struct Entry {
    id: JobId,
    user: Option<String>,
    client: String,
    bucket: String,
    phases: u32,
    arrived: Instant,
    progress: Arc<Progress>,
    state: watch::Sender<State>,
}

impl Entry {
    fn is_waiting(&self) -> bool {
        *self.state.borrow() == State::Waiting
    }
}

/// The jobs of a node, in the order of their arrival. Cheap to clone.
#[derive(Clone)]
pub struct Jobs {
    env: Env,
    metrics: Metrics,
    entries: Arc<Mutex<Vec<Entry>>>,
}

impl fmt::Debug for Jobs {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(self.list()).finish()
    }
}

impl Jobs {
    pub(crate) fn new(env: &Env, metrics: Metrics) -> Self {
        Self { env: env.clone(), metrics, entries: Arc::default() }
    }

    /// Returns the jobs that run or wait.
    #[must_use]
    pub fn list(&self) -> Vec<JobStatus> {
        let status = |entry: &Entry| JobStatus {
            id: entry.id,
            user: entry.user.clone(),
            bucket: entry.bucket.clone(),
            is_waiting: entry.is_waiting(),
            phases_done: entry.progress.phase.load(Relaxed).min(entry.phases),
            phases: entry.phases,
            keys: entry.progress.keys.load(Relaxed),
            elapsed: self.env.now().saturating_duration_since(entry.arrived),
        };
        self.entries.lock().iter().map(status).collect()
    }

    pub(crate) fn status(&self, id: JobId) -> Option<JobStatus> {
        self.list().into_iter().find(|status| status.id == id)
    }

    /// Stops a job, whose client gets [`JobError::Stopped`]. Returns whether this node has it.
    pub fn stop(&self, id: JobId) -> bool {
        self.entries
            .lock()
            .iter()
            .find(|entry| entry.id == id)
            .map(|entry| entry.state.send_replace(State::Stopped))
            .is_some()
    }

    /// Queues a job.
    pub(crate) fn enter(&self, job: &Job, requester: &dyn Requester) -> Result<Ticket, JobError> {
        let (client, mut entries) = (requester.client(), self.entries.lock());
        let waiting = || entries.iter().filter(|entry| entry.is_waiting());
        if waiting().count() >= WAITING_MAX
            || waiting().filter(|it| it.client == client).count() >= WAITING_MAX / 2
        {
            self.metrics.jobs_refused.increment(1);
            return Err(JobError::Busy);
        }

        let id = JobId::new(&self.env, ClientId::of(&client));
        let progress = Arc::<Progress>::default();
        let (state, watched) = watch::channel(State::Waiting);
        entries.push(Entry {
            id,
            user: requester.user().map(str::to_owned),
            client,
            bucket: shown(job.bucket().kind(), job.bucket().name()),
            phases: u32::try_from(job.phases.len()).unwrap_or(u32::MAX),
            arrived: self.env.now(),
            progress: progress.clone(),
            state,
        });
        self.admit(&entries);
        Ok(Ticket { jobs: self.clone(), id, progress, state: watched, is_counted: false })
    }

    /// Fills the free places, each with the oldest job of the clients that have the fewest running.
    fn admit(&self, entries: &[Entry]) {
        let running = || entries.iter().filter(|entry| !entry.is_waiting());
        let running_of = |entry: &&Entry| running().filter(|other| other.client == entry.client).count();
        while running().count() < RUNNING_MAX
            && let Some(next) = entries.iter().filter(|entry| entry.is_waiting()).min_by_key(running_of)
            && running_of(&next) < RUNNING_PER_CLIENT_MAX
        {
            next.state.send_replace(State::Running);
        }
        self.metrics.jobs_running.set(running().count() as f64);
        self.metrics.jobs_waiting.set((entries.len() - running().count()) as f64);
    }
}

/// A job's place in the list, which it leaves when this is dropped.
pub(crate) struct Ticket {
    jobs: Jobs,
    pub(crate) id: JobId,
    pub(crate) progress: Arc<Progress>,
    state: watch::Receiver<State>,
    is_counted: bool,
}

impl Ticket {
    /// Returns futures that complete when the job may run, and when it is stopped.
    pub(crate) fn signals(&self) -> (impl Future<Output = ()> + use<>, impl Future<Output = ()> + use<>) {
        let until = |wanted: State| {
            let mut state = self.state.clone();
            // The sender lives as long as the ticket.
            async move { drop(state.wait_for(|state| *state == wanted).await) }
        };
        (until(State::Running), until(State::Stopped))
    }

    pub(crate) fn finish(&mut self, outcome: &Result<(), JobError>) {
        let metrics = &self.jobs.metrics;
        match outcome {
            Ok(()) => &metrics.jobs_ok,
            Err(JobError::Timeout(_)) => &metrics.jobs_timed_out,
            Err(JobError::Stopped) => &metrics.jobs_cancelled,
            Err(_) => &metrics.jobs_failed,
        }
        .increment(1);
        self.is_counted = true;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.is_counted {
            self.jobs.metrics.jobs_cancelled.increment(1);
        }
        let mut entries = self.jobs.entries.lock();
        entries.retain(|entry| entry.id != self.id);
        self.jobs.admit(&entries);
    }
}
