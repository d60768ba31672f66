//! The health of replicas, safe stops, and automatic replacement.

use serde::{Deserialize, Serialize};

/// The durable, complete and reachable replicas of all partitions: `replication` in `GET /v1/status`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replication {
    /// The fewest healthy replicas that any partition has.
    pub healthy_min: u64,
    /// The number of partitions with an unhealthy replica.
    pub degraded_partitions: u64,
    /// The members whose replicas are unhealthy.
    pub causes: Vec<ReplicaCause>,
    /// What the cluster does about a member that stays down.
    pub replacement: Replacement,
}

/// Why some replicas of a member are unhealthy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaCause {
    /// The member's name.
    pub node: String,
    /// `down`, `disk-hung`, `disk-full`, `unfilled`, `rebuilding` or `catching-up`.
    pub cause: String,
    /// The number of affected slots.
    pub slots: u64,
    /// A phrase that names the member and the cause.
    pub text: String,
}

/// The policy for automatic replacement: `GET /v1/cluster/auto-replace`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replacement {
    /// How long a member must be down before it is removed. None while automatic replacement is off.
    pub after_s: Option<u64>,
    /// Whether an operator has declared maintenance.
    pub maintenance: bool,
}

/// Whether a node may be stopped now: `GET /may-stop` and `GET /v1/cluster/may-stop`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StopVerdict {
    /// The node's name.
    pub node: String,
    /// The answer.
    pub may_stop: bool,
    /// Why the node is needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Whether the cluster is too small to spare the node, so that waiting does not help.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_redundancy: bool,
}

/// A removed node that may have data which the cluster lacks: `cluster.missing_data` in `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MissingData {
    /// The node's name.
    pub node: String,
    /// The number of partitions in which it may have had the only replica of keys.
    pub sole_partitions: u64,
    /// Whether it would still hand off its data if it were started.
    pub awaited: bool,
    /// Whether it has connected again, too late for a handoff.
    pub returned: bool,
}

/// Why a node sends nothing to other systems.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OutboundHold {
    /// An operator has confirmed that the cluster is a copy. It holds only its deliveries.
    Copy,
    /// The cluster may be a copy of another. It holds its links too.
    #[serde(other)]
    Undecided,
}
