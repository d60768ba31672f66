//! Anti-entropy and tombstone garbage collection: `/v1/repair/…`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The anti-entropy status of all members: `GET /v1/repair`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Repairs {
    /// The members, sorted by name.
    pub members: Vec<Member>,
    /// Members that did not answer.
    pub silent: Vec<String>,
}

/// The anti-entropy status of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// The member's name.
    pub node: String,
    /// The partitions that the member shares with other owners.
    pub partitions: Vec<Partition>,
    /// Peers with which recent comparisons have failed.
    pub waits_for: Vec<String>,
    /// Items that anti-entropy has fetched since the member started.
    pub fetched_items: u64,
    /// Bytes that anti-entropy has fetched since the member started.
    pub fetched_bytes: u64,
    /// Tombstones and expired items collected, and version vectors pruned, since the member started.
    pub removed_items: u64,
    /// Items that are due for garbage collection.
    pub removable_items: u64,
    /// Members that are down, and so block garbage collection.
    pub held_up_by: Vec<String>,
}

/// The anti-entropy status of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Partition {
    /// The partition's number.
    pub partition: u16,
    /// The time since the replica was last found equal to all others; none if it has not been yet.
    pub alike_ms: Option<u64>,
    /// Hash tree leaves (65,536ths of the ring) that differed in the last comparison.
    pub differing: u32,
}

/// The body of `POST /v1/repair/now`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RepairScope {
    /// The partition to compare; none for all.
    #[serde(default)]
    pub partition: Option<u16>,
}

/// The body of `POST /v1/repair/salvage`, whose response is a [`SalvageReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SalvageRequest {
    /// The data directories of removed nodes, on the machine of the node that receives the request.
    pub directories: Vec<std::path::PathBuf>,
}

impl SalvageRequest {
    /// Returns the request to salvage these directories.
    pub fn new(directories: Vec<std::path::PathBuf>) -> Self {
        Self { directories }
    }
}

/// What a salvage has copied into the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SalvageReport {
    /// The objects, CRDTs and S3 chunks that were merged into their replicas.
    pub merged: u64,
    /// The consistent keys, S3 keys and S3 buckets that have their lost value again.
    pub restored: u64,
    /// The lost values that have expired, or have been overwritten since the loss.
    pub superseded: u64,
    /// The corrupt rows and lost ranges of the directories, and the S3 keys whose data is missing.
    pub unreadable: u64,
}

/// The body of `POST /v1/repair/set-aside`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AsideFate {
    /// Whether to restore the quarantined items. Otherwise they are discarded.
    pub restore: bool,
}

/// Items that were quarantined because a data directory predates garbage collection: `GET /v1/repair/set-aside`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SetAside {
    /// The number of items by member. Members that do not answer are missing.
    pub members: BTreeMap<String, u64>,
    /// Whether this request has restored or discarded the items.
    #[serde(default)]
    pub settled: bool,
    /// The members that did not answer. Their items are neither counted nor changed.
    #[serde(default)]
    pub silent: Vec<String>,
}

impl Repairs {
    /// Returns whether every member has found its replicas equal within `within_ms`: all of them, or `only` one partition.
    pub fn are_equal_within(&self, within_ms: u64, only: Option<u16>) -> bool {
        self.silent.is_empty() && self.unequal_members(within_ms, only).is_empty()
    }

    /// Returns the members that have answered, and have not found their replicas equal within `within_ms`.
    #[must_use]
    pub fn unequal_members(&self, within_ms: u64, only: Option<u16>) -> Vec<&str> {
        let is_equal = |member: &Member| {
            let mut meant =
                member.partitions.iter().filter(|of| only.is_none_or(|only| of.partition == only));
            meant.all(|of| of.differing == 0 && of.alike_ms.is_some_and(|alike| alike <= within_ms))
        };
        self.members.iter().filter(|member| !is_equal(member)).map(|member| member.node.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repairs(partitions: &[(u16, Option<u64>, u32)]) -> Repairs {
        let partition = |&(partition, alike_ms, differing)| Partition { partition, alike_ms, differing };
        let member = Member {
            node: "node1".into(),
            partitions: partitions.iter().map(partition).collect(),
            waits_for: Vec::new(),
            fetched_items: 0,
            fetched_bytes: 0,
            removed_items: 0,
            removable_items: 0,
            held_up_by: Vec::new(),
        };
        Repairs { members: vec![member], silent: Vec::new() }
    }

    #[test]
    fn only_what_was_compared_since_counts() {
        let some = repairs(&[(1, Some(1500), 0), (2, Some(90), 0)]);
        assert!(some.are_equal_within(1500, None) && !some.are_equal_within(1499, None));
        assert!(some.are_equal_within(90, Some(2)) && !some.are_equal_within(90, Some(1)));
        assert!(!repairs(&[(1, Some(0), 1)]).are_equal_within(1, None));
        assert!(!Repairs { silent: vec!["node2".into()], ..some }.are_equal_within(1500, None));
    }
}
