//! The busiest keys and partitions of a cluster: `GET /v1/top`.

use serde::{Deserialize, Serialize};

/// The busiest keys and partitions of the last 10 to 20 seconds, estimated from one operation in 64.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Top {
    /// The traffic of all keys.
    pub total: Traffic,
    /// Up to 64 keys, the busiest first.
    pub keys: Vec<TopKey>,
    /// Up to 64 partitions, the busiest first.
    pub partitions: Vec<TopPartition>,
    /// The names of the members whose traffic is missing, because they did not answer or run an older release.
    pub missing: Vec<String>,
}

/// Rates of operations on replicas. A write counts once for each replica, and a read once for each replica asked.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Traffic {
    /// Reads per second.
    pub reads_per_s: f64,
    /// Writes per second.
    pub writes_per_s: f64,
    /// Bytes of requests and replies per second.
    pub bytes_per_s: f64,
}

/// A busy key. In its names, control characters and invalid UTF-8 are escaped.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopKey {
    /// The service that stores the key, such as `kv`, `datatypes` or `s3-heads`.
    pub service: String,
    /// The bucket type; none if the service has no bucket types.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    /// The bucket; none if the service has no bucket types.
    pub bucket: Option<String>,
    /// The key.
    pub key: String,
    /// The exact bytes of the key, in Base64.
    pub key_base64: String,
    /// Whether the key is cut off, because type, bucket and key have more than about 1,000 bytes together.
    pub truncated: bool,
    /// The index of the key's partition.
    pub partition: u16,
    /// The key's traffic.
    #[serde(flatten)]
    pub traffic: Traffic,
}

/// A busy partition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopPartition {
    /// The partition's index.
    pub partition: u16,
    /// The names of its owners, in slot order.
    pub owners: Vec<String>,
    /// The partition's traffic.
    #[serde(flatten)]
    pub traffic: Traffic,
}
