//! An entry of the slow request log, as JSON for the admin API and as a log line.

use axum::http::HeaderValue;
use rondel_core::{
    node::{Explanation, ReplicaTimes},
    register::Register,
    vnode::Vnode,
};
use rondel_dt::DtVnode;
use rondel_kv::{ConsistentObject, KvVnode};
use serde::{Deserialize, Serialize};
use std::{fmt, time::Duration};

/// A slow or failed request. It never holds a value.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SlowRequest {
    /// When the request ended, in milliseconds since 1970.
    pub time_ms: u64,
    /// The node that has received it.
    pub node: String,
    /// The label `api` of the client metrics.
    pub api: String,
    /// The label `operation` of the client metrics.
    pub operation: String,
    /// The label `outcome` of the client metrics, or `cancelled`.
    pub outcome: String,
    /// The error's code, or in S3 the name of its HTTP status.
    pub error: Option<String>,
    /// The request's latency.
    pub elapsed_ms: u64,
    /// The time in the receiving node's admission queues.
    pub queue_ms: u64,
    /// The label of the [`Bottleneck`](rondel_core::node::Bottleneck).
    pub cause: String,
    /// The replica that has the bottleneck.
    pub cause_node: Option<String>,
    /// The start of the slowest key, escaped: `TYPE/BUCKET/KEY`, or else `SERVICE:KEY`.
    pub key: Option<String>,
    /// That key's replicas.
    pub replicas: Vec<SlowReplica>,
    /// The client's W3C trace context, if it is well-formed.
    pub traceparent: Option<String>,
    /// The requests that the rate limit has left out before this one.
    pub skipped: u64,
}

/// One node's part in a [`SlowRequest`]. See [`ReplicaTimes`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SlowReplica {
    /// The node's name.
    pub node: String,
    /// The time until its answer or the request's end, if it was called directly.
    pub elapsed_ms: Option<u64>,
    /// Its failure, or `no answer`.
    pub error: Option<String>,
    /// The longest wait in the queue of the key's lane.
    pub queue_ms: Option<u64>,
    /// That lane's longest wait for the disk.
    pub disk_ms: Option<u64>,
    /// The round trip to the node.
    pub network_ms: Option<u64>,
}

impl SlowRequest {
    pub(super) fn explained(self, explanation: Explanation) -> Self {
        Self {
            queue_ms: millis(explanation.queued),
            cause: explanation.bottleneck.label().into(),
            cause_node: explanation.node,
            key: explanation.key.map(|(service, key)| key_text(service, &key)),
            replicas: explanation.replicas.into_iter().map(SlowReplica::new).collect(),
            ..self
        }
    }

    /// The key is left out: more people read logs than may list keys.
    pub(super) fn log(&self) {
        let replicas = Vec::from_iter(self.replicas.iter().map(ToString::to_string)).join("; ");
        tracing::warn!(
            target: "rondel_slow",
            api = self.api,
            operation = self.operation,
            outcome = self.outcome,
            error = self.error,
            elapsed_ms = self.elapsed_ms,
            queue_ms = self.queue_ms,
            cause = self.cause,
            cause_node = self.cause_node,
            replicas,
            traceparent = self.traceparent,
            skipped = self.skipped,
            "a request was slow or has failed"
        );
    }
}

impl SlowReplica {
    fn new(times: ReplicaTimes) -> Self {
        let silence = (times.elapsed.is_some() && !times.has_answered).then(|| "no answer".into());
        Self {
            node: times.name,
            elapsed_ms: times.elapsed.map(millis),
            error: times.failure.map(|code| code.to_string()).or(silence),
            queue_ms: times.queue.map(millis),
            disk_ms: times.disk.map(millis),
            network_ms: times.round_trip.map(millis),
        }
    }
}

impl fmt::Display for SlowReplica {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let times = [
            ("total", self.elapsed_ms),
            ("queue", self.queue_ms),
            ("disk", self.disk_ms),
            ("network", self.network_ms),
        ];
        let times = times.into_iter().filter_map(|(name, ms)| Some(format!("{name} {} ms", ms?)));
        let silence = self.queue_ms.is_none().then(|| "no report".into());
        let parts: Vec<String> = times.chain(self.error.clone()).chain(silence).collect();
        write!(out, "{}: {}", self.node, parts.join(", "))
    }
}

/// Returns the four fields of a `traceparent` header that every version has. A client can log no other text through it.
pub(super) fn traceparent(header: &HeaderValue) -> Option<String> {
    let fields: Vec<&str> = header.to_str().ok()?.split('-').take(4).collect();
    let is_hex = fields.iter().all(|field| field.bytes().all(|byte| byte.is_ascii_hexdigit()));
    (is_hex && fields.iter().map(|field| field.len()).eq([2, 32, 16, 2])).then(|| fields.join("-"))
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn key_text(service: &str, key: &[u8]) -> String {
    let has_buckets =
        [<KvVnode as Vnode>::NAME, <DtVnode as Vnode>::NAME, <ConsistentObject as Register>::NAME]
            .contains(&service);
    let mut name = match rondel_buckets::parts(key).filter(|_| has_buckets) {
        Some(parts) => parts.join(&b'/'),
        None => [service.as_bytes(), key].join(&b':'),
    };
    name.truncate(KEY_BYTES_MAX);

    let escaped = name
        .utf8_chunks()
        .map(|chunk| format!("{}{}", chunk.valid().escape_debug(), chunk.invalid().escape_ascii()));
    Vec::from_iter(escaped).concat()
}

/// Enough to recognize a key.
const KEY_BYTES_MAX: usize = 256;
