//! Metrics of the S3 listener.

use http::StatusCode;
use metrics::{
    Counter, Gauge, Histogram, Recorder, Unit, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use rondel_server::admission::{Api, ClientMetrics, RequestKind};
use std::time::Duration;

/// The values of the label `operation`. The first stands for all others, and for requests that were not admitted.
const OPERATIONS: [&str; 16] = [
    "Other",
    "GetObject",
    "PutObject",
    "HeadObject",
    "PostObject",
    "CopyObject",
    "DeleteObject",
    "DeleteObjects",
    "ListObjects",
    "ListObjectVersions",
    "CreateMultipartUpload",
    "UploadPart",
    "UploadPartCopy",
    "CompleteMultipartUpload",
    "AbortMultipartUpload",
    "ReplicateObject",
];
const STATUSES: [&str; 4] = ["2xx", "3xx", "4xx", "5xx"];

const REQUESTS: &str = "rondel_s3_requests_total";
const DURATION: &str = "rondel_s3_request_duration_seconds";
const RECEIVED: &str = "rondel_s3_received_bytes_total";
const SENT: &str = "rondel_s3_sent_bytes_total";
const CONNECTIONS: &str = "rondel_s3_connections";
const REFUSED: &str = "rondel_s3_connections_refused_total";

/// Returns the index of an operation's label.
pub(super) fn operation_index(name: &str) -> usize {
    let name = name.strip_suffix("V2").unwrap_or(name);
    OPERATIONS.iter().position(|known| *known == name).unwrap_or(0)
}

/// Returns the kind of a request for the client metrics. `route` is the name of its operation, if it has a valid one.
pub(super) fn request_kind(route: Option<&str>, is_read: bool) -> RequestKind {
    match route {
        Some(name) if name.starts_with("List") => RequestKind::List,
        _ if is_read => RequestKind::Read,
        _ => RequestKind::Write,
    }
}

pub(super) struct Metrics {
    pub(super) clients: ClientMetrics,
    pub(super) connections: Gauge,
    pub(super) refused: Counter,
    operations: [OperationMetrics; OPERATIONS.len()],
}

pub(super) struct OperationMetrics {
    requests: [Counter; STATUSES.len()],
    duration: Histogram,
    received: Counter,
    pub(super) sent: Counter,
}

impl Metrics {
    pub(super) fn new(recorder: &dyn Recorder) -> Self {
        metrics::with_local_recorder(recorder, || {
            describe_counter!(REQUESTS, Unit::Count, "S3 requests, by operation and class of status");
            describe_histogram!(
                DURATION,
                Unit::Seconds,
                "Time from an S3 request's header to its response's"
            );
            describe_counter!(RECEIVED, Unit::Bytes, "Bytes in the bodies of S3 requests");
            describe_counter!(SENT, Unit::Bytes, "Bytes in the bodies of S3 responses");
            describe_gauge!(CONNECTIONS, Unit::Count, "Open connections of S3 clients");
            describe_counter!(
                REFUSED,
                Unit::Count,
                "S3 connections closed at once because there were too many"
            );
            let operations = OPERATIONS.map(|operation| OperationMetrics {
                requests: STATUSES
                    .map(|status| counter!(REQUESTS, "operation" => operation, "status" => status)),
                duration: histogram!(DURATION, "operation" => operation),
                received: counter!(RECEIVED, "operation" => operation),
                sent: counter!(SENT, "operation" => operation),
            });
            Self {
                clients: ClientMetrics::new(recorder, Api::S3),
                connections: gauge!(CONNECTIONS),
                refused: counter!(REFUSED),
                operations,
            }
        })
    }

    /// Returns the metrics for a result of [`operation_index`].
    pub(super) fn of(&self, operation: Option<usize>) -> &OperationMetrics {
        &self.operations[operation.unwrap_or(0)]
    }
}

impl OperationMetrics {
    pub(super) fn record(&self, status: StatusCode, duration: Duration, received_bytes: u64) {
        self.requests[usize::from(status.as_u16() / 100).clamp(2, 5) - 2].increment(1);
        self.duration.record(duration);
        self.received.increment(received_bytes);
    }
}
