//! The status and health of a node and its cluster: `GET /v1/status` and `GET /health`.

use super::{
    capabilities::{Capability, CapabilityState, MEMBERSHIP},
    delegations::DelegationProblems,
    dynamodb::TablesReport,
    feeds::FeedProblem,
    network::NetworkPath,
    registers::RegisterStatus,
    s3::{Backlog, NodeReport},
    search::SearchStatus,
    vitals::Vitals,
    workers::WorkerReport,
};
use crate::rules::{self, Finding};
use indicatif::{HumanCount, HumanDuration};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The cluster as one node sees it: `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The node that answered.
    pub node: NodeStatus,
    /// The cluster as a whole.
    pub cluster: ClusterStatus,
    /// The members, sorted by name.
    pub members: Vec<MemberStatus>,
    /// The health of each capability that is in use. Empty from older releases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub capabilities: Vec<Capability>,
    /// The health of the partitions' replicas. Absent until the cluster has formed, and from older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<super::availability::Replication>,
    /// The other nodes' reports on themselves. Only `GET /v1/status?of=all` and `rondel status` collect them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<NodeStatus>,
    /// The error for each admin listener that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unanswered: Vec<String>,
    /// The findings, most severe first. Empty unless all nodes were asked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
}

/// A node's report on itself.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The node's permanent ID.
    pub id: String,
    /// The node's name.
    pub name: String,
    /// The version of Rondel that the node runs.
    pub release: String,
    /// The node's process ID.
    pub pid: u32,
    /// Whether the node is ready for clients.
    pub serving: bool,
    /// Why the node is not ready.
    pub reason: Option<String>,
    /// The node's store.
    pub store: StoreStatus,
    /// The hints that the node holds, by target member.
    pub hints: Vec<HintsFor>,
    /// The node's connections to the other members. A report that another node relays has at most 16, those with a
    /// problem first.
    pub connections: Vec<Connection>,
    /// The node's address, while the cluster state still has an earlier one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uncommitted_address: Option<String>,
    /// Configured settings that the cluster state overrides, one sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overruled: Vec<String>,
    /// Set while the node knows of a fork of the cluster's state: the members that it has found on other branches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forked_from: Option<Vec<String>>,
    /// Whether the node abstains from consensus because its data directory was rolled back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
    /// Whether the node abstains from consensus only because it has restarted in a cluster with consistent keys. This
    /// normally lasts a second or two.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_confirmation: bool,
    /// The state of the consistent keys. Absent if the cluster has none, and from older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registers: Option<RegisterStatus>,
    /// The latest failure of a script hook, or to start a worker process, within the last ten minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script_trouble: Option<String>,
    /// Whether the spool for slow transfers was full or has failed within the last ten minutes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spool_fails: bool,
    /// Whether the audit log has dropped events within the last day.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub audit_events_lost: bool,
    /// The node's background workers. A report that another member passes on lists only those with a finding.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workers: Vec<WorkerReport>,
    /// The configuration keys of the listeners that serve other hosts without a login.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open_listeners: Vec<String>,
    /// The state of the search indexes. Absent if the cluster has none, and from older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search: Option<SearchStatus>,
    /// The state of the background work for S3. Absent until S3 is enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<NodeReport>,
    /// The state of DynamoDB's API. Absent unless it is enabled or the node has its listener.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dynamodb: Option<TablesReport>,
    /// Whether the node refuses certificates that the cluster has revoked. Earlier releases do not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checks_revocations: bool,
    /// The expiry of CAs and of users' certificates. Absent if the node has no CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificates: Option<super::certificates::CertificateStatus>,
    /// Bucket types that differ from a linked cluster's, one sentence each. Only one node of a cluster compares them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub link_remarks: Vec<String>,
    /// Why the node sends nothing over links, to S3 remotes or to webhooks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outbound_hold: Option<super::availability::OutboundHold>,
    /// Whether the node has a link, an S3 remote or a webhook.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_outbound: bool,
    /// Load and resources. Absent just after a start, and from older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vitals: Option<Vitals>,
}

/// The backlog of hinted handoff for one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HintsFor {
    /// The target's name, or its ID if it is no longer a member.
    pub member: String,
    /// The number of hints.
    pub hints: u64,
    /// Hints delivered per second, over the last ten seconds.
    #[serde(default)]
    pub per_s: u64,
}

/// A connection to another member.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Connection {
    /// The peer's name, or its ID if it is no longer a member.
    pub member: String,
    /// Whether requests can be sent.
    pub connected: bool,
    /// The smoothed round-trip time.
    pub rtt_us: Option<u64>,
    /// Requests that await a reply.
    pub in_flight: u64,
    /// Bytes sent since the node's start.
    pub sent_bytes: u64,
    /// Bytes received since the node's start.
    pub received_bytes: u64,
    /// Connections that were lost or could not be made.
    pub failures: u64,
    /// Whether another node answers at the peer's address, or the peer follows another cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub estranged: bool,
    /// Whether the peer is estranged because either it or this node has missed a recovery.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub other_lineage: bool,
    /// The peer's address for bulk transfers, if connections to it keep failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_transfers_at: Option<String>,
    /// The path to the peer's listener for requests. Absent from older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<NetworkPath>,
    /// The path to the peer's listener for bulk transfers. Absent from older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bulk: Option<NetworkPath>,
}

/// The state of a node's store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoreStatus {
    /// `ok`, `slow` (the disk lags), `full` (too many pending writes), `disk-full` or `failed`.
    pub state: String,
    /// The size of the store's files.
    pub file_bytes: u64,
    /// Bytes that wait to be flushed.
    pub backlog_bytes: u64,
    /// The size of the row cache.
    pub cache_bytes: u64,
    /// Corrupt rows that the scrubber found in its last round.
    #[serde(default)]
    pub damaged_rows: u64,
    /// The share of the ring, in millionths, that was lost with a file and is not rebuilt yet.
    #[serde(default)]
    pub lacking_ppm: u64,
    /// The number of ranges that can't be rebuilt, because no owner has all their rows.
    #[serde(default)]
    pub lost_ranges: u64,
    /// Corrupt files that were moved out of the store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set_aside: Vec<String>,
}

/// The cluster's state, as agreed by consensus.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The cluster's name; none before bootstrap.
    pub name: Option<String>,
    /// The ID of the cluster's consensus log; none before bootstrap.
    pub lineage: Option<String>,
    /// The length of the consensus log, as far as the node knows.
    pub epoch: Option<u64>,
    /// Members that have joined.
    pub present: u64,
    /// Members needed to bootstrap the cluster; none afterwards.
    pub needed: Option<u64>,
    /// The number of partitions in the ring.
    pub partitions: u64,
    /// Replicas of each partition.
    pub replicas: u64,
    /// Partitions with fewer distinct owners than replicas.
    pub partitions_under_replicated: u64,
    /// Hints on all members, as last reported.
    pub hints_outstanding: u64,
    /// Whether the cluster uses the formats of the node's release, which rules out a downgrade. Absent before bootstrap,
    /// and from older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finalized: Option<bool>,
    /// Whether every member is upgraded, and the cluster only waits for `POST /v1/cluster/finalize`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub can_finalize: bool,
    /// Why the cluster can't be changed, if a majority of its voters is down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Changes that are staged and not planned yet.
    #[serde(default)]
    pub staged: u64,
    /// Quarantined items from a stale data directory, which may have been deleted since and await an operator's
    /// decision.
    #[serde(default)]
    pub set_aside_items: u64,
    /// The removed nodes that may have data which the cluster lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_data: Vec<super::availability::MissingData>,
    /// The bucket types that have oversized buckets. Only `GET /v1/status?of=all` looks for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub large_groups: Vec<LargeGroups>,
    /// The problems of change feeds, by feed. Only `GET /v1/status?of=all` looks for them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub feed_problems: BTreeMap<String, Vec<FeedProblem>>,
    /// The pending S3 replication and events, without bucket names. Only `GET /v1/status?of=all` looks for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub s3_backlogs: Vec<Backlog>,
    /// The age of the oldest change that a table's stream or global index lacks. Only `GET /v1/status?of=all` looks for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dynamodb_lag_s: Option<u64>,
    /// The hooks, feeds and S3 rules that are paused or have no owner. Only `GET /v1/status?of=all` looks for them.
    #[serde(default, skip_serializing_if = "DelegationProblems::is_empty")]
    pub delegation_problems: DelegationProblems,
}

/// The buckets of a type with `placement=bucket` that exceed the advised 100,000 keys or 1 GiB.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LargeGroups {
    /// The name of the type.
    #[serde(rename = "type")]
    pub bucket_type: String,
    /// The number of such buckets.
    pub buckets: u64,
    /// The most keys that one of them holds.
    pub objects_max: u64,
    /// The most bytes that one of them holds.
    pub bytes_max: u64,
}

/// A member, as the answering node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The member's permanent ID.
    pub id: String,
    /// The member's name.
    pub name: String,
    /// The address at which peers reach the member.
    pub address: String,
    /// The member's failure zone.
    pub zone: String,
    /// `up`, `suspect` or [`DOWN`].
    pub state: String,
    /// How long the answering node has seen the member down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down_ms: Option<u64>,
    /// Whether the member answers slowly.
    pub slow: bool,
    /// Whether the member is catching up on writes from while it was down.
    pub behind: bool,
    /// Whether the member avoids coordinating updates, after frequent restarts or with a skewed clock.
    #[serde(default)]
    pub reluctant: bool,
    /// The share of the ring, in millionths, that the member has lost and not rebuilt yet.
    #[serde(default)]
    pub lacking_ppm: u64,
    /// Whether the member has joined and no plan has given it slots yet.
    #[serde(default)]
    pub idle: bool,
    /// Whether the member is a voter in consensus. Older releases do not report it.
    #[serde(default)]
    pub votes: bool,
    /// Slots that the member owns.
    pub slots: u64,
    /// Hints that the member holds for others, as last reported.
    pub hints_kept: u64,
    /// Why the member needs an operator before it serves again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// The state of a member that does not answer, or is not ready.
pub const DOWN: &str = "down";

/// A node's health: `GET /health`, with status 200 or 503.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// Whether the node is ready for clients.
    pub serving: bool,
    /// Why the node is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Whether the node is out of service until an operator acts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withdrawn: bool,
    /// Whether the node waits to join a cluster, or for the other initial members.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forming: bool,
    /// Problems that need attention but do not stop the node from serving.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl Status {
    /// Merges another node's view. Its report on itself overrides gossip. A node of another cluster is ignored.
    pub fn merge(&mut self, other: &Self) {
        let is_forked_member =
            other.node.forked_from.is_some() && self.members.iter().any(|it| it.id == other.node.id);
        if other.cluster.lineage != self.cluster.lineage && !is_forked_member {
            return;
        }
        let member = self.members.iter_mut().find(|member| member.id == other.node.id);
        let own = other.members.iter().find(|own| own.id == other.node.id);
        if let Some((member, own)) = member.zip(own) {
            member.state.clone_from(&own.state);
            member.reluctant = own.reluctant;
            member.trouble.clone_from(&own.trouble);
        }
        self.add_report(other.node.clone());
    }

    /// Adds another member's report on itself, unless there is one already.
    pub fn add_report(&mut self, node: NodeStatus) {
        if self.reports().any(|other| other.id == node.id) {
            return;
        }
        if let Some(member) = self.members.iter_mut().find(|member| member.id == node.id) {
            member.hints_kept = node.hints.iter().map(|kept| kept.hints).sum();
        }
        self.cluster.hints_outstanding = self.members.iter().map(|member| member.hints_kept).sum();
        self.others.push(node);
        self.others.sort_by(|a, b| a.name.cmp(&b.name));
    }

    /// Returns the reports of all nodes that have answered.
    pub fn reports(&self) -> impl Iterator<Item = &NodeStatus> {
        std::iter::once(&self.node).chain(&self.others)
    }

    /// Removes the names of keys, which only administrators may see.
    pub fn hide_keys(&mut self) {
        let nodes = std::iter::once(&mut self.node).chain(&mut self.others);
        let names = nodes.filter_map(|node| node.vitals.as_mut()).flat_map(|vitals| {
            let longest = vitals.garbage_collection.longest.iter_mut().map(|value| &mut value.name);
            longest.chain(vitals.oversized_keys.iter_mut().map(|key| &mut key.name))
        });
        if names.filter_map(Option::take).count() > 0 && !self.findings.is_empty() {
            self.evaluate_rules();
        }
    }

    /// Evaluates the rules and replaces [`findings`](Self::findings).
    pub fn evaluate_rules(&mut self) {
        // Only the reports of all voters show that restarts block consensus.
        if let Some(blocked) = rules::consensus_blocked(self)
            && let Some(membership) = self.capabilities.iter_mut().find(|it| it.name == MEMBERSHIP)
        {
            membership.state = CapabilityState::Unavailable;
            membership.reason = Some(blocked.what);
        }

        self.findings = rules::findings(self);
    }

    /// Marks a member as down, for a caller that knows it before the failure detector does.
    pub fn mark_down(&mut self, name: &str) {
        if let Some(member) = self.members.iter_mut().find(|member| member.name == name) {
            DOWN.clone_into(&mut member.state);
        }
    }
}

impl HintsFor {
    /// Returns the delivery rate and remaining time as the end of a sentence; empty while no hints are delivered.
    pub fn pace(&self) -> String {
        match self.hints.checked_div(self.per_s) {
            Some(left_s) => {
                let left = HumanDuration(Duration::from_secs(left_s.max(1)));
                format!("; {} a second are handed off, which takes another {left}", HumanCount(self.per_s))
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
        asked.merge(&other);
        assert_eq!((asked.members[1].hints_kept, asked.cluster.hints_outstanding), (5, 17));
        other.cluster.lineage = Some("another".into());
        other.node.hints.clear();
        asked.merge(&other);
        assert_eq!(asked.cluster.hints_outstanding, 17);
    }

    #[test]
    fn a_reader_ignores_fields_that_it_does_not_know() {
        let mut json = serde_json::to_value(sample()).unwrap();
        json["cluster"]["mood"] = "fine".into();
        assert_eq!(serde_json::from_value::<Status>(json).unwrap(), sample());
    }
}
