//! Sampling of the writes that this node coordinates, as input for [`crate::staleness`].
//!
//! A sampled write also requests each replica's in-memory acknowledgement, and records when both acknowledgements
//! arrive. Other writes send nothing extra, and sampling draws no randomness from the environment.

use crate::{
    env::Env,
    quorum::Ask,
    reply::{Outcome, ReplyTo},
    staleness::{Arrival, Sample, Selection, Summary, WINDOW},
    vnode::hot_keys::one_in,
};
use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// The mean time between samples under load: ten a second.
const INTERVAL_US: u64 = 100_000;
/// The sampling probability halves for each four samples that are ahead of that rate.
const HALVING_US: u64 = 4 * INTERVAL_US;
const HALVINGS_MAX: u64 = 32;
/// More than [`WINDOW`] holds at that rate.
const SAMPLES_MAX: usize = 4_096;
/// How much of its key a sample keeps, for selection by prefix.
const PREFIX_BYTES_MAX: usize = 128;

/// The sampler of a node, and its recent samples.
#[derive(Default)]
pub(crate) struct WriteSamples {
    enabled: OnceLock<Enabled>,
    writes: AtomicU64,
    /// When the samples so far are paid off at their rate, in microseconds since sampling began.
    paid_at_us: AtomicU64,
    kept: Arc<Mutex<VecDeque<Kept>>>,
}

struct Enabled {
    since: Instant,
    /// The sampled services, by the index of their current schema version.
    services: Vec<usize>,
}

struct Kept {
    began: Instant,
    n: u8,
    prefix: Vec<u8>,
    sample: Sample,
}

impl WriteSamples {
    /// Starts sampling. Later calls have no effect.
    pub(crate) fn enable(&self, now: Instant, services: Vec<usize>) {
        let _ = self.enabled.set(Enabled { since: now, services });
    }

    /// Decides whether to sample a write, and returns its trace if so.
    ///
    /// Taking the first write of each interval would favour writes that find the replicas idle. So every write has a
    /// chance that is fixed before it arrives, and a sample weighs the inverse of that chance.
    pub(crate) fn begin(&self, env: &Env, service: usize, n: u8, key: &[u8]) -> Option<Arc<WriteTrace>> {
        let enabled = self.enabled.get().filter(|enabled| enabled.services.contains(&service))?;
        let began = env.now();
        let now_us = u64::try_from(began.saturating_duration_since(enabled.since).as_micros()).ok()?;
        let paid_at_us = self.paid_at_us.load(Relaxed);
        let weight = 1 << (paid_at_us.saturating_sub(now_us) / HALVING_US).min(HALVINGS_MAX);
        if !one_in(weight, self.writes.fetch_add(1, Relaxed)) {
            return None;
        }
        self.paid_at_us.fetch_max(now_us, Relaxed);
        self.paid_at_us.fetch_add(INTERVAL_US, Relaxed);
        Some(Arc::new(WriteTrace {
            env: env.clone(),
            began,
            n,
            prefix: truncated(key).to_vec(),
            weight,
            progress: Mutex::default(),
            kept: self.kept.clone(),
        }))
    }

    /// Replays the selected samples of the last [`WINDOW`].
    pub(crate) fn summary(&self, selection: &Selection, now: Instant) -> Summary {
        let is_selected = |kept: &&Kept| {
            now.saturating_duration_since(kept.began) <= WINDOW
                && kept.n == selection.n
                && kept.prefix.starts_with(truncated(&selection.prefix))
        };
        // Replay a copy, since a finishing write takes the lock on a lane or a connection's task.
        let samples: Vec<Sample> =
            lock(&self.kept).iter().filter(is_selected).map(|kept| kept.sample.clone()).collect();
        Summary::of(selection, &samples)
    }
}

/// A sampled write in progress. It becomes a sample once the coordinator and all its responders have dropped it.
pub(crate) struct WriteTrace {
    env: Env,
    began: Instant,
    n: u8,
    prefix: Vec<u8>,
    weight: u64,
    progress: Mutex<Progress>,
    kept: Arc<Mutex<VecDeque<Kept>>>,
}

#[derive(Default)]
struct Progress {
    /// Whether the update has produced an item. A refused one has not.
    is_replicated: bool,
    is_hinted: bool,
    requests: Vec<Request>,
}

struct Request {
    /// The slots for which the replica was asked as their owner.
    owned: u16,
    visible: Option<Duration>,
    durable: Option<Duration>,
}

impl WriteTrace {
    /// Records a request to a replica, and wraps its responder. The in-memory acknowledgement reaches `reply` only if
    /// that has asked for it, so sampling never changes what a quorum counts.
    pub(crate) fn observe(self: &Arc<Self>, ask: &Ask, mut reply: ReplyTo) -> ReplyTo {
        let request = {
            let mut progress = lock(&self.progress);
            progress.is_hinted |= ask.stand_in != 0;
            progress.requests.push(Request { owned: ask.owned, visible: None, durable: None });
            progress.requests.len() - 1
        };
        let (trace, accepted) = (self.clone(), reply.take_accepted());
        let in_memory = move || {
            trace.acknowledged(request, false);
            accepted.into_iter().for_each(|accepted| accepted());
        };
        let trace = self.clone();
        let answered = move |outcome: Outcome| {
            if outcome.is_ok() {
                trace.acknowledged(request, true);
            }
            reply.send(outcome);
        };
        ReplyTo::new(answered).or_accepted(Some(Box::new(in_memory)))
    }

    /// Records that the update has produced an item.
    pub(crate) fn replicated(&self) {
        lock(&self.progress).is_replicated = true;
    }

    /// Records a replica's acknowledgement, from memory or from disk.
    fn acknowledged(&self, request: usize, is_durable: bool) {
        let after = self.env.now().saturating_duration_since(self.began);
        if let Some(request) = lock(&self.progress).requests.get_mut(request) {
            request.visible.get_or_insert(after);
            request.durable = request.durable.or(is_durable.then_some(after));
        }
    }
}

impl Drop for WriteTrace {
    fn drop(&mut self) {
        let Progress { is_replicated, is_hinted, requests } = std::mem::take(&mut *lock(&self.progress));
        if !is_replicated {
            return;
        }
        let owners = || requests.iter().filter(|request| request.owned != 0);
        let is_asked_once = |slot| owners().filter(|owner| owner.owned >> slot & 1 == 1).count() == 1;
        let arrival = |owner: &Request| Some(Arrival { visible: owner.visible?, durable: owner.durable? });
        let arrivals: Option<Vec<Arrival>> = owners().map(arrival).collect();
        let arrivals = arrivals.filter(|_| (0..self.n.min(16)).all(is_asked_once)).unwrap_or_default();
        let sample = Sample { weight: self.weight as f64, arrivals, is_hinted };
        let mut kept = lock(&self.kept);
        if kept.len() == SAMPLES_MAX {
            kept.pop_front();
        }
        kept.push_back(Kept {
            began: self.began,
            n: self.n,
            prefix: std::mem::take(&mut self.prefix),
            sample,
        });
    }
}

fn truncated(key: &[u8]) -> &[u8] {
    &key[..key.len().min(PREFIX_BYTES_MAX)]
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
