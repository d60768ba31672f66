//! Request rate, errors and latency as clients see them, with the same labels for every API.
//!
//! Each listener records a request once, when it answers. So a request that fails before it reaches core counts, and the
//! several core requests behind one S3 request do not. A listener registers all its series when it opens: recording looks
//! up no label, and Prometheus sees a counter at 0 before its first failure.

use super::Outcome;
use metrics::{Counter, Histogram, Recorder, Unit, counter, describe_counter, describe_histogram, histogram};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The interface through which a request has arrived. The label `api`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Api {
    /// Protocol Buffers.
    Pb,
    /// Riak's HTTP API.
    Http,
    /// The S3 API.
    S3,
    /// The data routes of the admin listener.
    Admin,
    /// The DynamoDB API.
    DynamoDb,
}

impl Api {
    /// All APIs of this release.
    pub const ALL: &[Self] = &[Self::Pb, Self::Http, Self::S3, Self::Admin, Self::DynamoDb];

    /// Returns the value of the label.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Pb => "pb",
            Self::Http => "http",
            Self::S3 => "s3",
            Self::Admin => "admin",
            Self::DynamoDb => "dynamodb",
        }
    }
}

/// What a request asks for. The label `operation`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RequestKind {
    /// A read of one key.
    Read,
    /// A write or a delete.
    Write,
    /// A listing or a secondary index query.
    List,
    /// A full-text search.
    Search,
    /// A MapReduce job.
    MapReduce,
    /// A ping, a login, or a request for settings or for a change feed.
    Other,
    /// A transaction, whatever its items.
    Transaction,
}

impl RequestKind {
    /// All kinds of this release, in the order of their declaration.
    pub const ALL: &[Self] =
        &[Self::Read, Self::Write, Self::List, Self::Search, Self::MapReduce, Self::Other, Self::Transaction];

    /// Returns the value of the label.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::List => "list",
            Self::Search => "search",
            Self::MapReduce => "mapreduce",
            Self::Other => "other",
            Self::Transaction => "transaction",
        }
    }
}

/// The client metrics of one API. Cheap to clone.
#[derive(Clone)]
pub struct ClientMetrics {
    /// Indexed by [`RequestKind`].
    kinds: Arc<[KindMetrics]>,
}

struct KindMetrics {
    /// Indexed by [`Outcome`].
    requests: [Counter; Outcome::ALL.len()],
    latency: Histogram,
}

impl ClientMetrics {
    /// Registers the series of an API with `recorder`.
    pub fn new(recorder: &dyn Recorder, api: Api) -> Self {
        metrics::with_local_recorder(recorder, || {
            describe_counter!(
                CLIENT_REQUESTS,
                Unit::Count,
                "Requests of clients, by API, operation and outcome"
            );
            describe_histogram!(CLIENT_SECONDS, Unit::Seconds, "Latency of the requests that were served");

            let register = |kind: &RequestKind| KindMetrics {
                requests: Outcome::ALL.map(|outcome| {
                    let labels =
                        [("api", api.label()), ("operation", kind.label()), ("outcome", outcome.label())];
                    counter!(CLIENT_REQUESTS, &labels)
                }),
                latency: histogram!(CLIENT_SECONDS, "api" => api.label(), "operation" => kind.label()),
            };
            Self { kinds: RequestKind::ALL.iter().map(register).collect() }
        })
    }

    /// Records one request. The latency of a refusal or a failure is left out, since it would distort the percentiles.
    pub fn record(&self, kind: RequestKind, outcome: Outcome, latency: Duration) {
        let metrics = &self.kinds[kind as usize];
        metrics.requests[outcome as usize].increment(1);
        if matches!(outcome, Outcome::Ok | Outcome::ClientError) {
            metrics.latency.record(latency);
        }
    }

    /// Records a long poll. Its duration is mostly the wait that its client has asked for, and so is no latency.
    pub(crate) fn record_poll(&self, outcome: Outcome) {
        self.kinds[RequestKind::Other as usize].requests[outcome as usize].increment(1);
    }

    /// Records a request when its streamed response has ended. `latency` is the time until the response began.
    pub fn record_at_end(&self, stream: &StreamOutcome, kind: RequestKind, latency: Duration) {
        stream.0.request.get_or_init(|| (self.clone(), kind, latency));
    }
}

/// The outcome of a response that can fail after its status was sent. The stream holds a clone, and the request is recorded
/// when the last clone is dropped.
#[derive(Clone, Default)]
pub struct StreamOutcome(Arc<StreamState>);

#[derive(Default)]
struct StreamState {
    request: OnceLock<(ClientMetrics, RequestKind, Duration)>,
    failure: OnceLock<Outcome>,
}

impl StreamOutcome {
    /// Notes that the stream has ended with an error.
    pub fn fail(&self, outcome: Outcome) {
        self.0.failure.get_or_init(|| outcome);
    }
}

impl Drop for StreamState {
    fn drop(&mut self) {
        if let Some((metrics, kind, latency)) = self.request.get() {
            metrics.record(*kind, self.failure.get().copied().unwrap_or(Outcome::Ok), *latency);
        }
    }
}

pub(crate) const CLIENT_REQUESTS: &str = "rondel_client_requests_total";
pub(crate) const CLIENT_SECONDS: &str = "rondel_client_request_seconds";
