//! Subsystem state of a running node, as [`Shared`](super::Shared) holds it.
//!
//! A new subsystem adds a struct here and one field to `Shared`.

use super::{
    Arrivals, Comparisons, Current, ExpiredItems, FallbackWrites, GcProgress, IndexProgress, LateWrites,
    Live, MAP_SHARDS, Migrated, NodeState, PeerStatus, Score, Watches, WriteSamples,
    coordination::Coordination, pacing::Pacing, write_batches::WriteBatch,
};
use crate::{
    consensus::Step,
    env::Pace,
    topology::Topology,
    vnode::{HintLedger, MissedWrites, Uptime},
};
use dashmap::DashMap;
use parking_lot::{Mutex, RwLock};
use rondel_proto::id::{NodeId, Position};
use rustc_hash::FxBuildHasher;
use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::{Duration, Instant},
};
use tokio::sync::{Notify, mpsc, watch};

/// Whether the node is ready, and its progress in leaving the cluster.
pub struct LifecycleState {
    /// True once the node has handed off all its data and clients should go elsewhere.
    pub left: watch::Sender<bool>,
    /// The node's current state, for example starting, serving or failed.
    pub state: watch::Sender<NodeState>,
    /// The node accepts no more client requests.
    pub is_closed: AtomicBool,
    /// The node was removed by force, and is handing its data to the remaining members.
    pub is_handing_over: AtomicBool,
    /// The node runs elsewhere than before, and does not know yet whether its cluster is a copy.
    pub is_away_from_home: AtomicBool,
    /// The node has taken itself out of service.
    pub(super) has_withdrawn: AtomicBool,
    /// The condition of this node's store, as of the last second.
    pub store: watch::Sender<super::StoreCondition>,
    /// A copy from `store` that every write reads.
    pub is_disk_hung: AtomicBool,
    pub coordination: Coordination,
}

impl Default for LifecycleState {
    fn default() -> Self {
        Self {
            left: watch::Sender::new(false),
            state: watch::Sender::new(NodeState::Starting),
            is_closed: AtomicBool::new(false),
            is_handing_over: AtomicBool::new(false),
            is_away_from_home: AtomicBool::new(false),
            store: watch::Sender::default(),
            is_disk_hung: AtomicBool::new(false),
            has_withdrawn: AtomicBool::new(false),
            coordination: Coordination::default(),
        }
    }
}

/// What the node knows of the other members.
pub struct PeerState {
    /// Signalled when a peer goes down, comes up, or turns out to have been away.
    pub changed: watch::Sender<()>,
    /// Wakes the gossip task when this node has news for its peers.
    pub gossip_due: Notify,
    /// Each peer's status, from the failure detector and gossip.
    pub(super) statuses: RwLock<Arc<BTreeMap<NodeId, PeerStatus>>>,
    /// An index of `statuses`.
    pub(super) hint_holders: RwLock<Arc<super::hint_holders::HintHolders>>,
    /// Each peer's response times, for replica selection and hedging.
    pub(super) scores: DashMap<(NodeId, super::SizeClass), Score, FxBuildHasher>,
    pub(crate) contacts: super::contacts::Contacts,
    /// The stalls that each peer has reported to this node. A peer without an entry has reported none.
    pub(super) stall_counts: DashMap<NodeId, crate::origin::StallCount, FxBuildHasher>,
}

impl Default for PeerState {
    fn default() -> Self {
        Self {
            changed: watch::Sender::new(()),
            gossip_due: Notify::new(),
            statuses: RwLock::default(),
            hint_holders: RwLock::default(),
            scores: DashMap::with_capacity_and_hasher_and_shard_amount(64, FxBuildHasher, MAP_SHARDS),
            contacts: super::contacts::Contacts::default(),
            stall_counts: DashMap::with_hasher_and_shard_amount(FxBuildHasher, MAP_SHARDS),
        }
    }
}

/// The topology by which requests are routed, and the channels to the consensus tasks that advance it.
pub struct RoutingState {
    /// The committed topology; `None` until the cluster is bootstrapped.
    pub(crate) topology: watch::Sender<Option<Arc<Topology>>>,
    /// This node is avoiding coordination.
    pub is_reluctant: AtomicBool,
    /// Steps of ownership handoff that this node wants consensus on.
    pub(super) proposed_steps: mpsc::UnboundedSender<Vec<Step>>,
    /// Peers that have shown that they know more of the consensus log than this node.
    pub(super) peers_ahead: mpsc::UnboundedSender<NodeId>,
}

impl RoutingState {
    pub fn new(
        topology: watch::Sender<Option<Arc<Topology>>>,
        proposed_steps: mpsc::UnboundedSender<Vec<Step>>,
        peers_ahead: mpsc::UnboundedSender<NodeId>,
    ) -> Self {
        Self { topology, is_reluctant: AtomicBool::new(false), proposed_steps, peers_ahead }
    }
}

/// What the coordinators of client requests share.
pub struct RequestState {
    /// The longest deadline that a request may have.
    pub deadline_max: Duration,
    /// Writes coordinated here that are acknowledged, or about to be, and that an owner still lacks.
    pub(crate) late_writes: LateWrites,
    /// Writes in flight that use a fallback because an owner was considered down.
    pub(crate) fallback_writes: FallbackWrites,
    /// Keys whose newest version this node has read since it may last have missed writes.
    pub(crate) fresh_keys: Current,
    /// The keys that applications on this node watch.
    pub watches: Watches,
    /// Sampled writes, for staleness prediction.
    pub write_samples: WriteSamples,
    /// The bulk writes that wait to be replicated.
    pub(super) write_batch: Mutex<WriteBatch>,
    /// When a batch of writes last timed out.
    pub(super) batch_timed_out_at: Mutex<Option<Instant>>,
}

impl RequestState {
    pub fn new(deadline_max: Duration) -> Self {
        Self {
            deadline_max,
            late_writes: LateWrites::default(),
            fallback_writes: FallbackWrites::default(),
            fresh_keys: Current::default(),
            watches: Watches::default(),
            write_samples: WriteSamples::default(),
            write_batch: Mutex::default(),
            batch_timed_out_at: Mutex::default(),
        }
    }
}

/// State of hinted handoff, ownership handoff and rebuild.
pub struct HandoffState {
    /// Counts of the hints that this node keeps, by slot.
    pub hints: Arc<HintLedger>,
    /// Wakes hinted handoff, for example when a peer comes up or slots change owners.
    pub hints_due: Notify,
    /// Shortens the pause of hinted handoff, because a request may be waiting for the hints.
    pub(crate) hints_awaited: Notify,
    /// Wakes stray cleanup.
    pub(crate) strays_due: Notify,
    /// Where this node may lack writes that other nodes accepted without it.
    pub missed_writes: Arc<MissedWrites>,
    /// Progress of the slots that are being handed to this node.
    pub incoming_slots: Arrivals,
    /// Priorities between clients, ownership handoff and stray replica cleanup.
    pub(crate) pacing: Pacing,
    /// Rate limit on background transfers. Anti-entropy, garbage collection, migration and replication share it.
    pub transfer_limit: Pace,
    /// Rate limit on fetching rows that the local store has lost.
    pub(crate) refill_limit: Pace,
    /// Held while this node pulls an oversized row, so that it assembles one at a time.
    pub(crate) oversized_turn: tokio::sync::Mutex<()>,
    /// The ranges that can't be rebuilt, because no owner has all their rows.
    pub lost_ranges: watch::Sender<Vec<RangeInclusive<Position>>>,
    /// At least one peer reports that it keeps hints for this node.
    pub(super) has_hints_on_peers: AtomicBool,
    /// The node has restarted, and has yet to fetch the rows in memory from some owner.
    pub lacks_memory_rows: AtomicBool,
}

impl HandoffState {
    pub fn new(
        hints: Arc<HintLedger>,
        missed_writes: Arc<MissedWrites>,
        transfer_limit: Pace,
        refill_limit: Pace,
    ) -> Self {
        Self {
            hints,
            hints_due: Notify::new(),
            hints_awaited: Notify::new(),
            strays_due: Notify::new(),
            missed_writes,
            incoming_slots: Arrivals::default(),
            pacing: Pacing::default(),
            transfer_limit,
            refill_limit,
            oversized_turn: tokio::sync::Mutex::default(),
            lost_ranges: watch::Sender::default(),
            has_hints_on_peers: AtomicBool::new(false),
            lacks_memory_rows: AtomicBool::new(false),
        }
    }
}

/// Schedule and results of anti-entropy.
pub struct AntiEntropyState {
    /// Pause between anti-entropy rounds.
    pub(crate) interval: Duration,
    /// The result of the last comparison of each partition's replicas.
    pub comparisons: Comparisons,
}

impl AntiEntropyState {
    pub fn new(interval: Duration) -> Self {
        Self { interval, comparisons: Comparisons::default() }
    }
}

/// State of tombstone garbage collection and of the stale replica check.
pub struct GcState {
    /// How long every owner must have held the same tombstone or expired item before it may be removed.
    pub grace_period: Duration,
    /// The clock that measures how long a row has been unchanged. It runs only while the node does.
    pub uptime: Arc<Uptime>,
    /// Progress of garbage collection, and whether the local store may be a stale copy.
    pub progress: GcProgress,
    /// The horizon that garbage collection wants committed, in milliseconds since 1970.
    pub wanted_horizon_ms: AtomicU64,
    /// Wakes the task that proposes the horizon.
    pub horizon_wanted: Notify,
}

impl GcState {
    pub fn new(grace_period: Duration, uptime: Arc<Uptime>) -> Self {
        Self {
            grace_period,
            uptime,
            progress: GcProgress::default(),
            wanted_horizon_ms: AtomicU64::new(0),
            horizon_wanted: Notify::new(),
        }
    }
}

/// Progress of background maintenance.
pub struct MaintenanceState {
    /// The expired items that the store still holds.
    pub expired: ExpiredItems,
    /// The shards of the ring whose secondary indexes are complete and verified.
    pub indexed: IndexProgress,
    /// The services whose rows all have the current schema version.
    pub migrated: Migrated,
}

/// State of cross-cluster replication.
#[derive(Default)]
pub struct ReplicationState {
    /// Recent writes, queued for linked clusters that poll for them.
    pub recent_writes: Live,
}
