//! The slow request log and the log levels of a cluster: `/v1/log/slow` and `/v1/log/level`.

use rondel_server::admission::SlowRequest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The latest slow and failed requests of all nodes.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SlowRequests {
    /// Newest first.
    pub requests: Vec<SlowRequest>,
    /// The members that did not answer.
    pub missing: Vec<String>,
}

/// The log filters that are in effect.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogLevels {
    /// By the name of the node.
    pub levels: BTreeMap<String, String>,
    /// The members that did not answer.
    pub missing: Vec<String>,
}

/// A change of the log filter, which lasts until a node restarts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SetLogLevel {
    /// A value as for `log.level`, or `None` for the configured one.
    pub level: Option<String>,
    /// The name of a node, or `None` for all.
    pub node: Option<String>,
}
