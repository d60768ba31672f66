//! A node's load and resources: current in `GET /v1/status`, and for the last hour in `GET /v1/history`.

use crate::rates::Rate;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A node's current load and resources. An unknown number is 0.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Vitals {
    /// The uptime of the process.
    pub running_s: u64,
    /// Whether the node started within the last hour, and more than three times in an hour.
    pub started_often: bool,
    /// Clients' reads, listings, searches and jobs in the last seconds; none until there are two samples.
    pub reads: Option<Rate>,
    /// Clients' writes and deletes in the last seconds; none until there are two samples.
    pub writes: Option<Rate>,
    /// All requests in the last seconds, for each API that has had any: `pb`, `http`, `s3`, `dynamodb` or `admin`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub apis: BTreeMap<String, Rate>,
    /// CPUs available to the node.
    pub processors: u64,
    /// The node's CPU usage, in CPUs.
    pub processors_busy: f64,
    /// The resident memory of the process.
    pub memory_bytes: u64,
    /// The memory of the machine or container.
    pub machine_memory_bytes: u64,
    /// The size of the file system with the data directory.
    pub disk_bytes: u64,
    /// Free space on the file system with the data directory.
    pub disk_free_bytes: u64,
    /// The limit on open files.
    pub files_max: u64,
    /// The wall clock's skew against the peers: positive if it is behind.
    pub clock_behind_ms: i64,
    /// How far most voters' clocks are ahead of the time by which the node destroys data, after a jump or an outage.
    pub clock_unconfirmed_ms: i64,
    /// How far most voters' clocks have jumped, until the node believes it: positive if ahead.
    pub clock_jump_ms: i64,
    /// How far the latest timestamp that the node has met since its start is in the future.
    pub future_timestamp_ms: i64,
    /// The remaining validity of the certificate for clients: 0 if it has expired, none without one.
    pub certificate_ends_s: Option<u64>,
    /// Whether a TLS file can't be used, so that its previous content stays in effect.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tls_reload_fails: bool,
    /// Whether a file of a webhook or an S3 remote can't be reloaded.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub target_file_fails: bool,
    /// The replication lag behind linked clusters.
    pub link_lag_s: u64,
    /// The node's `doctor.link_lag_s`: a greater replication lag is a finding. Older releases do not report it.
    ///
    /// It travels with the vitals because rules run on every node and in the CLI, which lack this node's configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link_lag_max_s: Option<u64>,
    /// The shares of the node's hottest key and partition. None if it is idle, and from older releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hottest: Option<LoadShares>,
    /// The used share of the cluster's fullest storage quota.
    pub quota_used_ratio: f64,
    /// The time since the last complete backup has finished. None if the node knows of no backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_age_s: Option<u64>,
    /// Recent errors and anomalies.
    pub lately: RecentEvents,
    /// The state of the data files. All 0 from older releases.
    pub data_files: DataFiles,
    /// The used share of each of the cluster's fixed capacities. Empty from older releases.
    pub capacities: BTreeMap<String, f64>,
    /// What holds up garbage collection on the node.
    pub garbage_collection: GarbageCollection,
    /// The changes of `n_val` whose replicas are still moving, if the node knows of any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub n_val_changes: Option<super::cluster::NValChanges>,
    /// The node's keys that are larger than any one write may be, the largest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub oversized_keys: Vec<OversizedKey>,
}

/// A key that concurrent writes have made larger than any one write may be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OversizedKey {
    /// Its type, bucket and key, separated by slashes. Only administrators get it.
    pub name: Option<String>,
    /// The size of the node's replica.
    pub bytes: u64,
    /// Whether nodes can still send it to each other.
    pub is_sendable: bool,
}

/// The obstacles that a node's last pass of garbage collection has met.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GarbageCollection {
    /// The names of the nodes that it waits for.
    pub blocked_by: Vec<String>,
    /// Whether a current or recent link prevents the folding of counters.
    pub is_linked: bool,
    /// The value with the longest history, if that is unusually long.
    pub longest: Option<LongValue>,
}

/// A value whose history waits to be pruned or folded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LongValue {
    /// Its type, bucket and key, separated by slashes. Only administrators get it.
    pub name: Option<String>,
    /// The actors that could be pruned or folded.
    pub actors: u64,
}

/// The format of a node's data files, and the state of their merges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DataFiles {
    /// Their total size, without the values in the log.
    pub bytes: u64,
    /// The most sorted runs in any data file.
    pub runs_max: u64,
    /// Whether a merge or a conversion lacks disk space or file descriptors.
    pub is_blocked: bool,
    /// The further free disk space that a merge or a conversion waits for, or 0.
    pub merge_lacking_bytes: u64,
    /// The further free disk space that writes need, or 0 unless the disk is full.
    pub write_lacking_bytes: u64,
    /// Whether they are B-trees, and no conversion to sorted runs is under way.
    pub is_unconverted: bool,
    /// The memory that all block indexes and filters would take.
    pub index_bytes: u64,
    /// The capacity of the cache for block indexes and filters.
    pub index_cache_bytes: u64,
}

/// Recent errors and anomalies on a node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RecentEvents {
    /// Client requests in the last five minutes.
    pub requests: u64,
    /// Client requests that failed in the last five minutes.
    pub failed: u64,
    /// Client requests that failed in the last minute; none from older releases.
    pub failed_now: Option<u64>,
    /// Whether p99 latency exceeded 100 ms for most of the last ten minutes.
    pub is_slow: bool,
    /// Connections refused at the connection limit in the last five minutes.
    pub turned_away: u64,
    /// Connections refused at the connection limit in the last minute; none from older releases.
    pub turned_away_now: Option<u64>,
    /// Replicas received in the last hour with writes that bear this node's ID but are unknown to it.
    pub unknown_writes: u64,
    /// Whether anti-entropy has kept finding missing items for an hour.
    pub lacks_items: bool,
    /// Whether anti-entropy ran earlier but has compared nothing for an hour.
    pub compares_nothing: bool,
    /// Client requests refused in the last five minutes because their key was hot.
    pub hot_key_refusals: u64,
    /// Client requests refused in the last five minutes because the node had more than it could serve in time.
    pub shed_requests: u64,
    /// Requests refused in the last five minutes because they got no memory for a large value in time.
    pub memory_refusals: u64,
    /// MapReduce jobs that have ended in the last five minutes, without those that were cancelled.
    pub jobs: u64,
    /// MapReduce jobs that have failed, have timed out or were refused in the last five minutes.
    pub jobs_failed: u64,
    /// The fewest writes that have waited for post-commit hooks at any time in the last minute.
    pub hook_backlog: u64,
    /// Block indexes and filters that lookups have read from disk in the last five minutes.
    pub index_reads: u64,
    /// Lookups of absent keys that a Bloom filter has answered in the last five minutes.
    pub filter_negatives: u64,
    /// Lookups of absent keys that have read the disk in the last five minutes.
    pub filter_false_positives: u64,
    /// The load of the last five minutes. None until the node has run that long, and from older releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica_load: Option<ReplicaLoad>,
}

/// The rate of reads and writes on a node's replicas, without repairs and handoff.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ReplicaLoad {
    /// The mean rate.
    pub mean_per_s: f64,
    /// The lowest rate in any 15 seconds.
    pub lowest_per_s: f64,
}

/// Shares of the operations on a node's replicas in the last 10 to 20 seconds, from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LoadShares {
    /// Reads of the busiest key.
    pub key_reads: f64,
    /// Writes of the busiest key.
    pub key_writes: f64,
    /// Reads and writes of the busiest partition.
    pub partition: f64,
}

/// The recent load of all nodes: `GET /v1/history`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct History {
    /// Each node's history, by name. Nodes that do not answer are missing.
    pub nodes: BTreeMap<String, NodeHistory>,
}

/// Time series of one node, for at most the last hour.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeHistory {
    /// The time of the last point, in milliseconds since 1970.
    pub until_ms: u64,
    /// The interval between two points.
    pub every_ms: u64,
    /// The series by name, oldest point first. A point is none if there was nothing to measure.
    pub series: BTreeMap<String, Vec<Option<f64>>>,
}
