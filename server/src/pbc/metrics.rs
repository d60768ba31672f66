//! Metrics of the Protocol Buffers listener.

use crate::admission::{Api, ClientMetrics, RequestKind};
use metrics::{Counter, Gauge, Histogram, Recorder, Unit, counter, describe_histogram, gauge, histogram};
use rondel_proto::riak::Code;
use std::time::Duration;

const REQUESTS: &str = "rondel_cli_pb_request_seconds";

/// The metrics of a listener.
#[derive(Clone)]
pub struct PbMetrics {
    pub(super) connections: Gauge,
    pub(super) connections_refused: Counter,
    pub(super) connections_broken: Counter,
    pub(super) clients: ClientMetrics,
    get: Outcomes,
    put: Outcomes,
    delete: Outcomes,
    list: Outcomes,
    other: Outcomes,
}

#[derive(Clone)]
struct Outcomes {
    ok: Histogram,
    failed: Histogram,
}

impl PbMetrics {
    /// Registers the metrics with `recorder`.
    pub fn new(recorder: &dyn Recorder) -> Self {
        metrics::with_local_recorder(recorder, || {
            describe_histogram!(
                REQUESTS,
                Unit::Seconds,
                "Time from the first bytes of a request to its whole answer"
            );
            Self {
                connections: gauge!(description: "Open Protocol Buffers connections", unit: Unit::Count, "rondel_cli_pb_connections"),
                connections_refused: counter!(description: "Connections closed at once because there were too many",
                    unit: Unit::Count, "rondel_cli_pb_connections_refused_total"),
                connections_broken: counter!(description: "Connections closed because the client broke the protocol or was too slow",
                    unit: Unit::Count, "rondel_cli_pb_connections_broken_total"),
                clients: ClientMetrics::new(recorder, Api::Pb),
                get: Outcomes::new("get"),
                put: Outcomes::new("put"),
                delete: Outcomes::new("delete"),
                list: Outcomes::new("list"),
                other: Outcomes::new("other"),
            }
        })
    }

    /// Records one request.
    pub(super) fn answered(&self, code: u8, ok: bool, after: Duration) {
        let outcomes = match Code::from_number(code) {
            Some(Code::RpbGetReq) => &self.get,
            Some(Code::RpbPutReq) => &self.put,
            Some(Code::RpbDelReq) => &self.delete,
            Some(Code::RpbListKeysReq | Code::RpbListBucketsReq) => &self.list,
            _ => &self.other,
        };
        if ok { &outcomes.ok } else { &outcomes.failed }.record(after.as_secs_f64());
    }
}

/// Returns the kind of the request with this message code.
pub(super) fn request_kind(code: u8) -> RequestKind {
    match Code::from_number(code) {
        Some(Code::RpbGetReq | Code::DtFetchReq | Code::RpbCounterGetReq) => RequestKind::Read,
        Some(Code::RpbPutReq | Code::RpbDelReq | Code::DtUpdateReq | Code::RpbCounterUpdateReq) => {
            RequestKind::Write
        }
        Some(Code::RpbListKeysReq | Code::RpbListBucketsReq | Code::RpbIndexReq | Code::RpbCSBucketReq) => {
            RequestKind::List
        }
        Some(Code::RpbSearchQueryReq) => RequestKind::Search,
        Some(Code::RpbMapRedReq) => RequestKind::MapReduce,
        None if code == super::RANGE_CODE => RequestKind::List,
        None if code == super::TRANSACTION_CODE => RequestKind::Transaction,
        _ => RequestKind::Other,
    }
}

impl Outcomes {
    fn new(operation: &'static str) -> Self {
        Self {
            ok: histogram!(REQUESTS, "operation" => operation, "outcome" => "ok"),
            failed: histogram!(REQUESTS, "operation" => operation, "outcome" => "failed"),
        }
    }
}
