//! How a node fares, as it says itself in `GET /v1/status`, and how it has fared for an hour. Fields are only ever added; a
//! reader ignores those that it does not know, and an older node leaves all of them out.

use crate::rates::Rate;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a node does now, and what it has left. A number that is not known is 0.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    /// For how long its process has run.
    pub running_s: u64,
    /// It was started more than three times within an hour, and not longer than an hour ago.
    pub started_often: bool,
    /// Reads that it coordinated in the last seconds; none until it has looked twice.
    pub reads: Option<Rate>,
    /// Writes, deletes included.
    pub writes: Option<Rate>,
    /// Processors that it may use.
    pub processors: u64,
    /// How many of them it keeps busy.
    pub processors_busy: f64,
    /// What its process has in memory.
    pub memory_bytes: u64,
    /// What its machine has.
    pub machine_memory_bytes: u64,
    /// The size of the file system that its data is on.
    pub disk_bytes: u64,
    /// What is free there.
    pub disk_free_bytes: u64,
    /// How many files it may have open.
    pub files_max: u64,
    /// By how much its clock is behind those of the others; less than 0 if it is ahead.
    pub clock_behind_ms: i64,
    /// For how long the certificate that clients see is still valid, 0 once it has ended; none if there is none.
    pub certificate_ends_s: Option<u64>,
    /// For how long it may have lacked something that a linked cluster has.
    pub link_lag_s: u64,
    /// The node's `doctor.link_lag_s`: a greater replication lag is a finding. Older releases do not report it.
    ///
    /// It travels with the vitals because rules run on every node and in the CLI, which lack this node's configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link_lag_max_s: Option<u64>,
    /// What has happened there lately.
    pub lately: Lately,
}

/// What has happened on a node in the last minutes.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Lately {
    /// Requests of clients in the last five minutes.
    pub requests: u64,
    /// Those of them that failed.
    pub failed: u64,
    /// Those that failed in the last minute; an older node does not tell.
    pub failed_now: Option<u64>,
    /// For more than half of the last ten minutes, one request of a hundred took longer than a tenth of a second.
    pub is_slow: bool,
    /// Connections that were closed at once in the last five minutes, as there were too many.
    pub turned_away: u64,
    /// Those of the last minute; an older node does not tell.
    pub turned_away_now: Option<u64>,
    /// Copies that came within an hour with writes in the node's name that it does not know.
    pub unknown_writes: u64,
    /// It has lacked items of other owners again and again for an hour.
    pub lacks_items: bool,
    /// It has compared nothing with other owners for an hour, and did before.
    pub compares_nothing: bool,
}

/// How the nodes have fared: `GET /v1/history`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct History {
    /// By the names of the nodes; those that do not answer are missing.
    pub nodes: BTreeMap<String, Past>,
}

/// How a node has fared, the last hour at most.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Past {
    /// When the last figures were taken: milliseconds since 1970.
    pub until_ms: u64,
    /// What lies between two figures.
    pub every_ms: u64,
    /// By name, in order: a figure is none where there was nothing to measure.
    pub series: BTreeMap<String, Vec<Option<f64>>>,
}
