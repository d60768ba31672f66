//! The node runtime and its public API: startup, membership changes, status and shutdown.
//!
//! [`Cluster::builder`] collects the application's services. [`Builder::start`] opens the data directory and the store,
//! bootstraps or joins a cluster, and starts the lanes and background tasks. It returns a [`Cluster`], this node's
//! handle to the cluster, from which the application gets its [`Service`]s.
//!
//! A node answers no request until it has verified that the data directory is its own, is intact and belongs to this
//! cluster. It announces its services only after it has counted the hints that it holds.

mod availability;
mod catalog;
mod config;
mod consensus;
mod context;
mod deprecated;
mod feeds;
mod full_merge;
mod gc_horizon;
mod lifecycle;
mod links;
mod membership;
mod operator;
pub(crate) mod peers;
mod planner;
mod properties;
mod registers;
mod replica_moves;
mod reports;
mod resources;
mod salvage;
mod upgrades;
mod vnodes;

pub use crate::dispatch::LongHistory;
pub use crate::{
    dispatch::{NodeState, OutboundHeldError, request_trace::RequestTrace},
    replication::{Carries, Travels},
    vnode::load::hot_keys::Traffic,
};
pub use availability::{
    policy::ReplacementPolicy,
    readiness::UnreadyError,
    replicas::{ImpairedMember, ReplicaFault, ReplicaHealth},
};
pub use catalog::CatalogUse;
pub use config::{Founding, NodeConfig, Origin, REPLICAS_DEFAULT};
pub use consensus::{
    driver::ChangeError,
    forks::{DroppedBranch, Fork, ForkResolution},
    recovering::Recovered,
    spreading::StateSpread,
};
pub(crate) use lifecycle::background::Role;
pub use lifecycle::start::{Builder, StartError};
pub use links::{LinkChange, LinkError, LinkOffer, LinkStatus, LinkWay};
pub use membership::{
    commands::{
        CommandError, CommandExecutor, MemberNames, PlanReport, StageOutcome, StagedChange, VotersDown,
    },
    discovery::PeerDirectory,
    events::{MemberEvent, MemberEvents},
    hosts::{Host, HostPort, ParseHostError},
    joining::JoinError,
    leaving::Departure,
    members::{Members, PlanView, PlannedMember, Transfer, Transfers},
    removed::MissingData,
    ring_changes::FallbackBound,
};
pub use operator::Operator;
pub use peers::time::ClusterTime;
pub use planner::{PlanObstacle, UnsafeStopError};
pub use properties::{Properties, PropertySets};
pub use registers::RegisterStatus;
pub use replica_moves::{MovePhase, MoveProgress, MoveStep, ReplicaMove, ReplicaMoves};
pub use reports::{
    collection::CollectionStatus,
    explanation::{Bottleneck, Explanation, ReplicaTimes},
    garbage::GarbageSearchError,
    hot_keys::{HotKey, HotSpots},
    network::NetworkStatus,
    oversized::OversizedKey,
    repairs::{MemberRepair, PartitionRepair, Repairs},
    ring_events::RingEvents,
    ring_view::{RingView, ServedSlot, SlotView},
    routes::{RouteMember, Routes},
    staleness::{Observation, Probe},
    status::{MemberState, MemberStatus, NodeStatus, StartPhase, StoreState, is_disk_failure},
};
pub use resources::Resources;
pub use salvage::{SalvageError, Salvaged};
pub use upgrades::Upgrade;
pub use vnodes::VnodeStatus;

use crate::{
    causal::{Horizon, later_than},
    cause::Cause,
    consensus::{DecidedState, PropertySet, Root},
    dispatch::Shared,
    env::{TaskHandle, WorkLost, wake_in_order},
    membership::{
        DataDir, DataDirError,
        gossip::{Facts, Load},
    },
    request::{Service, Table},
    ring::Occupant,
    table::{Entry, Keyed},
    thread_safe,
    topology::{Member, Topology},
    vnode::{NodeClock, Vnode, schema::former},
};
use consensus::Consensus;
use futures_util::FutureExt as _;
use lifecycle::life::Life;
use links::Links;
use parking_lot::Mutex;
use peers::{health::Health, reluctance::Reluctance, time::PeerTimes, time_polls::NodeTime};
use rondel_proto::{
    hello::Hello,
    id::{Hlc, NodeId},
};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

/// How long shutdown waits for the voters to remove a decommissioned node.
const REMOVED_WITHIN: Duration = Duration::from_secs(30);
/// How often the node records that it is alive.
const ALIVE_PERIOD: Duration = Duration::from_secs(60);
/// The shortest interval between writes of the clock's durable upper bound: half of that bound's lead.
const HORIZON_PERIOD: Duration = Duration::from_millis(Horizon::LEAD_MS / 2);
/// The pause before a small file's write is retried after the disk was full or file descriptors ran out.
const SHORTAGE_PAUSE: Duration = Duration::from_secs(1);
/// The longest out-of-service reason that is gossiped.
const REASON_CHARS_MAX: usize = 1000;

/// A node's handle to its cluster. Cheap to clone.
///
/// Any node can send any request, through the handle of a type that was added to its [`Builder`]: [`service`](Self::service),
/// [`table`](Self::table), [`entities`](Self::entities), [`registers`](Self::registers) or [`tasks`](Self::tasks). Take time,
/// randomness and concurrency from [`env`](Self::env), so that the same code runs in a simulation.
#[derive(Clone)]
pub struct Cluster(Arc<Node>);

impl std::fmt::Debug for Cluster {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "Cluster(node {})", self.0.shared.me)
    }
}

pub(crate) struct Node {
    pub(crate) shared: Arc<Shared>,
    life: Life,
    health: Health,
    reluctance: Reluctance,
    disk: availability::disk::DiskMonitor,
    time: NodeTime,
    peer_times: PeerTimes,
    consensus: Consensus,
    data: Arc<DataDir>,
    clock: Arc<NodeClock>,
    name: String,
    founder_token: Mutex<Option<String>>,
    hello: Hello,
    /// The offset that is added to the store's batch count, to make up for batches lost in a rollback.
    lead: AtomicU64,
    members: watch::Sender<Members>,
    /// The property sets of all services.
    catalog: watch::Sender<Arc<Vec<PropertySet>>>,
    links: Links,
    replica_moves: replica_moves::ReplicaMovesSlot,
    addresses: Mutex<membership::addresses::AddressBook>,
    /// The addresses of this node's listeners, as it gossips them.
    advertised: Mutex<Vec<crate::membership::gossip::Address>>,
    /// Held while this node enables registers, so that concurrent first writes propose that once.
    enabling_registers: tokio::sync::Mutex<()>,
    tasks: Mutex<Vec<TaskHandle>>,
    departure: membership::leaving::DepartureState,
    member_history: Mutex<availability::history::MemberHistory>,
    /// Whether this node is committing that a removed member has returned.
    is_recording_return: AtomicBool,
    /// See [`Builder::rebalance_automatically`].
    rebalances: bool,
    /// False only in tests that keep the cluster state in an earlier format.
    leaves_earlier_formats: bool,
    /// Whether [`Cluster::readiness`] has found the node complete since its start.
    was_ready: tokio::sync::Mutex<bool>,
    contexts: context::Contexts,
}

thread_safe!(Node {
    shared,
    life,
    health,
    reluctance,
    disk,
    time,
    peer_times,
    consensus,
    data,
    clock,
    name,
    founder_token,
    hello,
    lead,
    members,
    catalog,
    links,
    replica_moves,
    addresses,
    advertised,
    enabling_registers,
    tasks,
    departure,
    member_history,
    is_recording_return,
    rebalances,
    leaves_earlier_formats,
    was_ready,
    contexts
});

impl Cluster {
    /// Returns the node's data directory. An application may keep files in a subdirectory of it.
    #[must_use]
    pub fn data_dir(&self) -> &std::path::Path {
        self.0.data.path()
    }

    /// Returns the service for a vnode type that was added to the builder.
    ///
    /// # Panics
    /// If the service was not added. This is a bug in the application, and shows on its first start.
    #[must_use]
    pub fn service<V: Vnode>(&self) -> Service<V> {
        self.service_named(V::NAME)
    }

    pub(crate) fn service_named<V: Vnode>(&self, name: &str) -> Service<V> {
        let services = &self.0.shared.master.services;
        let index = services.iter().position(|service| service.name == name);
        let Some(index) = index else {
            panic!("service `{name}` was not given to the builder: add `.service::<…>(config)`")
        };
        Service::new(self.0.shared.clone(), index)
    }

    pub(crate) fn assert_added(&self, name: &str, remedy: &str) {
        assert!(self.has_service(name), "`{name}` was not given to the builder: add `{remedy}`");
    }

    pub(crate) fn has_service(&self, name: &str) -> bool {
        self.0.shared.master.services.iter().any(|service| service.name == name)
    }

    /// Returns the table for an entry type that was added to the builder.
    ///
    /// # Panics
    /// If the table was not added, like [`Cluster::service`].
    #[must_use]
    pub fn table<E: Entry>(&self) -> Table<E> {
        self.assert_added(E::NAME, ".table::<…>(Durable)");
        self.service::<Keyed<E>>()
    }

    /// Returns this node's id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.shared.me
    }

    /// Returns this node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns the address on which this node listens for requests from other nodes.
    #[must_use]
    pub fn listen_addr(&self) -> SocketAddr {
        self.0.shared.transport.local_addr()
    }

    /// Returns the environment that the node runs in. Unlike the one given to the builder, it shows the cluster's time.
    #[must_use]
    pub fn env(&self) -> &crate::env::Env {
        &self.0.shared.env
    }

    /// Returns the threads on which this node runs stages. Applications can use them for other long computations.
    #[must_use]
    pub fn job_threads(&self) -> &crate::pipe::JobThreads {
        &self.0.shared.stages.threads
    }

    /// Returns the minimum time for which tombstones are kept: [`NodeConfig::reap_after`].
    #[doc(alias = "tombstone garbage collection")]
    #[must_use]
    pub fn reap_after(&self) -> Duration {
        self.0.shared.gc.grace_period
    }

    /// Returns this node's upper bound on request deadlines: [`NodeConfig::deadline_max`].
    #[must_use]
    pub fn deadline_max(&self) -> Duration {
        self.0.shared.requests.deadline_max
    }

    /// Returns the join token for the initial members, or `None` unless this node bootstrapped the cluster.
    #[must_use]
    pub fn join_token(&self) -> Option<String> {
        self.0.founder_token.lock().clone()
    }

    /// Subscribes to the node's lifecycle state.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<NodeState> {
        self.0.shared.lifecycle.state.subscribe()
    }

    /// Whether the node is out of service only because its disk was full or the process ran out of file descriptors. No
    /// data is lost, and the node serves again if it is restarted after the shortage.
    #[must_use]
    pub fn is_out_of_resources(&self) -> bool {
        let progress = self.0.shared.durable.progress();
        let failed = progress.borrow().failed.as_ref().is_some_and(crate::store::StoreError::is_shortage);
        failed && self.0.shared.withdrawn().is_some()
    }

    /// Waits until the node is ready for client requests.
    ///
    /// # Errors
    /// The reason, if the node has gone out of service or has stopped.
    #[doc(alias = "ready")]
    pub async fn serving(&self) -> Result<(), String> {
        let mut state = self.state();
        loop {
            match &*state.borrow_and_update() {
                NodeState::Serving => return Ok(()),
                NodeState::Failed(why) => return Err(why.clone()),
                NodeState::Stopped => return Err("the node has been stopped".into()),
                NodeState::Starting | NodeState::Forming { .. } | NodeState::Meeting { .. } => {}
            }
            if wake_in_order(state.changed()).await.is_err() {
                return Err("the node has been stopped".into());
            }
        }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.0.shared
    }

    /// Returns this node's status, and its view of the other members.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.0.status()
    }

    /// Returns the number of hints that this node holds for each owner. Cheaper than [`Cluster::status`], which
    /// includes them.
    #[doc(alias = "hinted handoff")]
    #[must_use]
    pub fn hints(&self) -> Vec<(NodeId, u64)> {
        self.0.hints()
    }

    /// Whether, at its last start, this node had been started more than three times within an hour.
    #[must_use]
    pub fn was_started_often(&self) -> bool {
        self.0.reluctance.started_often()
    }

    /// Returns the members at whose address a different node answers, or that belong to another cluster.
    #[must_use]
    pub fn mismatched_members(&self) -> Vec<NodeId> {
        self.0.shared.transport.mismatched_members()
    }

    /// Returns the members whose bulk address this node has repeatedly failed to reach. Hinted handoff and anti-entropy
    /// with them are stalled.
    #[must_use]
    pub fn unreachable_for_transfers(&self) -> Vec<NodeId> {
        self.0.shared.bulk.unreachable()
    }

    /// Updates the gauges. Call it before a metrics scrape.
    pub fn refresh_metrics(&self) {
        self.0.publish_metrics();
    }

    /// Shuts the node down gracefully: stops accepting requests, finishes those in flight, syncs and closes the store,
    /// and releases the data directory. It first tells the other members, so that their requests go elsewhere.
    ///
    /// A node that has [left](Cluster::left) first waits up to 30 s for the voters to remove it. Running
    /// [tasks](crate::task) get 5 s to finish, and singletons release their leases.
    pub async fn shutdown(&self) {
        if *self.0.shared.lifecycle.left.borrow() {
            let mut state = self.state();
            let removed = state.wait_for(|state| *state == NodeState::Stopped);
            // After a timeout the node stays a member, and an operator must remove it by force.
            let _ = self.env().timeout(REMOVED_WITHIN, removed).await;
        }
        self.0.shutdown().await;
    }
}

impl Node {
    fn answers_members(&self) -> bool {
        self.shared.state().answers_members()
    }

    fn occupant(&self) -> Occupant {
        Occupant { node: self.shared.me, store: self.data.store() }
    }

    /// Applies a newly committed cluster state.
    fn learnt(self: &Arc<Self>, state: &Arc<DecidedState>, root: Root) {
        let me = self.occupant();
        if state.format >= crate::consensus::FORMAT_OF_FINALIZE {
            self.shared.transport.require_format(state.format);
            self.shared.bulk.require_format(state.format);
        }
        self.address_book().set_members(&self.shared, state);
        let hello = Hello { lineage: state.lineage, epoch: state.epoch, root: root.0, ..self.hello.clone() };
        for transport in [&self.shared.transport, &self.shared.bulk] {
            transport.set_hello(hello.clone());
        }
        self.members.send_replace(Members {
            epoch: state.epoch,
            members: state.topology.members.clone(),
            voters: state.voters.iter().map(|voter| voter.node).collect(),
        });
        self.catalog.send_if_modified(|known| {
            let changed = **known != state.catalog;
            if changed {
                *known = Arc::new(state.catalog.clone());
            }
            changed
        });
        let mut services = self.shared.master.services.iter();
        if let Some(of) = services.find(|of| of.is_overtaken(state)) {
            self.fail(&format!(
                "the cluster keeps the items of `{}` in a schema version that this program does not know: \
                 start the program that the other members run",
                of.name
            ));
        }
        let mut services = self.shared.master.services.iter();
        if let Some(of) = services.find(|of| of.wire != former::wire_of(of, &state.layouts_of(of.name))) {
            self.fail(&format!(
                "when this node was started, it had not heard yet that the cluster keeps the items of `{}` \
                 in another schema version. Now it has: start it again",
                of.name
            ));
        }
        let is_there = |of: Occupant| state.member(of.node).is_some_and(|member| member.store == of.store);
        let known = self.shared.topology();
        if known.is_some_and(|known| !known.members.values().all(|member| is_there(member.occupant))) {
            self.shared.handoff.missed_writes.note_lost_hint_holder();
            self.shared.anti_entropy.comparisons.ask(None);
        }
        let topology = topology_of(state, root, me);
        if let Some(why) = topology.as_ref().and_then(|topology| self.conflicting_vnodes(topology)) {
            self.fail(&why);
        }
        match topology {
            Some(topology) => self.shared.set_topology(Arc::new(topology)),
            None => self.go_on_forming(state),
        }
        let members: Vec<NodeId> = state.topology.members.iter().map(|member| member.node).collect();
        self.reluctance.set_members(&members);
        self.health.set_members(&self.shared, &state.topology.members);
        // A decommissioned node learns of its removal from the voter that it asked, and has no data left.
        if state.is_formed() && state.member(me.node).is_none() && !*self.shared.lifecycle.left.borrow() {
            self.fail_as_removed();
        }
        self.life.decided(state);
    }

    /// Whether this node avoids coordination. Also publishes the result to local request routing.
    fn is_reluctant(&self) -> bool {
        let reluctant = self.life.stops()
            || self.shared.refuses_durable_writes()
            || self.reluctance.is_reluctant(self.shared.env.now());
        self.shared.routing.is_reluctant.store(reluctant, Ordering::Relaxed);
        reluctant
    }

    fn own_facts(&self) -> Facts {
        let serving = self.answers_members();
        let services = self.shared.master.services.iter().filter(|service| !service.is_former());
        let codes = services.map(|service| service.code);
        let topology = self.shared.topology();
        let hints =
            topology.as_ref().map(|topology| self.shared.handoff.hints.by_node(topology)).unwrap_or_default();
        let (lineage, epoch, root) =
            topology.map(|topology| (topology.lineage, topology.epoch, topology.root)).unwrap_or_default();
        Facts {
            boot: self.hello.boot,
            nonce: self.hello.nonce,
            store: self.data.store(),
            addrs: [self.advertised(), self.store_condition().to_gossip(), self.home_gossip()].concat(),
            services: if serving { codes.collect() } else { Vec::new() },
            lineage,
            epoch,
            root,
            format: self.hello.format,
            load: Load::default(),
            hints: hints.into_iter().collect(),
            reluctant: self.is_reluctant(),
            lacking_ppm: match self.shared.memory.has_gaps() {
                true => 1_000_000,
                false => u32::try_from(self.shared.durable.stats().gap_ppm).unwrap_or(u32::MAX),
            },
            withdrawn: self.shared.withdrawn().as_deref().map(cut).unwrap_or_default(),
        }
    }

    /// Periodically records in the data directory that the node is alive.
    async fn run_alive(self: Arc<Self>) {
        loop {
            let now_ms = self.shared.env.unix_ms();
            let now = later_than(self.clock.last(now_ms), now_ms, []);
            if !self.record(move |data| data.set_alive(now)).await {
                return;
            }
            self.shared.env.sleep(ALIVE_PERIOD).await;
            lifecycle::uptime::keep(&self);
        }
    }

    /// Persists an upper bound for the clock before the clock reaches it. Writes on demand, at most once a second.
    async fn run_clock(self: Arc<Self>) {
        let mut horizon = Horizon::resume(self.data.clock_bound());
        loop {
            let now_ms = self.shared.env.unix_ms();
            if NodeClock::is_future(horizon.durable(), now_ms) {
                horizon = Horizon::resume(Hlc(0));
            }

            if let Some(next) = horizon.due(self.clock.last(now_ms), now_ms) {
                if !self.record(move |data| data.replace_clock_bound(next)).await {
                    return;
                }
                horizon.made_durable(next);
                self.clock.set_horizon(horizon);
            }
            self.shared.env.sleep(HORIZON_PERIOD).await;
            self.clock.is_near().await;
        }
    }

    /// Updates the data directory's metadata record. Returns false if the write failed.
    async fn record(
        &self,
        change: impl Fn(&DataDir) -> Result<(), DataDirError> + Copy + Send + 'static,
    ) -> bool {
        let recorded = self
            .write_durably(|| {
                let data = self.data.clone();
                move || change(&data)
            })
            .await;
        if let Ok(Err(error)) = &recorded {
            self.fail(&format!("{}: {error}", Cause::DirectoryUnwritable));
        }
        !matches!(recorded, Ok(Err(_)))
    }

    /// Writes a small durable file, and retries while the disk is full or file descriptors are exhausted.
    async fn write_durably<W>(&self, write: impl Fn() -> W) -> Result<Result<(), DataDirError>, WorkLost>
    where
        W: FnOnce() -> Result<(), DataDirError> + Send + 'static,
    {
        loop {
            match self.disk.writes.watch(self.shared.env.block(write())).await {
                Ok(Err(error)) if error.is_shortage() && !self.life.stops() => {
                    tracing::warn!(%error, "the node is deferring its writes");
                    self.shared.env.sleep(SHORTAGE_PAUSE).await;
                }
                written => return written,
            }
        }
    }

    /// Takes the node out of service if the store fails.
    async fn run_store_watch(self: Arc<Self>) {
        let mut progress = self.shared.durable.progress();
        loop {
            let failed = progress.borrow_and_update().failed.clone();
            if let Some(error) = failed {
                // The lifecycle task reports a panic, which says more than the store's error.
                if self.shared.env.essential_panic().now_or_never().is_none() {
                    self.fail(&format!("{}: {error}", Cause::StoreStopped));
                }
                return;
            }
            if progress.changed().await.is_err() {
                return;
            }
        }
    }

    /// Stops accepting requests, finishes those in flight, syncs the store, and releases the data directory.
    async fn close(&self) {
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        let drain = Duration::from_secs(2);
        futures_util::future::join(
            self.shared.transport.close(drain),
            self.shared.drain_large_requests(drain),
        )
        .await;
        self.shared.bulk.close(Duration::from_millis(100)).await;
        self.shared.master.close_vnodes().await;
        lifecycle::uptime::keep(self);
        if let Err(error) = self.shared.durable.close().await {
            tracing::error!(%error, "the store did not close cleanly; what was acknowledged is durable all the same");
        }
        self.shared.master.end().await;
        self.consensus.driver.end().await;
        self.restore_state_files().await;
        let data = self.data.clone();
        // If the work is lost, dropping the node releases the directory.
        let _ = self.shared.env.block(move || data.release()).await;
        tracing::info!(node = %self.shared.me, "the node has stopped");
    }
}

/// Truncates an out-of-service reason for gossip.
fn cut(why: &str) -> String {
    why.chars().take(REASON_CHARS_MAX).collect()
}

fn topology_of(state: &Arc<DecidedState>, root: Root, me: Occupant) -> Option<Topology> {
    let placement = state.topology.placement.clone()?;
    let member = |member: &crate::consensus::Member| {
        let addr = member.addr.parse().ok()?;
        let bulk_addr = member.bulk_addr.parse().ok()?;
        let of = Member {
            occupant: member.occupant(),
            name: member.name.clone(),
            addr,
            bulk_addr,
            fingerprint: member.fingerprint,
            zone: member.zone.clone(),
            valid: member.status == crate::consensus::MemberStatus::Valid,
        };
        Some((member.node, of))
    };
    let members: BTreeMap<NodeId, Member> = state.topology.members.iter().filter_map(member).collect();
    let decided = (state.lineage, state.epoch, root.0);
    Some(Topology::new(decided, state.topology.name.clone(), members, placement, me).with_target(state))
}
