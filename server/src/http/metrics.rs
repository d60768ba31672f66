//! Metrics of the HTTP listener.

use crate::admission::{Api, ClientMetrics, RequestKind};
use axum::http::{Method, StatusCode};
use metrics::{Counter, Gauge, Histogram, Recorder, Unit, counter, describe_histogram, gauge, histogram};
use rondel_proto::riak::http::Resource;
use std::time::Duration;

const REQUESTS: &str = "rondel_cli_http_request_seconds";

/// The metrics of a listener.
#[derive(Clone)]
pub struct HttpMetrics {
    pub(super) connections: Gauge,
    pub(super) connections_refused: Counter,
    pub(super) connections_broken: Counter,
    pub(super) clients: ClientMetrics,
    /// Latency by [`Operation`], for successful and for failed requests.
    requests: [[Histogram; 2]; 5],
}

/// The operation label of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Get,
    Put,
    Delete,
    List,
    Other,
}

impl Operation {
    pub(super) fn of(resource: Option<&Resource>, method: &Method) -> Self {
        let is_post = method == Method::POST;
        match resource {
            Some(Resource::Object(..)) if method == Method::DELETE => Self::Delete,
            Some(Resource::Object(..) | Resource::DataType(..) | Resource::Counter(..)) => {
                if matches!(*method, Method::GET | Method::HEAD) { Self::Get } else { Self::Put }
            }
            Some(Resource::Keys(_) | Resource::Bucket(_)) if is_post => Self::Put,
            Some(Resource::Keys(_) | Resource::Buckets(_)) => Self::List,
            _ => Self::Other,
        }
    }

    pub(super) fn kind(self) -> RequestKind {
        match self {
            Self::Get => RequestKind::Read,
            Self::Put | Self::Delete => RequestKind::Write,
            Self::List => RequestKind::List,
            Self::Other => RequestKind::Other,
        }
    }
}

impl HttpMetrics {
    /// Registers the metrics with `recorder`.
    pub fn new(recorder: &dyn Recorder) -> Self {
        metrics::with_local_recorder(recorder, || {
            describe_histogram!(
                REQUESTS,
                Unit::Seconds,
                "Time from the header of a request to the beginning of its answer"
            );
            let outcomes = |operation: &'static str| {
                ["ok", "failed"]
                    .map(|outcome| histogram!(REQUESTS, "operation" => operation, "outcome" => outcome))
            };
            Self {
                connections: gauge!(description: "Open HTTP connections of clients", unit: Unit::Count, "rondel_cli_http_connections"),
                connections_refused: counter!(description: "Connections closed at once because there were too many",
                    unit: Unit::Count, "rondel_cli_http_connections_refused_total"),
                connections_broken: counter!(description: "Connections closed because the client broke the protocol or was too slow",
                    unit: Unit::Count, "rondel_cli_http_connections_broken_total"),
                clients: ClientMetrics::new(recorder, Api::Http),
                requests: ["get", "put", "delete", "list", "other"].map(outcomes),
            }
        })
    }

    /// Records one request. A 404 counts as a success.
    pub(super) fn answered(&self, operation: Operation, status: StatusCode, after: Duration) {
        let has_failed = status.as_u16() >= 400 && status != StatusCode::NOT_FOUND;
        self.requests[operation as usize][usize::from(has_failed)].record(after.as_secs_f64());
    }
}
