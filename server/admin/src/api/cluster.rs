//! What the admin listener says of changes of the cluster, in its version 1: members, wishes, plans, transfers.
//!
//! Fields are only ever added; a reader ignores those that it does not know.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The greatest capacity that a member may have.
pub const CAPACITY_MAX: u32 = 1_000_000;

/// What an operator wants of a member: `POST /v1/cluster/stage`. Members are given by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
pub enum Wish {
    /// It hands over what it owns, and leaves.
    Leave {
        node: String,
        /// It is gone for good.
        #[serde(default)]
        forced: bool,
    },
    /// Another takes its place.
    Replace {
        old: String,
        new: String,
        #[serde(default)]
        forced: bool,
    },
    /// It takes another share.
    Capacity { node: String, capacity: u32 },
    /// It stands elsewhere.
    Zone { node: String, zone: String },
    /// The cluster keeps more replicas.
    Replicas { replicas: u8 },
}

/// The decided members, and what is to change: `GET /v1/cluster`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Entries decided, as far as the node knows.
    pub epoch: u64,
    /// By name.
    pub members: Vec<Member>,
    /// What waits for a plan.
    pub staged: Vec<Wish>,
    /// Nodes that were taken out by force, and may still bring what only they have.
    #[serde(default)]
    pub removed: Vec<String>,
    /// Why nobody can change anything, if that is so: most of the members that decide are down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// A removed node that is gone for good: `POST /v1/cluster/forget`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forget {
    /// Its name, or its identity.
    pub node: String,
}

/// A member, as decided.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its identity.
    pub id: String,
    /// Its name.
    pub name: String,
    /// joining, valid, leaving, exiting.
    pub status: String,
    /// Its zone.
    pub zone: String,
    /// How much it takes, in relation to the others.
    pub capacity: u32,
    /// Where others reach it.
    pub address: String,
    /// Slots that it is to get and does not have yet.
    pub arriving: u64,
    /// Slots that it is to give away and still has.
    pub leaving: u64,
    /// Whether it is one of those whose majority decides changes of the cluster.
    #[serde(default)]
    pub votes: bool,
}

/// Who goes on after most voters were lost: `POST /v1/cluster/recover`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovered {
    /// The lineage that the cluster follows from now on.
    pub lineage: String,
    /// The members that follow it.
    pub survivors: Vec<String>,
    /// The members that do not.
    pub lost: Vec<String>,
}

/// What would come of a plan: `POST /v1/cluster/plan`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Names it.
    pub plan: String,
    /// What it was made of, besides the nodes that have joined.
    pub staged: Vec<Wish>,
    /// By name.
    pub members: Vec<PlannedMember>,
    /// Slots that change hands.
    pub moves: u64,
    /// About how many bytes that is.
    pub bytes: u64,
    /// About how long it takes.
    pub seconds: u64,
    /// Copies of each partition afterwards.
    pub replicas: u8,
    /// Partitions that will have fewer distinct owners than copies.
    pub under_replicated: u64,
    /// Partitions that will have two copies in one zone, though there are zones enough.
    pub sharing_zones: u64,
}

/// What comes of a plan for one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedMember {
    /// Its name.
    pub name: String,
    /// What becomes of it: joins, stays, leaves.
    pub becomes: String,
    /// Its zone afterwards.
    pub zone: String,
    /// The slots that it has, once what was committed before has moved.
    pub slots_before: u64,
    /// The slots that it will have.
    pub slots_after: u64,
}

/// Names the plan to commit; without a name the one that was made last: `POST /v1/cluster/commit`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Commit {
    #[serde(default)]
    pub plan: Option<String>,
}

/// A new join token: `POST /v1/cluster/token`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Whoever has it may join.
    pub token: String,
}

/// What is on its way: `GET /v1/transfers`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Transfers {
    /// Slots that are being fetched now.
    pub running: Vec<Transfer>,
    /// By member, what is still to come.
    pub waiting: Vec<Waiting>,
    /// Members that did not say what they fetch.
    pub silent: Vec<String>,
}

/// A slot on its way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// Its partition.
    pub partition: u16,
    /// Its number there.
    pub slot: u8,
    /// Who gives it; none if its store is gone, and the other replicas fill the slot.
    pub from: Option<String>,
    /// Who gets it.
    pub to: String,
    /// Rows that have come.
    pub rows: u64,
    /// Their bytes.
    pub bytes: u64,
    /// How much of the partition has been compared, in thousandths.
    pub done: u16,
    /// For how long it has been under way.
    pub running_ms: u64,
}

/// What a member waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// The member.
    pub node: String,
    /// Slots that it is to get and does not have yet.
    pub arriving: u64,
    /// Slots that it is to give away and still has.
    pub leaving: u64,
}

/// Who owns what: `GET /v1/ring`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ring {
    /// Entries decided, as far as the node knows. The ring changes only with it.
    pub epoch: u64,
    /// The slots of each partition, both in order.
    pub partitions: Vec<Vec<Slot>>,
}

/// A slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// Who has it.
    pub owner: String,
    /// Who is to have it, if it moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// How far the move is: planned, dual, switch, back, fill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
}

/// How much a node takes of others in a second: `POST /v1/transfers/limit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    pub bytes_per_s: u64,
}

impl fmt::Display for Wish {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leave { node, forced: false } => write!(out, "{node} leaves"),
            Self::Leave { node, forced: true } => write!(out, "{node} is removed; what only it had is lost"),
            Self::Replace { old, new, forced: false } => write!(out, "{new} replaces {old}"),
            Self::Replace { old, new, forced: true } => {
                write!(out, "{new} replaces {old}, which is gone; what only it had is lost")
            }
            Self::Capacity { node, capacity } => write!(out, "{node} takes a share of {capacity}"),
            Self::Zone { node, zone } => write!(out, "{node} stands in the zone {zone}"),
            Self::Replicas { replicas } => write!(out, "{replicas} copies of each partition"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wish_is_written_as_scripts_write_it() {
        let json = r#"{"change":"leave","node":"node2"}"#;
        let wish: Wish = serde_json::from_str(json).unwrap();
        assert_eq!(wish, Wish::Leave { node: "node2".into(), forced: false });
        assert_eq!(
            serde_json::to_string(&wish).unwrap(),
            r#"{"change":"leave","node":"node2","forced":false}"#
        );
    }
}
