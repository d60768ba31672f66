//! What the admin listener says, in its version 1: the types that the server writes and `rondel status` reads.
//!
//! Fields are only ever added; a reader ignores those that it does not know.

use super::vitals::Vitals;
use crate::rules::{self, Finding};
use indicatif::{HumanCount, HumanDuration};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The cluster as one node sees it: `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// Who says so.
    pub node: NodeStatus,
    /// The cluster as a whole.
    pub cluster: ClusterStatus,
    /// Its members, by name.
    pub members: Vec<MemberStatus>,
    /// What the others say of themselves, where somebody has asked them: `GET /v1/status?of=all`, or `rondel status`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<NodeStatus>,
    /// What came of asking the nodes that have not answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unanswered: Vec<String>,
    /// What is wrong, the worst first, where all have been asked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
}

/// The node that was asked.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its identity, for ever.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its release.
    pub release: String,
    /// Its process.
    pub pid: u32,
    /// Whether it serves.
    pub serving: bool,
    /// Why not, if it does not.
    pub reason: Option<String>,
    /// Its store.
    pub store: StoreStatus,
    /// The hints that it keeps, by the member that they wait for.
    pub hints: Vec<HintsFor>,
    /// Its connections to the other members.
    pub connections: Vec<Connection>,
    /// What its configuration says, and the cluster has decided otherwise.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overruled: Vec<String>,
    /// How it fares; none from a node of an older release, and for a moment after a start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vitals: Option<Vitals>,
}

/// Hints that wait for a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HintsFor {
    /// Its name, or its identity if it is no member any more.
    pub member: String,
    /// How many.
    pub hints: u64,
    /// How many of them are handed over in a second, as seen over the last ten.
    #[serde(default)]
    pub per_s: u64,
}

/// A connection to another member.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Connection {
    /// Its name, or its identity if it is no member any more.
    pub member: String,
    /// Whether requests can be sent.
    pub connected: bool,
    /// The smoothed round-trip time.
    pub rtt_us: Option<u64>,
    /// Requests without an answer yet.
    pub in_flight: u64,
    /// Bytes sent since the node's start.
    pub sent_bytes: u64,
    /// Bytes received since the node's start.
    pub received_bytes: u64,
    /// Connections that were lost or could not be made.
    pub failures: u64,
    /// Whether somebody else answers at its address, or it follows another cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub estranged: bool,
    /// Its address for bulk transfers, if connections to it fail again and again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_transfers_at: Option<String>,
}

/// A store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreStatus {
    /// ok, slow (the disk does not keep up), full (of waiting writes), disk-full, failed.
    pub state: String,
    /// What its files occupy.
    pub file_bytes: u64,
    /// What waits for the disk.
    pub backlog_bytes: u64,
    /// Rows in memory for reading.
    pub cache_bytes: u64,
    /// Rows that the scrubber has found damaged on disk, as of its last round.
    #[serde(default)]
    pub damaged_rows: u64,
    /// The share of all positions at which rows were lost with a file and have not come back yet, in millionths.
    #[serde(default)]
    pub lacking_ppm: u64,
    /// Files that could not be read any more and lie beside the store's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set_aside: Vec<String>,
}

/// The decided state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// What people call it; none until it is formed.
    pub name: Option<String>,
    /// The name of its history; none until it is formed.
    pub lineage: Option<String>,
    /// Entries decided, as far as the node knows.
    pub epoch: Option<u64>,
    /// Members that have joined.
    pub present: u64,
    /// Members that it is formed of; none once it is formed.
    pub needed: Option<u64>,
    /// Partitions of its ring.
    pub partitions: u64,
    /// Slots of each.
    pub replicas: u64,
    /// Partitions with fewer distinct owners than slots.
    pub partitions_under_replicated: u64,
    /// Hints that wait on any member, as far as they have said.
    pub hints_outstanding: u64,
    /// Why nobody can change the cluster, if that is so: most of the members that decide are down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Changes that are staged and not planned yet.
    #[serde(default)]
    pub staged: u64,
    /// Items that came with an old data directory, and of which nobody can tell whether they were deleted.
    #[serde(default)]
    pub set_aside_items: u64,
}

/// A member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Its identity.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Where others reach it.
    pub address: String,
    /// Its zone.
    pub zone: String,
    /// up, suspect, [`DOWN`].
    pub state: String,
    /// For how long it has been down, as far as the node has seen that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down_ms: Option<u64>,
    /// Whether it answers slowly.
    pub slow: bool,
    /// Whether it may still lack what it missed while it was down.
    pub behind: bool,
    /// Whether it leaves coordinating updates to others: it was started often lately, or its clock is off.
    #[serde(default)]
    pub reluctant: bool,
    /// The share of all positions at which it has lost rows that have not come back yet, in millionths.
    #[serde(default)]
    pub lacking_ppm: u64,
    /// Whether it has joined, and nothing was planned for it yet.
    #[serde(default)]
    pub idle: bool,
    /// Slots that it owns.
    pub slots: u64,
    /// Hints that it keeps for others, as it has said last.
    pub hints_kept: u64,
    /// Why somebody must act before it serves again, if that is so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// The state of a member that does not answer, or does not serve.
pub const DOWN: &str = "down";

/// Whether the node serves: `GET /health`, with status 200 or 503.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Whether it does.
    pub serving: bool,
    /// Why not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Whether it has withdrawn for good: somebody must act before it serves again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withdrawn: bool,
    /// Whether it has no cluster yet that could have data: it waits to be let in, or for founders.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forming: bool,
    /// What does not keep it from serving, and should be looked at.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl Status {
    /// Takes in what another node of the same cluster says of itself: it knows best.
    pub fn take_in(&mut self, other: &Self) {
        if other.cluster.lineage != self.cluster.lineage {
            return;
        }
        let member = self.members.iter_mut().find(|member| member.id == other.node.id);
        let own = other.members.iter().find(|own| own.id == other.node.id);
        if let Some((member, own)) = member.zip(own) {
            member.state.clone_from(&own.state);
            member.reluctant = own.reluctant;
            member.trouble.clone_from(&own.trouble);
        }
        self.hear(other.node.clone());
    }

    /// Takes in what another member says of itself, unless it has spoken already.
    pub fn hear(&mut self, node: NodeStatus) {
        if self.speaking().any(|other| other.id == node.id) {
            return;
        }
        if let Some(member) = self.members.iter_mut().find(|member| member.id == node.id) {
            member.hints_kept = node.hints.iter().map(|kept| kept.hints).sum();
        }
        self.cluster.hints_outstanding = self.members.iter().map(|member| member.hints_kept).sum();
        self.others.push(node);
        self.others.sort_by(|a, b| a.name.cmp(&b.name));
    }

    /// Those that speak for themselves.
    pub fn speaking(&self) -> impl Iterator<Item = &NodeStatus> {
        std::iter::once(&self.node).chain(&self.others)
    }

    /// Says what is wrong, from all that has been heard.
    pub fn judge(&mut self) {
        self.findings = rules::findings(self);
    }

    /// Takes in that a member's process does not run, which the others may find out later.
    pub fn does_not_run(&mut self, name: &str) {
        if let Some(member) = self.members.iter_mut().find(|member| member.name == name) {
            DOWN.clone_into(&mut member.state);
        }
    }
}

impl HintsFor {
    /// How fast they are handed over, and how long that will take, as the end of a sentence; nothing while they wait.
    pub fn pace(&self) -> String {
        match self.hints.checked_div(self.per_s) {
            Some(left_s) => {
                let left = HumanDuration(Duration::from_secs(left_s.max(1)));
                format!("; {} a second are handed over, which takes another {left}", HumanCount(self.per_s))
            }
            None => String::new(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn sample() -> Status {
        serde_json::from_str(include_str!("sample_status.json")).unwrap()
    }

    #[test]
    fn what_a_node_says_of_its_own_hints_counts_more_than_hearsay() {
        let (mut asked, mut other) = (sample(), sample());
        other.node.id = "id of node2".into();
        other.node.hints = vec![HintsFor { member: "node1".into(), hints: 5, per_s: 0 }];
        asked.take_in(&other);
        assert_eq!((asked.members[1].hints_kept, asked.cluster.hints_outstanding), (5, 17));
        other.cluster.lineage = Some("another".into());
        other.node.hints.clear();
        asked.take_in(&other);
        assert_eq!(asked.cluster.hints_outstanding, 17);
    }

    #[test]
    fn a_reader_ignores_fields_that_it_does_not_know() {
        let mut json = serde_json::to_value(sample()).unwrap();
        json["cluster"]["mood"] = "fine".into();
        assert_eq!(serde_json::from_value::<Status>(json).unwrap(), sample());
    }
}
