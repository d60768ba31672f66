//! The shared context of a node's lanes.

use crate::{
    env::Env,
    ring::{Arcs, Bits, Partition},
    store::{RowKey, Store},
    topology::Topology,
    vnode::{
        StalenessReport,
        acceptors::Acceptors,
        ctx::DotSource,
        deferred::DeferredWork,
        fetch::FetchOptions,
        garbage::{expiry::ExpiryTallies, histories::Histories},
        handle::Storage,
        ledger::HintLedger,
        marks::Marks,
        missed::MissedWrites,
        notify::{audience::WatchRegistry, followers::Followers},
        oversized::OversizedRows,
        service::ErasedService,
        time::uptime::Uptime,
    },
};
use rondel_proto::id::{NodeId, Position};
use rondel_spool::RowBudget;
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};
use tokio::sync::watch;

/// The node, as its lanes see it.
pub struct LaneContext {
    pub env: Env,
    pub node: NodeId,
    pub services: Arc<Vec<ErasedService>>,
    pub dots: Arc<DotSource>,
    pub durable: Arc<dyn Store>,
    pub memory: Arc<dyn Store>,
    pub metrics: crate::metrics::LaneMetrics,
    pub hints: Arc<HintLedger>,
    pub missed: Arc<MissedWrites>,
    /// Whether each delta is checked against the whole item. Only tests enable this.
    pub audits_deltas: bool,
    pub topology: watch::Receiver<Option<Arc<Topology>>>,
    pub uptime: Arc<Uptime>,
    pub histories: Arc<Histories>,
    pub expiry: Arc<ExpiryTallies>,
    pub audience: Arc<WatchRegistry>,
    pub followers: Arc<Followers>,
    pub marks: Arc<Marks>,
    pub oversized: Arc<OversizedRows>,
    pub row_budget: Arc<RowBudget>,
    pub acceptors: Acceptors,
    /// Whether each write of a vnode's own state is checked against the keys that it names. Only tests enable this.
    pub audits_vnodes: bool,
    pub deferred: Arc<DeferredWork>,
    /// The number of lanes that share a service's partitions.
    pub lanes: usize,
    /// The ring size that assigns keys to lanes: the first that this process has seen. A split must not move a key to
    /// another lane, or two threads could update its row at once.
    pub lane_bits: OnceLock<Bits>,
    pub has_started: AtomicBool,
    pub is_stopping: AtomicBool,
}

/// Whether a node's vnodes may open by themselves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum NodePhase {
    /// The node's data has yet to pass its startup checks.
    #[default]
    Starting,
    Running,
    Stopping,
}

impl LaneContext {
    pub(crate) fn phase(&self) -> NodePhase {
        match (self.has_started.load(Ordering::Acquire), self.is_stopping.load(Ordering::Acquire)) {
            (_, true) => NodePhase::Stopping,
            (true, false) => NodePhase::Running,
            (false, false) => NodePhase::Starting,
        }
    }

    pub(crate) fn lane_bits(&self, seen: Partition) -> Bits {
        *self.lane_bits.get_or_init(|| seen.bits())
    }

    /// Returns the index of the lane that serves a position in `partition`. The lanes in tasks follow those on threads.
    pub(crate) fn lane_of(&self, service: usize, partition: Partition, position: Position) -> usize {
        let home = self.services[service].home;
        let partition = Partition::of(position, self.lane_bits(partition));
        let lane = usize::from(partition.index()).wrapping_add(home) % self.lanes;
        if self.services[home].has_short_handlers { self.lanes + lane } else { lane }
    }

    /// Returns the number of lanes of a service that owns its state.
    pub(crate) fn state_lanes(&self) -> usize {
        self.lanes.min(Bits::SMALLEST.count())
    }

    /// Returns the lane of such a service. It depends on no ring size, because a split may continue after a restart.
    pub(crate) fn state_lane_of(&self, partition: Partition) -> usize {
        usize::from(Partition::of(partition.first(), Bits::SMALLEST).index()) % self.state_lanes()
    }

    /// Returns whether `at` is in a lost range. All writes to a row go through its lane, so the lane can check after
    /// the lookup.
    pub(crate) fn is_gap(&self, service: &ErasedService, at: &RowKey) -> bool {
        self.store(service.storage).lacks(at.position)
    }

    /// Returns the staleness report that an owner attaches to its response to a fetch.
    pub(crate) fn lack(&self, wanted: FetchOptions, at: &RowKey) -> Option<StalenessReport> {
        // Without the report, owners that were down could form a quorum that misses an acknowledged write.
        let is_told = wanted.heedful && wanted.as_owner;
        is_told.then(|| self.missed.lacks(Arcs::at(at.position), self.env.now())).flatten()
    }

    pub(crate) fn store(&self, storage: Storage) -> &Arc<dyn Store> {
        match storage {
            Storage::Durable => &self.durable,
            Storage::Memory => &self.memory,
        }
    }
}
