//! Request tracing: which nodes a client's request has called, and when each has answered.
//!
//! The trace is task-local, so the layers between a listener and core need not pass it on. It only observes: it sends
//! nothing, wakes nothing and draws no randomness.

use super::Shared;
use crate::{
    env::Env,
    reply::{FailureCode, Outcome, ReplyTo},
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::id::{NodeId, Position};
use smallvec::SmallVec;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

tokio::task_local! {
    static CURRENT: RequestTrace;
}

/// The timings of one request, for `Operator::explain`. The default records nothing.
#[derive(Debug, Clone, Default)]
pub struct RequestTrace(Option<Arc<Mutex<Timeline>>>);

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for RequestTrace {}
impl std::panic::UnwindSafe for RequestTrace {}

#[derive(Debug, Clone, Default)]
pub struct Timeline {
    /// The time in the listener's queues.
    pub queued: Duration,
    pub calls: SmallVec<Call, 3>,
    in_flight: usize,
    /// Since when a call has been in flight without a break.
    calling_since: Option<Instant>,
    /// The sum of the earlier such periods.
    called_for: Duration,
}

/// The row that a call concerns.
#[derive(Debug, Clone)]
pub struct CallTarget {
    pub service: usize,
    pub position: Position,
    pub key: Bytes,
    pub is_write: bool,
}

/// A request to one replica or coordinator.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct Call {
    pub node: NodeId,
    pub target: CallTarget,
    pub sent: Instant,
    pub took: Option<Duration>,
    pub failure: Option<FailureCode>,
}

/// A traced call that has no answer yet.
pub(crate) struct PendingCall {
    timeline: Arc<Mutex<Timeline>>,
    /// `None` if all places were taken by other pending calls.
    index: Option<usize>,
}

impl RequestTrace {
    /// Returns a trace that records.
    #[must_use]
    pub fn recording() -> Self {
        Self(Some(Arc::default()))
    }

    /// Runs `work`, and records its calls. Tasks that it spawns are not traced.
    pub fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), work)
    }

    /// Counts `wait` as time that the current request spends in a queue. Of several waits, the longest counts, because
    /// the items of a batch wait at the same time.
    pub async fn queued<T>(env: &Env, wait: impl Future<Output = T>) -> T {
        let began = env.now();
        let output = wait.await;

        if let Some(timeline) = current() {
            let mut timeline = timeline.lock();
            timeline.queued = timeline.queued.max(env.now().saturating_duration_since(began));
        }
        output
    }

    #[doc(hidden)]
    pub fn timeline(&self) -> Timeline {
        self.0.as_ref().map(|timeline| timeline.lock().clone()).unwrap_or_default()
    }
}

impl Timeline {
    /// Returns for how long any call has been in flight.
    pub fn calling(&self, now: Instant) -> Duration {
        self.called_for + now.saturating_duration_since(self.calling_since.unwrap_or(now))
    }

    fn add(&mut self, call: Call) -> Option<usize> {
        self.in_flight += 1;
        self.calling_since.get_or_insert(call.sent);
        if self.calls.len() < CALLS_MAX {
            self.calls.push(call);
            return Some(self.calls.len() - 1);
        }

        let answered = self.calls.iter_mut().enumerate().filter(|(_, call)| call.took.is_some());
        let (index, fastest) = answered.min_by_key(|(_, call)| call.took)?;
        *fastest = call;
        Some(index)
    }
}

impl PendingCall {
    /// Records a call if the current task is traced. Only then does it ask for the target and the time.
    pub(crate) fn begin(node: NodeId, describe: impl FnOnce() -> (CallTarget, Instant)) -> Option<Self> {
        let timeline = current()?;
        let (target, sent) = describe();
        let index = timeline.lock().add(Call { node, target, sent, took: None, failure: None });
        Some(Self { timeline, index })
    }

    pub(crate) fn end(self, now: Instant, outcome: &Outcome) {
        let mut timeline = self.timeline.lock();
        timeline.in_flight -= 1;
        if timeline.in_flight == 0 {
            timeline.called_for = timeline.calling(now);
            timeline.calling_since = None;
        }

        if let Some(index) = self.index {
            let call = &mut timeline.calls[index];
            call.took = Some(now.saturating_duration_since(call.sent));
            call.failure = outcome.as_ref().err().map(|failure| failure.code);
        }
    }
}

impl CallTarget {
    pub(super) fn of(service: usize, message: &super::Outgoing) -> Self {
        let is_write = message.head.message != super::core_message::FETCH;
        Self { service, position: message.head.position, key: message.key.clone(), is_write }
    }

    pub(crate) fn write(service: usize, at: &crate::store::RowKey) -> Self {
        Self { service, position: at.position, key: at.key.clone(), is_write: true }
    }
}

impl Shared {
    /// Traces a call to this node, and returns the responder to use for it.
    pub(crate) fn trace_local(&self, target: impl FnOnce() -> CallTarget, mut reply: ReplyTo) -> ReplyTo {
        let Some(call) = PendingCall::begin(self.me, || (target(), self.env.now())) else { return reply };
        let env = self.env.clone();
        let accepted = reply.take_accepted();

        let traced = ReplyTo::new(move |outcome| {
            call.end(env.now(), &outcome);
            reply.send(outcome);
        });
        traced.or_accepted(accepted)
    }
}

fn current() -> Option<Arc<Mutex<Timeline>>> {
    CURRENT.try_with(|trace| trace.0.clone()).ok().flatten()
}

/// A request with more calls, such as a batch or an upload, keeps the slowest.
const CALLS_MAX: usize = 16;
