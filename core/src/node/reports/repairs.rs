//! Anti-entropy status for operators: collects each member's results of comparing its replicas.

use crate::{
    anti_entropy::exchange,
    node::{Node, Operator},
};
use rondel_proto::{id::NodeId, message, wire};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// A comparison that last succeeded longer ago than this is reported as blocked by the peer. The limit is
/// multiplied by the number of rounds that it takes to visit all peers.
const LATELY: Duration = Duration::from_secs(60);

/// Asks a member for its anti-entropy status.
#[message(id = 39, reply = RepairReport, crate = rondel_proto, released = none)]
pub(crate) struct AskRepair {
    /// Also start a comparison of `partition` now.
    now: bool,
    /// One partition, or `None` for all.
    partition: Option<u16>,
}

/// A member's anti-entropy status.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Default)]
pub(crate) struct RepairReport {
    partitions: Vec<ReportedPartition>,
    /// Members with which no recent comparison has succeeded.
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

/// The status of anti-entropy and tombstone garbage collection on one member.
#[doc(alias = "anti-entropy")]
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberRepair {
    /// The status of each partition that the member shares with other owners.
    pub partitions: BTreeMap<u16, PartitionRepair>,
    /// The members with which no recent comparison has succeeded.
    pub waits_for: Vec<NodeId>,
    /// The number of items that anti-entropy has fetched since the member started.
    pub rows: u64,
    /// The size of the fetched items, in bytes.
    pub bytes: u64,
    /// The number of tombstones and expired items that the member has collected from all owners since it started, plus
    /// the items whose version vectors it has pruned.
    pub removed: u64,
    /// The number of items that are due for collection, but wait for a member that is down or has an older version.
    pub removable: u64,
    /// The members that are down and block garbage collection.
    pub held_up_by: Vec<NodeId>,
}

/// The anti-entropy status of one partition on one member.
#[doc(alias = "anti-entropy")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PartitionRepair {
    /// The time since the replica last matched all other owners, apart from writes in flight. `None` if it has not yet.
    pub alike: Option<Duration>,
    /// The number of hash tree leaves (65,536ths of the ring) that differed in the last comparison.
    pub differing: u32,
}

/// The anti-entropy status of a cluster.
#[doc(alias = "anti-entropy")]
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Repairs {
    /// The status of each member that answered.
    pub members: BTreeMap<NodeId, MemberRepair>,
    /// Members that did not answer.
    pub silent: Vec<NodeId>,
}

impl Operator<'_> {
    /// Returns the anti-entropy status of every member.
    #[doc(alias = "anti-entropy")]
    pub async fn repairs(self) -> Repairs {
        self.0.repairs(&AskRepair { now: false, partition: None }).await
    }

    /// Starts an anti-entropy round on every member, for one partition or for all. Rounds also run by themselves every
    /// few seconds. Poll [`Operator::repairs`] for the result.
    #[doc(alias = "anti-entropy")]
    pub async fn repair_now(self, partition: Option<u16>) -> Repairs {
        self.0.repairs(&AskRepair { now: true, partition }).await
    }
}

impl Node {
    async fn repairs(self: &Arc<Self>, ask: &AskRepair) -> Repairs {
        let state = self.consensus.driver.state();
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

    pub(crate) fn repair_report(&self, AskRepair { now, partition }: &AskRepair) -> RepairReport {
        let comparisons = &self.shared.anti_entropy.comparisons;
        if *now {
            comparisons.ask(*partition);
        }
        let at = self.shared.env.now();
        let (mut partitions, mut waits_for) = (BTreeMap::<u16, ReportedPartition>::new(), Vec::new());
        // Results from before a ring split describe other ranges.
        let (mut all, bits) = (comparisons.all(), self.shared.topology().map(|it| it.placement().bits));
        all.retain(|(_, partition, _), _| Some(partition.bits()) == bits);
        let peers: BTreeSet<NodeId> = all.keys().map(|(.., with)| *with).collect();
        let rounds = u32::try_from(peers.len().div_ceil(exchange::PEERS_PER_ROUND_MAX)).unwrap_or(u32::MAX);
        for ((_, partition, with), comparison) in all {
            let partition = partition.index();
            let alike = comparison.alike_at.map(|alike| at.saturating_duration_since(alike));
            let alike_ms = alike.map(|alike| u64::try_from(alike.as_millis()).unwrap_or(u64::MAX));
            if comparison.differing == 0 && alike.is_none_or(|alike| alike > LATELY * rounds) {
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
