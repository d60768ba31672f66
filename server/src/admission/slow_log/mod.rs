//! The slow request log: explains slow and failed requests at a bounded rate, and keeps the latest entries.
//!
//! A request is explained in a task of its own, so its client never waits for that (docs/operating/monitoring.md).

mod entry;

pub use entry::{SlowReplica, SlowRequest};

use super::{Api, Outcome, RequestKind};
use axum::http::{HeaderMap, HeaderValue};
use metrics::{Counter, Recorder, counter, describe_counter};
use parking_lot::Mutex;
use rondel_core::{Cluster, node::RequestTrace};
use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

/// The slow request log of a node. Cheap to clone. The default is disabled.
#[derive(Clone, Default)]
pub struct SlowLog(Option<Arc<Shared>>);

struct Shared {
    cluster: Cluster,
    threshold: Duration,
    slow_requests: BTreeMap<Api, Counter>,
    /// By API, and by whether the request has failed, so that a flood of one kind hides no other.
    limits: Mutex<BTreeMap<(Api, bool), RateLimit>>,
    latest: Mutex<VecDeque<SlowRequest>>,
}

/// A request in progress. Dropped unfinished, it counts as cancelled: clients hang up on the slowest requests.
pub struct ObservedRequest<'a> {
    /// What the request asks for. A listener may correct it once it knows the route.
    pub kind: RequestKind,
    log: Option<&'a Arc<Shared>>,
    api: Api,
    began: Instant,
    trace: RequestTrace,
    traceparent: Option<HeaderValue>,
}

impl SlowLog {
    /// Returns a log of the requests that fail or take at least `threshold`. A threshold of zero disables it.
    pub fn new(cluster: &Cluster, threshold: Duration, recorder: &dyn Recorder) -> Self {
        let slow_requests = metrics::with_local_recorder(recorder, || {
            let name = "rondel_client_slow_requests_total";
            describe_counter!(name, "Requests that took at least log.slow_request_ms");
            [Api::Pb, Api::Http, Api::S3, Api::DynamoDb]
                .map(|api| (api, counter!(name, "api" => api.label())))
        });
        let shared = Shared {
            cluster: cluster.clone(),
            threshold,
            slow_requests: slow_requests.into(),
            limits: Mutex::default(),
            latest: Mutex::default(),
        };
        Self((!threshold.is_zero()).then(|| Arc::new(shared)))
    }

    /// Begins to observe a request.
    #[must_use]
    pub fn observe(
        &self,
        api: Api,
        kind: RequestKind,
        began: Instant,
        headers: Option<&HeaderMap>,
    ) -> ObservedRequest<'_> {
        let log = self.0.as_ref();
        let trace = log.map(|_| RequestTrace::recording()).unwrap_or_default();
        let traceparent = headers.and_then(|headers| headers.get("traceparent")).cloned();
        ObservedRequest { kind, log, api, began, trace, traceparent }
    }

    /// Returns the latest entries, newest first.
    #[must_use]
    pub fn latest(&self) -> Vec<SlowRequest> {
        self.0.as_ref().map(|log| log.latest.lock().clone().into()).unwrap_or_default()
    }
}

impl ObservedRequest<'_> {
    /// Runs the request's work, and times its calls to replicas. Pin a large future first, so that it is not copied.
    pub fn run<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        self.trace.scope(work)
    }

    /// Keeps the request out of the log, as befits a long poll.
    pub fn exempt(&mut self) {
        self.log = None;
    }

    /// Ends the request. `error` is a code, and never a message, which may quote a value.
    pub fn finish(mut self, outcome: Outcome, latency: Duration, error: Option<&'static str>) {
        self.end(Some(outcome), latency, error.filter(|_| outcome != Outcome::Ok));
    }

    fn end(&mut self, outcome: Option<Outcome>, latency: Duration, error: Option<&str>) {
        let Some(log) = self.log.take() else { return };
        let has_failed = outcome == Some(Outcome::Failed);
        if latency >= log.threshold {
            log.slow_requests.get(&self.api).inspect(|counter| counter.increment(1));
        } else if !has_failed {
            return;
        }

        let env = log.cluster.env();
        let Some(skipped) = log.limits.lock().entry((self.api, has_failed)).or_default().admit(env.now())
        else {
            return;
        };
        let entry = SlowRequest {
            time_ms: env.wall_ms(),
            node: log.cluster.name().to_owned(),
            api: self.api.label().into(),
            operation: self.kind.label().into(),
            outcome: outcome.map_or("cancelled", Outcome::label).into(),
            error: error.map(Into::into),
            elapsed_ms: entry::millis(latency),
            traceparent: self.traceparent.as_ref().and_then(entry::traceparent),
            skipped,
            ..SlowRequest::default()
        };

        let explanation = log.cluster.operator().explain(&self.trace, latency);
        let log = log.clone();
        env.spawn("slow-request", async move {
            let entry = entry.explained(explanation.await);
            entry.log();

            let mut latest = log.latest.lock();
            latest.truncate(LATEST_MAX - 1);
            latest.push_front(entry);
        });
    }
}

impl Drop for ObservedRequest<'_> {
    fn drop(&mut self) {
        if let Some(log) = self.log {
            self.end(None, log.cluster.env().now().saturating_duration_since(self.began), None);
        }
    }
}

#[derive(Default)]
struct RateLimit {
    /// When the entries so far are paid off.
    paid_at: Option<Instant>,
    skipped: u64,
}

impl RateLimit {
    /// Admits an entry unless there are too many, and returns how many were skipped before it.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        let paid_at = self.paid_at.unwrap_or(now).max(now) + ENTRY_INTERVAL;
        if paid_at > now + BURST * ENTRY_INTERVAL {
            self.skipped += 1;
            return None;
        }

        self.paid_at = Some(paid_at);
        Some(mem::take(&mut self.skipped))
    }
}

/// Each entry costs a message to each replica, just when the cluster is in trouble.
const ENTRY_INTERVAL: Duration = Duration::from_secs(1);
const BURST: u32 = 10;
/// The entries that a node keeps, and sends to a peer in one message.
const LATEST_MAX: usize = 100;
