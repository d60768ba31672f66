//! Membership changes, the ring and ownership handoff: `/v1/cluster/…`, `/v1/ring` and `/v1/transfers`.

use super::registers::RegisterLoss;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The greatest capacity that a member may have.
pub const CAPACITY_MAX: u32 = rondel_core::node::CommandExecutor::CAPACITY_MAX;

/// A membership change to stage: `POST /v1/cluster/stage`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Wish {
    /// Decommissions a member: it hands off its slots and leaves.
    Leave {
        /// The member's name.
        node: String,
        /// Whether the departing member is lost for good, and hands off nothing.
        #[serde(default)]
        forced: bool,
    },
    /// A new member takes over the slots of another.
    Replace {
        /// The name of the departing member.
        old: String,
        /// The name of the member that replaces it.
        new: String,
        /// Whether the departing member is lost for good, and hands off nothing.
        #[serde(default)]
        forced: bool,
    },
    /// A member's share of the data changes.
    Capacity {
        /// The member's name.
        node: String,
        /// The new capacity, from 1 to [`CAPACITY_MAX`].
        capacity: u32,
    },
    /// A member moves to another failure zone.
    Zone {
        /// The member's name.
        node: String,
        /// The new zone.
        zone: String,
    },
    /// Raises the cluster's replication factor.
    Replicas {
        /// The new number of replicas of each partition.
        replicas: u8,
    },
    /// Splits the ring into more partitions.
    Partitions {
        /// The new number of partitions: a power of two, up to 32,768.
        partitions: u32,
    },
    /// Bounds the number of fallbacks of each partition.
    Fallbacks {
        /// The bound, from 1 to 32; `null` for all members. The field is required.
        #[serde(deserialize_with = "Option::deserialize")]
        fallbacks: Option<u8>,
    },
}

/// The members and staged changes: `GET /v1/cluster`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Members {
    /// The length of the consensus log, as far as the node knows.
    pub epoch: u64,
    /// The members, sorted by name.
    pub members: Vec<Member>,
    /// Changes that await a plan.
    pub staged: Vec<Wish>,
    /// Forcibly removed nodes, which may still return data that only they hold.
    #[serde(default)]
    pub removed: Vec<String>,
    /// Why the cluster can't be changed, if a majority of its voters is down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// The bound on the fallbacks of each partition; none if all members are fallbacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallbacks: Option<u8>,
    /// The members that may still hold data of partitions that no longer list them as fallbacks or owners.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub draining: Vec<String>,
}

/// Declares a removed node lost for good: `POST /v1/cluster/forget`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forget {
    /// The node's name or ID.
    pub node: String,
}

/// A member, as agreed by consensus.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// The member's permanent ID.
    pub id: String,
    /// The member's name.
    pub name: String,
    /// `joining`, `valid`, `leaving` or `exiting`.
    pub status: String,
    /// The member's failure zone.
    pub zone: String,
    /// The member's share of the data, relative to the other capacities.
    pub capacity: u32,
    /// The address at which peers reach the member.
    pub address: String,
    /// Slots that the member has yet to receive.
    pub arriving: u64,
    /// Slots that the member has yet to hand off.
    pub leaving: u64,
    /// Whether the member is a voter in consensus.
    #[serde(default)]
    pub votes: bool,
}

/// The outcome of recovery from the loss of most voters: `POST /v1/cluster/recover`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Recovered {
    /// The lineage that the cluster follows from now on.
    pub lineage: String,
    /// The members that follow the new lineage.
    pub survivors: Vec<String>,
    /// The members that were left behind.
    pub lost: Vec<String>,
}

/// The effect of committing the staged changes: `POST /v1/cluster/plan`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Plan {
    /// The plan's ID.
    pub plan: String,
    /// The staged changes that the plan includes, besides nodes that have joined.
    pub staged: Vec<Wish>,
    /// The members, sorted by name.
    pub members: Vec<PlannedMember>,
    /// Slots that change owner.
    pub moves: u64,
    /// The estimated size of the transfers.
    pub bytes: u64,
    /// The estimated duration of the transfers.
    pub seconds: u64,
    /// The number of replicas of each partition afterwards.
    pub replicas: u8,
    /// Partitions that will have fewer distinct owners than replicas.
    pub under_replicated: u64,
    /// Partitions that will have two replicas in one zone, although there are enough zones.
    pub sharing_zones: u64,
    /// The consistent keys that will have lost most of their replicas. If set, only
    /// `POST /v1/cluster/commit-accepting-loss` commits the plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub register_loss: Option<RegisterLoss>,
    /// A member whose disk has too little room for the data that it would receive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lacks_room: Option<String>,
    /// Why the handoff would stall, or cause an outage. One sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<String>,
    /// Why the plan could lose data, or lower the redundancy. One sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub risks: Vec<String>,
}

/// The effect of a plan on one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlannedMember {
    /// The member's name.
    pub name: String,
    /// `joins`, `stays` or `leaves`.
    pub becomes: String,
    /// The member's zone afterwards.
    pub zone: String,
    /// The member's slots once earlier plans have completed, counted after this plan's split if it has one.
    pub slots_before: u64,
    /// The member's slots once this plan has completed.
    pub slots_after: u64,
}

/// The body of `POST /v1/cluster/commit` and `/v1/cluster/commit-accepting-loss`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Commit {
    /// The plan's ID; none for the latest plan.
    #[serde(default)]
    pub plan: Option<String>,
}

/// A new join token (`POST /v1/cluster/token`) or link token (`POST /v1/links/offer`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Token {
    /// The secret text.
    pub token: String,
}

/// The response to `POST /v1/cluster/finalize`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finalized {
    /// Always true, as in the cluster's status from now on.
    pub finalized: bool,
    /// False if the cluster was already finalized.
    pub changed: bool,
    /// Why switches of earlier upgrades could not be taken. Finalizing again retries them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_switches: Vec<String>,
}

/// The progress of ownership handoff: `GET /v1/transfers`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Transfers {
    /// Slots that are being fetched now.
    pub running: Vec<Transfer>,
    /// The outstanding slots of each member.
    pub waiting: Vec<Waiting>,
    /// Members that did not answer.
    pub silent: Vec<String>,
    /// The changes of `n_val` whose replicas are still moving, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub n_val_changes: Option<NValChanges>,
}

impl Transfers {
    /// Whether neither slots nor the replicas of a changed `n_val` are moving.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty() && self.n_val_changes.is_none()
    }
}

/// The changes of `n_val` whose replicas are still moving.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NValChanges {
    /// The number of these changes.
    pub count: usize,
    /// The first hundred.
    pub changes: Vec<NValChange>,
    /// What they wait for, as a phrase that names the members.
    pub waits_for: String,
    /// Whether that needs an operator: a member is down, or runs an earlier release.
    pub is_blocked: bool,
}

/// The change of one bucket's or bucket type's `n_val`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NValChange {
    /// The bucket or bucket type, as a phrase.
    pub subject: String,
    /// The number of replicas that all keys have.
    pub from: u8,
    /// The new `n_val`.
    pub to: u8,
}

impl std::fmt::Display for NValChange {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { subject, from, to } = self;
        match from == to {
            true => write!(out, "{subject} is completing its change to n_val {to}"),
            false => write!(out, "{subject} goes from n_val {from} to {to}"),
        }
    }
}

/// The handoff of one slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Transfer {
    /// The slot's partition.
    pub partition: u16,
    /// The slot's index in its partition.
    pub slot: u8,
    /// The sending member; none if its store is lost and the other replicas fill the slot.
    pub from: Option<String>,
    /// The receiving member.
    pub to: String,
    /// Rows received so far.
    pub rows: u64,
    /// Bytes received so far.
    pub bytes: u64,
    /// How much of the partition has been compared, in thousandths.
    pub done: u16,
    /// The time since the transfer began.
    pub running_ms: u64,
}

/// The outstanding handoffs of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Waiting {
    /// The member's name.
    pub node: String,
    /// Slots that the member has yet to receive.
    pub arriving: u64,
    /// Slots that the member has yet to hand off.
    pub leaving: u64,
}

/// The owners of all slots: `GET /v1/ring`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Ring {
    /// The length of the consensus log, as far as the node knows. The ring changes only with it.
    pub epoch: u64,
    /// The slots of each partition, both in order.
    pub partitions: Vec<Vec<Slot>>,
}

/// One replica's place in a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Slot {
    /// The current owner.
    pub owner: String,
    /// The next owner, during handoff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The phase of handoff: `planned`, `dual`, `switch`, `back` or `fill`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
}

/// The body of `POST /v1/transfers/limit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// The rate limit on a node's incoming transfers.
    pub bytes_per_s: u64,
}

impl Plan {
    /// Returns the [`obstacles`](Self::obstacles), or the only one that an earlier release reports.
    #[must_use]
    pub fn all_obstacles(&self) -> Vec<String> {
        match &self.lacks_room {
            Some(name) if self.obstacles.is_empty() => {
                vec![format!("the disk of {name} has too little room")]
            }
            _ => self.obstacles.clone(),
        }
    }
}

impl fmt::Display for Wish {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leave { node, forced: false } => write!(out, "{node} leaves"),
            Self::Leave { node, forced: true } => {
                write!(out, "{node} is removed; data that only it had is lost")
            }
            Self::Replace { old, new, forced: false } => write!(out, "{new} replaces {old}"),
            Self::Replace { old, new, forced: true } => {
                write!(out, "{new} replaces {old}, which is gone; data that only it had is lost")
            }
            Self::Capacity { node, capacity } => write!(out, "{node} gets the capacity {capacity}"),
            Self::Zone { node, zone } => write!(out, "{node} moves to the zone {zone}"),
            Self::Replicas { replicas } => write!(out, "{replicas} replicas of each partition"),
            Self::Partitions { partitions } => write!(out, "the ring is split into {partitions} partitions"),
            Self::Fallbacks { fallbacks: Some(count) } => {
                write!(out, "each partition has at most {count} fallbacks")
            }
            Self::Fallbacks { fallbacks: None } => {
                write!(out, "every member is a fallback of every partition")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_explicit_null_lifts_the_bound_on_fallbacks() {
        let read = serde_json::from_str::<Wish>;
        assert_eq!(
            read(r#"{"change":"fallbacks","fallbacks":null}"#).unwrap(),
            Wish::Fallbacks { fallbacks: None }
        );
        assert!(read(r#"{"change":"fallbacks","count":6}"#).is_err());
    }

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
