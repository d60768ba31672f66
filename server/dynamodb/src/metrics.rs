//! Metrics of the DynamoDB listener.

use crate::dispatch::{OPERATIONS, Operation};
use metrics::{Counter, Gauge, Recorder, Unit, counter, describe_counter, describe_gauge, gauge};
use rondel_server::admission::{Api, ClientMetrics};
use std::collections::BTreeMap;

const REQUESTS: &str = "rondel_dynamodb_requests_total";
const RECEIVED: &str = "rondel_dynamodb_received_bytes_total";
const SENT: &str = "rondel_dynamodb_sent_bytes_total";
const CONNECTIONS: &str = "rondel_dynamodb_connections";
const REFUSED: &str = "rondel_dynamodb_connections_refused_total";

/// The label of all unknown operations.
const OTHER: &str = "Other";
const STATUSES: [&str; 3] = ["2xx", "4xx", "5xx"];

pub(crate) struct ListenerMetrics {
    pub(crate) clients: ClientMetrics,
    pub(crate) received: Counter,
    pub(crate) sent: Counter,
    pub(crate) connections: Gauge,
    pub(crate) refused: Counter,
    requests: BTreeMap<&'static str, [Counter; STATUSES.len()]>,
}

impl ListenerMetrics {
    pub(crate) fn new(recorder: &dyn Recorder) -> Self {
        metrics::with_local_recorder(recorder, || {
            describe_counter!(REQUESTS, Unit::Count, "DynamoDB requests, by operation and class of status");
            describe_counter!(RECEIVED, Unit::Bytes, "Bytes in the bodies of DynamoDB requests");
            describe_counter!(SENT, Unit::Bytes, "Bytes in the bodies of DynamoDB responses");
            describe_gauge!(CONNECTIONS, Unit::Count, "Open connections of DynamoDB clients");
            describe_counter!(
                REFUSED,
                Unit::Count,
                "DynamoDB connections closed at once because there were too many"
            );

            let names = OPERATIONS.iter().map(|operation| operation.name).chain([OTHER]);
            let counters = |name: &'static str| {
                STATUSES.map(|status| counter!(REQUESTS, "operation" => name, "status" => status))
            };
            Self {
                clients: ClientMetrics::new(recorder, Api::DynamoDb),
                received: counter!(RECEIVED),
                sent: counter!(SENT),
                connections: gauge!(CONNECTIONS),
                refused: counter!(REFUSED),
                requests: names.map(|name| (name, counters(name))).collect(),
            }
        })
    }

    pub(crate) fn count(&self, operation: Option<&Operation>, status: u16) {
        let class = usize::from(status >= 400) + usize::from(status >= 500);
        self.requests[operation.map_or(OTHER, |operation| operation.name)][class].increment(1);
    }
}
