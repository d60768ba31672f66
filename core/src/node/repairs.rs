//! How alike the replicas are, for operators: what every member says of its comparisons with the others.

use super::{Cluster, Node};
use crate::anti_entropy::exchange;
use rondel_proto::{id::NodeId, message, wire};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A comparison that is older than this waits for somebody.
const LATELY: Duration = Duration::from_secs(60);

/// Asks a member how alike its replicas are.
#[message(id = 39, reply = RepairReport, crate = rondel_proto, released = none)]
pub(super) struct AskRepair {
    /// Compare first what is named by the next field.
    now: bool,
    /// A partition, or all of them.
    partition: Option<u16>,
}

/// What a member has found.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Default)]
pub(super) struct RepairReport {
    partitions: Vec<ReportedPartition>,
    /// Members that it can't compare itself with.
    waits_for: Vec<NodeId>,
    rows: u64,
    bytes: u64,
    removed: u64,
    removable: u64,
    held_up_by: Vec<NodeId>,
}

#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq)]
struct ReportedPartition {
    partition: u16,
    alike_ms: Option<u64>,
    differing: u32,
}

/// How alike one member's replicas are to those of the others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberRepair {
    /// By partition that it owns with others.
    pub partitions: BTreeMap<u16, PartitionRepair>,
    /// Members that it has not been able to compare itself with lately.
    pub waits_for: Vec<NodeId>,
    /// Items that it lacked and has fetched since its start.
    pub rows: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Tombstones and expired items that it has had removed for good since its start, from all owners, and items that were
    /// freed of old history.
    pub removed: u64,
    /// Such items that could go, and wait for a member that is down or holds something older.
    pub removable: u64,
    /// Members that are down: without them nothing is removed.
    pub held_up_by: Vec<NodeId>,
}

/// How alike a member's replica of one partition is to those of the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PartitionRepair {
    /// How long ago it was last found to hold the same as every other owner, but for writes on their way; none if that has
    /// not been yet.
    pub alike: Option<Duration>,
    /// Cells (65,536ths of the ring) that differed when they were last compared.
    pub differing: u32,
}

/// How alike the replicas of a cluster are.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Repairs {
    /// By member.
    pub members: BTreeMap<NodeId, MemberRepair>,
    /// Members that did not answer.
    pub silent: Vec<NodeId>,
}

impl Cluster {
    /// How alike the replicas are, as every member has found.
    pub async fn repairs(&self) -> Repairs {
        self.0.repairs(&AskRepair { now: false, partition: None }).await
    }

    /// Has every member compare a partition with its other owners now, or all partitions, and fetch what it lacks. It does so
    /// anyway, every few seconds: see [`Cluster::repairs`] for the result.
    pub async fn repair_now(&self, partition: Option<u16>) -> Repairs {
        self.0.repairs(&AskRepair { now: true, partition }).await
    }
}

impl Node {
    async fn repairs(self: &Arc<Self>, ask: &AskRepair) -> Repairs {
        let state = self.sequence.state().await;
        let peers = self.shared.peers();
        let mut repairs = Repairs::default();
        for member in &state.topology.members {
            let report = match member.node {
                me if me == self.shared.me => Some(self.repair_report(ask)),
                other if !peers.get(&other).is_some_and(|peer| peer.up) => None,
                other => self.ask(other, ask).await.ok(),
            };
            match report {
                Some(report) => drop(repairs.members.insert(member.node, report.into())),
                None => repairs.silent.push(member.node),
            }
        }
        repairs
    }

    pub(super) fn repair_report(&self, AskRepair { now, partition }: &AskRepair) -> RepairReport {
        let comparisons = &self.shared.anti_entropy.comparisons;
        if *now {
            comparisons.ask(*partition);
        }
        let at = self.shared.env.now();
        let (mut partitions, mut waits_for) = (BTreeMap::<u16, ReportedPartition>::new(), Vec::new());
        for ((_, partition, with), comparison) in comparisons.all() {
            let alike = comparison.alike_at.map(|alike| at.saturating_duration_since(alike));
            let alike_ms = alike.map(|alike| u64::try_from(alike.as_millis()).unwrap_or(u64::MAX));
            if comparison.differing == 0 && alike.is_none_or(|alike| alike > LATELY) {
                waits_for.push(with);
            }
            let reported = partitions.entry(partition).or_insert(ReportedPartition {
                partition,
                alike_ms: Some(0),
                differing: 0,
            });
            reported.alike_ms = reported.alike_ms.zip(alike_ms).map(|(one, other)| one.max(other));
            reported.differing += comparison.differing;
        }
        // After a start nothing has been compared yet.
        for partition in self.shared.topology().iter().flat_map(|topology| exchange::partitions(topology)) {
            let unknown = ReportedPartition { partition, alike_ms: None, differing: 0 };
            partitions.entry(partition).or_insert(unknown);
        }
        waits_for.sort_unstable();
        waits_for.dedup();
        let (rows, bytes) = comparisons.fetched_so_far();
        let (removed, removable, held_up_by) = self.shared.gc.progress.figures();
        let partitions = partitions.into_values().collect();
        RepairReport { partitions, waits_for, rows, bytes, removed, removable, held_up_by }
    }
}

impl From<RepairReport> for MemberRepair {
    fn from(report: RepairReport) -> Self {
        let partition = |of: ReportedPartition| {
            let alike = of.alike_ms.map(Duration::from_millis);
            (of.partition, PartitionRepair { alike, differing: of.differing })
        };
        Self {
            partitions: report.partitions.into_iter().map(partition).collect(),
            waits_for: report.waits_for,
            rows: report.rows,
            bytes: report.bytes,
            removed: report.removed,
            removable: report.removable,
            held_up_by: report.held_up_by,
        }
    }
}
