//! Sampling of the writes that this node coordinates, as input for [`crate::staleness`].
//!
//! A sampled write also requests each replica's in-memory acknowledgement, and the time at which the write became
//! readable there. Whenever the write could be acknowledged to a client, the coordinator asks the owners that may still
//! lack it for their time. That request travels as a read would, so the difference between an owner's two timestamps is
//! by how long such a read would have missed the write.
//!
//! Other writes send nothing extra, and sampling draws no randomness from the environment.

use super::Shared;
use crate::{
    env::Env,
    quorum::Ask,
    reply::{Outcome, ReplyTo},
    staleness::{Arrival, Lag, Sample, Selection, Summary},
    vnode::{CONTROL, load::hot_keys::one_in, service_code, time::stamp::stamp_of},
};
use parking_lot::Mutex;
use rondel_proto::{Message, Msg, Wire, frame::Head, id::NodeId, message};
use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// The mean time between samples under load: ten a second.
const INTERVAL_US: u64 = 100_000;
/// The sampling probability halves for each four samples that are ahead of that rate.
const HALVING_US: u64 = 4 * INTERVAL_US;
const HALVINGS_MAX: u64 = 32;
/// More than [`WINDOW`](crate::staleness::WINDOW) holds at that rate.
const SAMPLES_MAX: usize = 4_096;
/// How much of its key a sample keeps, for selection by prefix.
const PREFIX_BYTES_MAX: usize = 128;
/// How often one write asks one owner for its time. Greater values of W use the last answer.
const CLOCK_READS_MAX: usize = 4;
const CLOCK_TIMEOUT_US: u32 = 2_000_000;

/// Asks an owner for the time on its [`StampClock`](crate::vnode::time::stamp::StampClock).
#[message(id = 73, reply = u64, crate = rondel_proto, released = none)]
pub struct AskClock {}

/// The sampler of a node, and its recent samples.
#[derive(Default)]
pub struct WriteSamples {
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
    pub fn enable(&self, now: Instant, services: Vec<usize>) {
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

    /// Replays the selected samples.
    pub fn summary(&self, selection: &Selection, now: Instant) -> Summary {
        let is_selected = |kept: &&Kept| {
            now.saturating_duration_since(kept.began) <= selection.window()
                && kept.n == selection.n
                && kept.prefix.starts_with(truncated(&selection.prefix))
        };
        // Replay a copy, since a finishing write takes the lock on a lane or a connection's task.
        let samples: Vec<Sample> =
            self.kept.lock().iter().filter(is_selected).map(|kept| kept.sample.clone()).collect();
        Summary::of(selection, &samples)
    }
}

/// A sampled write in progress. It becomes a sample once the coordinator and all its responders have dropped it.
pub struct WriteTrace {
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

/// The request to one replica. Durations count from the write's start.
struct Request {
    node: NodeId,
    /// The slots for which the replica was asked as their owner.
    owned: u16,
    /// When the replica's first acknowledgement arrived.
    in_memory: Option<Duration>,
    /// When the coordinator counted the replica's durable acknowledgement.
    durable: Option<Duration>,
    /// When the write became readable, by the replica's clock.
    readable_us: Option<u64>,
    clock_reads: Vec<ClockRead>,
}

struct ClockRead {
    sent: Duration,
    /// The time by the replica's clock, and the round trip.
    answer: Option<(u64, Duration)>,
}

impl Request {
    fn arrival(&self) -> Option<Arrival> {
        let lag = |read: &ClockRead| {
            let (read_us, round_trip) = read.answer?;
            let missed_by = Duration::from_micros(self.readable_us?.saturating_sub(read_us));
            Some(Lag { sent: read.sent, missed_by, round_trip })
        };
        let lags = self.clock_reads.iter().filter_map(lag).collect();
        Some(Arrival { in_memory: self.in_memory?, durable: self.durable?, lags })
    }
}

impl WriteTrace {
    /// Records a request to a replica, and wraps its responder. The in-memory acknowledgement reaches `reply` only if
    /// that has asked for it, so sampling never changes what a quorum counts.
    pub(crate) fn observe(self: &Arc<Self>, ask: &Ask, mut reply: ReplyTo) -> ReplyTo {
        let request = {
            let mut progress = self.progress.lock();
            progress.is_hinted |= ask.stand_in != 0;
            progress.requests.push(Request {
                node: ask.node,
                owned: ask.owned,
                in_memory: None,
                durable: None,
                readable_us: None,
                clock_reads: Vec::new(),
            });
            progress.requests.len() - 1
        };
        let (trace, accepted) = (self.clone(), reply.take_accepted());
        let in_memory = move || {
            trace.acknowledged(request);
            accepted.into_iter().for_each(|accepted| accepted());
        };
        let trace = self.clone();
        let answered = move |outcome: Outcome| {
            if outcome.is_ok() {
                trace.acknowledged(request);
            }
            reply.send(outcome);
        };
        ReplyTo::new(answered).or_accepted(Some(Box::new(in_memory)))
    }

    /// Records that the update has produced an item.
    pub(crate) fn replicated(&self) {
        self.progress.lock().is_replicated = true;
    }

    /// Records that the coordinator has counted a durable acknowledgement, which meets some W, and asks the owners that
    /// may lack the write for their time. `request` counts the calls of [`WriteTrace::observe`] from zero.
    pub(crate) fn counted(self: &Arc<Self>, shared: &Shared, request: usize, reply: &[u8]) {
        let (now, mut asked) = (self.elapsed(), Vec::new());
        let mut progress = self.progress.lock();
        if let Some(request) = progress.requests.get_mut(request) {
            (request.durable, request.readable_us) = (Some(now), stamp_of(reply));
        }
        for (index, request) in progress.requests.iter_mut().enumerate() {
            let may_lack = request.owned != 0 && request.in_memory.is_none();
            if may_lack && request.node != shared.me && request.clock_reads.len() < CLOCK_READS_MAX {
                asked.push((request.node, index, request.clock_reads.len()));
                request.clock_reads.push(ClockRead { sent: now, answer: None });
            }
        }
        // A request that fails at once calls its responder on this thread.
        drop(progress);
        asked.into_iter().for_each(|(node, request, read)| self.ask_clock(shared, node, request, read));
    }

    /// Uses the control stream, because a client's read does not queue behind replicated writes either.
    fn ask_clock(self: &Arc<Self>, shared: &Shared, node: NodeId, request: usize, read: usize) {
        let trace = self.clone();
        let reply = ReplyTo::new(move |outcome: Outcome| {
            let Some(time) = outcome.ok().and_then(|body| Msg::<u64>::from_bytes(body).ok()) else { return };
            let mut progress = trace.progress.lock();
            let read = &mut progress.requests[request].clock_reads[read];
            read.answer = Some((time.to_owned(), trace.elapsed().saturating_sub(read.sent)));
        });
        let head = Head { deadline_us: CLOCK_TIMEOUT_US, ..Head::of(service_code(CONTROL), AskClock::ID) };
        shared.transport.control(node, head, &[], AskClock {}.encode(), reply);
    }

    /// Records the arrival of a replica's acknowledgement, from memory or from disk.
    fn acknowledged(&self, request: usize) {
        if let Some(request) = self.progress.lock().requests.get_mut(request) {
            request.in_memory.get_or_insert(self.elapsed());
        }
    }

    fn elapsed(&self) -> Duration {
        self.env.now().saturating_duration_since(self.began)
    }
}

impl Drop for WriteTrace {
    fn drop(&mut self) {
        let Progress { is_replicated, is_hinted, requests } = std::mem::take(&mut *self.progress.lock());
        if !is_replicated {
            return;
        }
        let owners = || requests.iter().filter(|request| request.owned != 0);
        let is_asked_once = |slot| owners().filter(|owner| owner.owned >> slot & 1 == 1).count() == 1;
        let arrivals: Option<Vec<Arrival>> = owners().map(Request::arrival).collect();
        let arrivals = arrivals.filter(|_| (0..self.n.min(16)).all(is_asked_once)).unwrap_or_default();
        let sample = Sample { weight: self.weight as f64, arrivals, is_hinted };
        let mut kept = self.kept.lock();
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
