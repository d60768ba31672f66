//! What the admin listener says of how alike the replicas are, in its version 1.
//!
//! Fields are only ever added; a reader ignores those that it does not know.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How alike the replicas are: `GET /v1/repair`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repairs {
    /// By name.
    pub members: Vec<Member>,
    /// Members that did not answer.
    pub silent: Vec<String>,
}

/// How alike a member's replicas are to those of the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its name.
    pub node: String,
    /// The partitions that it owns with others.
    pub partitions: Vec<Partition>,
    /// Members that it has not been able to compare itself with lately.
    pub waits_for: Vec<String>,
    /// Items that it lacked and has fetched since its start.
    pub fetched_items: u64,
    /// Their bytes.
    pub fetched_bytes: u64,
    /// Tombstones and expired items that it has had removed for good since its start, and items that were freed of old
    /// history.
    pub removed_items: u64,
    /// Such items that could go, and wait.
    pub removable_items: u64,
    /// Members that are down: without them nothing is removed.
    pub held_up_by: Vec<String>,
}

/// How alike a member's replica of a partition is to the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Its number.
    pub partition: u16,
    /// How long ago it was last found to hold the same as every other owner; none if that has not been yet.
    pub alike_ms: Option<u64>,
    /// Cells (65,536ths of the ring) that differed when they were last compared.
    pub differing: u32,
}

/// What is to be compared now: `POST /v1/repair/now`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Now {
    /// One partition; without it all of them.
    #[serde(default)]
    pub partition: Option<u16>,
}

/// What becomes of items that were set aside: `POST /v1/repair/set-aside`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AsideFate {
    /// They come back; otherwise they are forgotten.
    pub restore: bool,
}

/// Items that were set aside, as a member's data directory was older than what had been deleted for good:
/// `GET /v1/repair/set-aside`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAside {
    /// By member; those that do not answer are missing.
    pub members: BTreeMap<String, u64>,
    /// Whether they have come back, or were forgotten, by this request.
    #[serde(default)]
    pub settled: bool,
}

impl Repairs {
    /// Whether everything, or one partition, was found to be alike within so many milliseconds, by every member.
    pub fn are_alike_since(&self, within_ms: u64, only: Option<u16>) -> bool {
        let partitions = self.members.iter().flat_map(|member| &member.partitions);
        let mut meant = partitions.filter(|of| only.is_none_or(|only| of.partition == only));
        self.silent.is_empty()
            && meant.all(|of| of.differing == 0 && of.alike_ms.is_some_and(|alike| alike <= within_ms))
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
        assert!(some.are_alike_since(1500, None) && !some.are_alike_since(1499, None));
        assert!(some.are_alike_since(90, Some(2)) && !some.are_alike_since(90, Some(1)));
        assert!(!repairs(&[(1, Some(0), 1)]).are_alike_since(1, None));
        assert!(!Repairs { silent: vec!["node2".into()], ..some }.are_alike_since(1500, None));
    }
}
