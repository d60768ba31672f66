//! Forks of the cluster's state: `POST /v1/cluster/resolve-fork`.

use serde::{Deserialize, Serialize};

/// The body of `POST /v1/cluster/resolve-fork`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolveFork {
    /// The name or ID of a member on the branch to keep.
    pub keep: String,
    /// Whether to only report what would be dropped.
    #[serde(default)]
    pub dry_run: bool,
}

/// The response to `POST /v1/cluster/resolve-fork`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ForkResolution {
    /// The member whose branch is kept.
    pub kept: String,
    /// Whether nothing was changed.
    pub dry_run: bool,
    /// The branches that are dropped.
    pub dropped: Vec<DroppedBranch>,
    /// Members that are out of service, and must be restarted.
    pub to_restart: Vec<String>,
    /// Members that do not have the kept state yet. They adopt it when they reach a node that has it.
    pub pending: Vec<String>,
}

/// A branch whose changes are lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DroppedBranch {
    /// The nodes that were on it.
    pub nodes: Vec<String>,
    /// The number of consensus entries that it had committed since the fork.
    pub entries: u64,
    /// How it differed from the kept branch.
    pub differences: Vec<Difference>,
}

/// One difference between a dropped branch and the kept one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Difference {
    /// What differs, such as `user or group eve`.
    pub what: String,
    /// Whether the kept branch has it.
    pub in_kept: bool,
    /// Whether the dropped branch had it.
    pub in_dropped: bool,
    /// For a bucket or bucket type, the properties that it had on the dropped branch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped_properties: Option<serde_json::Value>,
}
