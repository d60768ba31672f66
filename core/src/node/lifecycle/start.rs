//! Node startup: opens the data directory and the store, bootstraps or joins a cluster, and starts the tasks.

use super::{
    background::Background,
    life::Life,
    no_service::NoService,
    open_store::{NodeFiles, open_data_dir, open_store, tie_store},
    rollback, schema_check,
    take_part::take_part,
    uptime,
};
use crate::{
    consensus::PropertySet,
    dispatch::{
        AntiEntropyState, GcState, HandoffState, JobThreads, RegisterState, RequestState, RoutingState,
        Shared, SharedParts, Stages,
    },
    env::{Env, Pace, WorkLost},
    liveness::Liveness,
    membership::{
        DataDir, DataDirError,
        forming::FORMAT_READ,
        gossip::{Facts, FactsTooLong, Gossip},
    },
    metrics::{Metrics, SharedRecorder},
    node::{
        Cluster, HostPort, Node, NodeConfig, Resources, StartPhase,
        availability::history::MemberHistory,
        consensus::{
            Consensus, catch_up::LastCatchUp, driver::ConsensusDriver, finalizing, forks::Forks,
            safeguards::SafeguardsFile, voting::VotingEligibility,
        },
        context::Contexts,
        links::Links,
        membership::{
            addresses::Location, discovery::PeerDirectory, home::Home, joining, leaving::DepartureState,
        },
        peers::{
            control,
            handlers::{CONTROL, Port},
            health::Health,
            inbound::Door,
            reluctance::Reluctance,
            time::PeerTimes,
        },
        replica_moves::ReplicaMovesSlot,
        upgrades::UPGRADE_AFTER,
        vnodes,
    },
    register::{self, Register},
    request::DEADLINE_MAX,
    ring::Occupant,
    store::{Backend, MemoryStore, OpenError, Store, StoreConfig, StoreError, StoreOptions},
    table::{self, Entry},
    transaction::TransactionState,
    transport::{self, Identity, Transport, TransportConfig},
    vnode::{
        DotSource, ErasedService, HintLedger, MissedWrites, NodeClock, Storage, Vnode, acceptors::Acceptors,
        lane::context::LaneContext, marks::Marks, master::VnodeMaster, oversized::OversizedRows,
        schema::former, service::families,
    },
};
use parking_lot::Mutex;
use rondel_proto::{
    boxed,
    frame::LONG_FRAME_BYTES_MAX,
    hello::{Hello, Known},
};
use rondel_spool::RowBudget;
use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc, watch};

/// The file in the data directory that lists the callbacks that are running.
const CALL_JOURNAL: &str = "running-calls";

/// Collects the configuration and services of a node, and starts it.
///
/// Add the same services and background work to every node. [`NodeConfig`] shows a whole program.
///
/// # Faults in the application's callbacks
///
/// The node logs and counts each panic, blocking call and crash. A panic costs one call, given Rust's default of
/// `panic = "unwind"`:
///
/// | a panic in | effect |
/// |---|---|
/// | an entity's call, timer or send | The turn is discarded, and the live state dropped. A timer or a send is retried. |
/// | a table's update or read, an operation or a stage | The request is refused with the panic's text, and changes nothing. |
/// | a vnode's command | The outcome of a write is unknown. A vnode with `Handoff` keeps its state, but a move may lose changes to keys that it had not named yet. Any other vnode is opened again. |
/// | an index function | The write is refused. A value from a merge or another node is kept without index terms until the next start. |
/// | a merge or a conversion | Requests for that key may fail. The replicas keep their rows. |
/// | a task or a change handler | The call counts as failed, and is retried. |
/// | a singleton or a worker | It starts again after a pause. |
///
/// **A table's functions, index functions and futures passed to [`Env::spawn`] must not block,** because they run on
/// the node's own threads. Tasks, change handlers, singletons, background work and a register's operations have other
/// threads, so a call that blocks delays no other. The node can't cancel it, and in a simulation it stops the test.
///
/// A stack overflow, an abort or a lack of memory ends the process, and the next start logs the calls that were
/// running. After two crashes in a change handler or an operation for one key, the node puts that key off for ten
/// minutes, and twice as long after each further crash. A new build ends the wait. A transaction does not repeat an
/// operation whose node has died, but fails as unavailable.
pub struct Builder {
    env: Env,
    config: NodeConfig,
    recorder: SharedRecorder,
    pub(crate) services: Vec<ErasedService>,
    /// The services that also support the previous schema version, instantiated for that version.
    formers: Vec<ErasedService>,
    upgrade_after: Duration,
    store_options: StoreOptions,
    item_bytes_max: usize,
    frame_bytes_max: usize,
    audits_deltas: bool,
    pub(crate) audits_vnodes: bool,
    seeds: Vec<HostPort>,
    peers: Option<Arc<dyn PeerDirectory>>,
    rebalances: bool,
    checks_mounts: bool,
    row_memory_bytes: usize,
    phase: watch::Sender<StartPhase>,
    pub(super) background: Vec<Background>,
    pub(in crate::node) contexts: Contexts,
    /// The newest format of the cluster state that the node reports. Only tests lower it.
    pub(crate) format_max: u32,
    /// Whether a cluster that this node founds begins finalized. Only tests clear it.
    pub(crate) founds_finalized: bool,
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names: Vec<_> = self.services.iter().map(|service| service.name).collect();
        out.debug_struct("Builder").field("config", &self.config).field("services", &names).finish()
    }
}

/// Why a node failed to start. No part of it is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory can't be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The store can't be opened.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The store failed right after it was opened.
    #[error("the store failed: {0}")]
    StoreFailed(#[from] StoreError),
    /// The data directory was created with a different storage backend.
    #[error(
        "the data directory {} was made with the store backend `{}`: start it with that one (`store.backend`)",
        path.display(),
        if *found == Backend::Log { "log" } else { "redb" }
    )]
    OtherBackend {
        /// The data directory.
        path: PathBuf,
        /// The backend that created it.
        found: Backend,
    },
    /// The node can't change its address: it still runs at the old one, or only the new one is a loopback address.
    #[error(
        "the cluster knows this node, {name}, at {known}, and it was started at {told}, {}",
        if told.ip().is_loopback() && !known.ip().is_loopback() {
            "which other machines can't reach: start it at an address that the members reach"
        } else {
            "but it still answers at the old address. This directory is a copy, and a node runs once: to move the \
             node, stop it before you copy its directory"
        }
    )]
    Elsewhere {
        /// The node's name.
        name: String,
        /// The address in the cluster state.
        known: SocketAddr,
        /// The configured address.
        told: SocketAddr,
    },
    /// The node could not listen on its addresses.
    #[error(transparent)]
    Transport(#[from] transport::StartError),
    /// The node could not bootstrap or join a cluster.
    #[error(transparent)]
    Join(#[from] joining::JoinError),
    /// The node's description of itself exceeds the size limit of gossip.
    #[error(transparent)]
    Facts(#[from] FactsTooLong),
    /// A blocking task was cancelled because the process is exiting.
    #[error(transparent)]
    Ended(#[from] WorkLost),
}

impl Cluster {
    /// Returns a builder for a node that runs in `env`. In production the node must be started inside a tokio runtime.
    #[must_use]
    pub fn builder(env: Env, config: NodeConfig) -> Builder {
        let recorder = Arc::new(metrics::NoopRecorder);
        Builder {
            env: env.with_own_clock(),
            config,
            recorder,
            services: Vec::new(),
            formers: Vec::new(),
            upgrade_after: UPGRADE_AFTER,
            store_options: StoreOptions::default(),
            item_bytes_max: crate::request::ITEM_BYTES_MAX,
            frame_bytes_max: LONG_FRAME_BYTES_MAX,
            audits_deltas: false,
            audits_vnodes: false,
            seeds: Vec::new(),
            peers: None,
            rebalances: false,
            checks_mounts: true,
            row_memory_bytes: Resources { cores: 1, memory_bytes: None }.row_memory_bytes(),
            phase: watch::Sender::default(),
            background: Vec::new(),
            contexts: Contexts::default(),
            format_max: FORMAT_READ,
            founds_finalized: true,
        }
    }
}

impl Builder {
    /// Adds a service.
    #[must_use]
    pub fn service<V: Vnode>(self, config: V::Config) -> Self {
        self.with(|_| ErasedService::new::<V>(config.clone(), V::STORAGE))
    }

    /// Adds a table.
    #[must_use]
    pub fn table<E: Entry>(self, storage: Storage) -> Self {
        if !E::ENDS && E::default().ends_ms().is_some() {
            tracing::warn!(
                table = E::NAME,
                "its entries have an `ends_ms`, and never end: add `const ENDS: bool = true`"
            );
        }
        self.with(|env| table::service_of::<E>(env, storage))
    }

    /// Adds a type of linearizable [registers](crate::register).
    #[must_use]
    pub fn register<R: Register>(self) -> Self {
        self.with(register::service_of::<R>)
    }

    pub(crate) fn has_service(&self, name: &str) -> bool {
        self.services.iter().any(|service| service.name == name)
    }

    pub(crate) fn with(mut self, make: impl Fn(&Env) -> ErasedService) -> Self {
        let service = make(&self.env).guarded(&self.env);
        if service.layouts.has_downgrade() {
            self.formers.extend(make(&self.env).into_former().map(|former| former.guarded(&self.env)));
        }
        self.services.push(service);
        self
    }

    /// Sets how long all members must support a new schema version, with no restart, before the cluster commits to it.
    /// Until then a node can be downgraded to the previous build. Default: 10 minutes. See
    /// [`Layouts::until_all_upgraded`](crate::vnode::Layouts::until_all_upgraded).
    #[must_use]
    pub fn upgrade_after(mut self, quiet: Duration) -> Self {
        self.upgrade_after = quiet;
        self
    }

    /// Sets the options of the log-structured store, such as compression.
    #[must_use]
    pub fn store_options(mut self, options: StoreOptions) -> Self {
        self.store_options = options;
        self
    }

    /// Lowers the longest frame between nodes, so that a test can exceed it cheaply. The largest item is 4 MiB smaller.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    #[must_use]
    pub fn limit_frames(mut self, bytes_max: usize) -> Self {
        self.frame_bytes_max = bytes_max;
        self
    }

    /// Lowers the size above which a row counts as oversized, and travels in pieces of that size. It refuses no write.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    #[must_use]
    pub fn oversized_above(mut self, item_bytes_max: usize) -> Self {
        self.item_bytes_max = item_bytes_max;
        self
    }

    /// Checks delta replication in a test: items of any size use deltas, and a replica panics if merging the whole item
    /// would give another row.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    #[must_use]
    pub fn audit_deltas(mut self) -> Self {
        self.audits_deltas = true;
        self
    }

    /// Sets the memory for the rows of over 128 KiB that requests are working on. Further requests for such rows wait. The
    /// default suits 2 GiB; see [`Resources::row_memory_bytes`].
    #[must_use]
    pub fn row_memory_bytes(mut self, bytes: usize) -> Self {
        self.row_memory_bytes = bytes;
        self
    }

    /// Sets addresses for requests at which the node looks for members that it can't reach. A node needs one only if all
    /// members that are up have changed their addresses, and it has too.
    #[must_use]
    pub fn seeds(self, seeds: Vec<SocketAddr>) -> Self {
        self.seed_hosts(seeds.into_iter().map(HostPort::from).collect())
    }

    /// Like [`seeds`](Self::seeds), with host names. A name may have several addresses, and is resolved at every attempt.
    #[must_use]
    pub fn seed_hosts(mut self, seeds: Vec<HostPort>) -> Self {
        self.seeds = seeds;
        self
    }

    /// Makes a node with [`Origin::Found`](crate::node::Origin::Found) and no data ask its peers first. It joins their
    /// cluster, in its old place if it has had one, and founds a cluster only if all of them are empty.
    ///
    /// Such a node usually runs behind a load balancer. When it is decommissioned, it therefore serves for 15 s after
    /// [`Cluster::readiness`] has begun to fail.
    #[must_use]
    pub fn discover(mut self, peers: Arc<dyn PeerDirectory>) -> Self {
        self.peers = Some(peers);
        self
    }

    /// Lets the cluster give new members their share without a plan and a commit, if all members have this setting.
    #[must_use]
    pub fn rebalance_automatically(mut self, is_enabled: bool) -> Self {
        self.rebalances = is_enabled;
        self
    }

    /// Sets whether the node refuses to create its data directory below a file system that `/etc/fstab` lists and that is
    /// not mounted. By default it refuses.
    #[must_use]
    pub fn check_mounts(mut self, is_enabled: bool) -> Self {
        self.checks_mounts = is_enabled;
        self
    }

    /// Sets [`NodeConfig::reap_after`], for a program whose configuration comes from its flags.
    #[must_use]
    pub fn reap_after(mut self, grace_period: Duration) -> Self {
        self.config.reap_after = grace_period;
        self
    }

    /// Sets the recorder for the node's metrics. By default they are discarded.
    #[must_use]
    pub fn recorder(mut self, recorder: SharedRecorder) -> Self {
        self.recorder = recorder;
        self
    }

    /// Returns the node's environment, as [`Cluster::env`] will. It shows cluster time once the node has started.
    #[must_use]
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// Returns the node's name, for example to give each simulated node its own [context](Self::context).
    #[must_use]
    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// Subscribes to the progress of [`Builder::start`].
    #[must_use]
    pub fn phase(&self) -> watch::Receiver<StartPhase> {
        self.phase.subscribe()
    }

    /// Starts the node. It becomes ready once its cluster is formed: see [`Cluster::serving`].
    ///
    /// # Errors
    /// [`StartError`], whose message tells the operator what to do.
    ///
    /// # Panics
    /// If two services, or two messages of one service, have the same name or number; if two singletons or change
    /// handlers have the same name; or if a handler lacks its durable service. This is a bug in the application.
    #[boxed]
    pub async fn start(self) -> Result<Cluster, StartError> {
        let env = self.env.clone();
        let mut opened = None;
        let started = self.start_with(&mut opened).await;

        // A dropped store closes in the background, where it would race the caller's next start, or its exit.
        if started.is_err()
            && let Some(files) = opened
        {
            files.close(&env).await;
        }
        started
    }

    /// Starts the node, and notes in `opened` the files that the caller must close after a failure.
    async fn start_with(self, opened: &mut Option<NodeFiles>) -> Result<Cluster, StartError> {
        let Self {
            env,
            mut config,
            recorder,
            mut services,
            formers,
            upgrade_after,
            store_options,
            item_bytes_max,
            frame_bytes_max,
            audits_deltas,
            audits_vnodes,
            seeds,
            peers,
            rebalances,
            checks_mounts,
            row_memory_bytes,
            phase,
            background,
            contexts,
            format_max,
            founds_finalized,
        } = self;
        Background::validate(&background, &services);
        if services.is_empty() {
            services.push(ErasedService::new::<NoService>((), Storage::Durable));
        }
        let mut services = former::with_formers(services, formers);
        // A new cluster starts with the newest schema versions.
        let new = services.iter().filter(|service| !service.is_former()).map(ErasedService::versioned_type);
        let new =
            new.filter(|of| of.has_downgrade).map(|of| PropertySet::of_layouts(of.commit_name, &[of.shape]));
        config.founding_properties.extend(new);
        config.founding_properties.extend(services.iter().filter_map(vnodes::listing));
        config.founding_properties.extend(founds_finalized.then(finalizing::marker));
        let data = open_data_dir(&env, &config.data_dir, checks_mounts).await?;
        let has_handlers = !background.is_empty() || services.iter().any(ErasedService::runs_application);
        if has_handlers && let Err(error) = env.open_call_journal(data.path().join(CALL_JOURNAL)).await {
            tracing::warn!(%error, "cannot record running callbacks, so a crash in one will not be named");
        }
        phase.send_replace(StartPhase::Store);
        let names: Vec<&'static str> = services.iter().map(|service| service.name).collect();
        let metrics = Metrics::new(&recorder, &names);
        let pace = Pace::new(config.transfer_bytes_per_s);
        let set_up = StoreConfig {
            families: families(&services),
            meters: metrics.store.clone(),
            background: pace.clone(),
            ..config.store.clone()
        };
        let durable = open_store(&env, &config, &data, set_up, store_options).await?;
        *opened = Some(NodeFiles { data: data.clone(), store: durable.clone() });
        tie_store(&env, &data, &durable).await?;
        let (uptime, time) = uptime::open(&env, &durable, config.reap_after).await?;
        let lead = rollback::lead_of(&*durable).await?;
        former::number(&mut services, |_| Vec::new());
        let memory: Arc<dyn Store> = Arc::new(MemoryStore::new(config.store.memory_bytes_max));
        if data.boot_number() > 1 && services.iter().any(ErasedService::has_rows_in_memory) {
            memory.lose_all().await?;
        }
        let clock = Arc::new(NodeClock::new(data.clock_bound().max(data.alive_at_open()), env.unix_ms()));
        let (door, hello) = (Arc::new(Door::default()), hello_of(&data, &services, format_max));
        let transport = listen(&env, &config, &data, &hello, &door, row_memory_bytes, false)?;
        let bulk = listen(&env.bulk(), &config, &data, &hello, &door, row_memory_bytes, true)?;
        // Further frames would only wait for the memory of the replicas, while their senders keep them too.
        bulk.limit_credit(row_memory_bytes / 8);
        transport.limit_frames(frame_bytes_max);
        bulk.limit_frames(frame_bytes_max);
        let me = Occupant { node: data.node(), store: data.store() };
        let safeguards = SafeguardsFile::open(&env, &data).await?;
        let joiner = joining::Joiner {
            env: &env,
            config: &config,
            data: &data,
            at: &joining::Addresses::of(&config, &transport, &bulk),
            transport: &transport,
            phase: &phase,
            format_max,
        };
        let (replica, file) = take_part(&joiner, &safeguards, &bulk, peers.as_deref()).await?;
        let layouts = schema_check::enter(&env, &data, &durable, &mut services, replica.state()).await?;
        let (hello, services) = (hello_of(&data, &services, format_max), Arc::new(services));
        let token = joining::token_of(&env, &data, replica.state()).await?;
        let home = Arc::new(Home::find(&env, &config, &seeds, &data, &*durable, replica.state()).await?);
        let hints = Arc::new(HintLedger::default());
        let missed = Arc::new(MissedWrites::new(env.now(), data.boot_number() == 1));
        let (topology, _) = watch::channel(None);
        let (steps, wanted_steps) = mpsc::unbounded_channel();
        let (ahead, those_ahead) = mpsc::unbounded_channel();
        let acceptors = Acceptors::open(&durable, &services, data.boot_number() > 1).await?;
        let master = VnodeMaster::start(
            LaneContext {
                env: env.clone(),
                node: me.node,
                services,
                // Each run has its own incarnation. A reused one would repeat the dots of writes that a crash has lost.
                dots: Arc::new(DotSource::new(data.incarnation(), clock.clone())),
                durable: durable.clone(),
                memory: memory.clone(),
                metrics: metrics.lane.clone(),
                hints: hints.clone(),
                missed: missed.clone(),
                audits_deltas,
                topology: topology.subscribe(),
                uptime: uptime.clone(),
                histories: Arc::default(),
                expiry: Arc::default(),
                audience: Arc::default(),
                followers: Arc::default(),
                marks: Arc::new(Marks::new(durable.clone())),
                oversized: Arc::new(OversizedRows::new(item_bytes_max, frame_bytes_max)),
                row_budget: Arc::new(RowBudget::new(&env, row_memory_bytes)),
                acceptors,
                audits_vnodes,
                deferred: Arc::default(),
                lanes: config.lanes.max(1),
                lane_bits: OnceLock::new(),
                has_started: AtomicBool::new(false),
                is_stopping: AtomicBool::new(false),
            },
            data.path(),
        );
        let liveness = Liveness::new(me.node, config.liveness.clone(), env.rng(), env.now());
        let location = Location::advertised(&config);
        let facts = Facts {
            addrs: location.to_gossip(),
            boot: data.boot_number(),
            nonce: data.start_nonce(),
            store: me.store,
            format: format_max,
            ..Facts::default()
        };
        let (state, root) = (replica.state().clone(), replica.root());
        let parts = SharedParts {
            env: env.clone(),
            me: me.node,
            master,
            durable,
            memory,
            transport,
            bulk,
            metrics,
            handoff: HandoffState::new(hints, missed, pace, Pace::new(config.store.refill_bytes_per_s)),
            requests: RequestState::new(config.deadline_max.min(DEADLINE_MAX)),
            routing: RoutingState::new(topology, steps, ahead),
            anti_entropy: AntiEntropyState::new(config.exchange_every),
            gc: GcState::new(config.reap_after, uptime),
            registers: RegisterState::new(data.incarnation().0, Box::<TransactionState>::default()),
            stages: Stages::new(JobThreads::new(&env, config.lanes / 2)),
        };
        let mut gossip = Gossip::new(me.node, facts)?;
        // A restarted member first listens to what its peers know about it, to detect a rollback.
        let is_restart = state.is_formed() && data.boot_number() > 1;
        gossip.listen(is_restart);
        let node = Arc::new(Node {
            shared: Arc::new(Shared::new(parts)),
            life: Life::default(),
            disk: crate::node::availability::disk::DiskMonitor::new(config.store.disk_reserve_bytes, layouts),
            reluctance: Reluctance::new(&env, data.started_often()),
            time,
            peer_times: PeerTimes::default(),
            health: Health::new(liveness, gossip, env.rng()),
            consensus: Consensus {
                driver: ConsensusDriver::new(replica, file, env.rng()),
                safeguards,
                eligibility: VotingEligibility::new(is_restart, data.boot_number() == 1),
                forks: Forks::default(),
                last_catch_up: LastCatchUp::default(),
            },
            data,
            clock,
            name: config.name,
            founder_token: Mutex::new(token),
            hello,
            lead: AtomicU64::new(lead),
            members: watch::Sender::default(),
            catalog: watch::Sender::default(),
            links: Links::default(),
            replica_moves: ReplicaMovesSlot::default(),
            addresses: Mutex::default(),
            advertised: Mutex::new(location.to_gossip()),
            enabling_registers: tokio::sync::Mutex::default(),
            tasks: Mutex::default(),
            departure: DepartureState::new(peers.is_some()),
            member_history: Mutex::default(),
            is_recording_return: AtomicBool::new(false),
            rebalances,
            leaves_earlier_formats: founds_finalized,
            was_ready: tokio::sync::Mutex::default(),
            contexts,
        });
        uptime::take_up_reaping(&node.shared, me.store).await?;
        rollback::take_up_reached(&node.shared).await?;
        let history = MemberHistory::load(&node.shared).await?;
        *node.member_history() = history;
        node.shared.lifecycle.is_away_from_home.store(home.is_away, Ordering::Relaxed);
        door.open_for(&node);
        node.learnt(&state, root);
        node.withdraw_if_forked(state.lineage);
        env.spawn("life", node.clone().run_life());
        node.spawn_proposing(wanted_steps, those_ahead);
        node.start_membership_workers(upgrade_after);
        node.spawn_address_tasks(location, seeds);
        node.start_worker("address-change", move |node| node.run_homing(home.clone()));

        let cluster = Cluster(node);
        if rebalances {
            cluster.announce_rebalancing(&config.zone);
        }
        background.into_iter().for_each(|work| work.spawn(&cluster));
        Ok(cluster)
    }
}

fn hello_of(data: &DataDir, services: &[ErasedService], format_max: u32) -> Hello {
    let of_control = control::messages().into_iter().flat_map(|listed| listed.known(control::control_code()));
    let of_service = |service: &ErasedService| {
        let code = service.wire;
        let shapes = service.values.iter().flat_map(|values| values.known());
        service.table.iter().flat_map(move |listed| listed.known(code)).chain(shapes).collect::<Vec<_>>()
    };
    let mut messages: Vec<Known> = of_control.chain(services.iter().flat_map(of_service)).collect();
    messages.sort_unstable();
    messages.dedup();
    Hello {
        node: data.node(),
        store: data.store(),
        boot: data.boot_number(),
        nonce: data.start_nonce(),
        format: format_max,
        messages,
        ..Hello::default()
    }
}

fn listen(
    env: &Env,
    config: &NodeConfig,
    data: &DataDir,
    hello: &Hello,
    door: &Arc<Door>,
    row_memory_bytes: usize,
    bulk: bool,
) -> Result<Transport, StartError> {
    let certificate = data.certificate();
    let identity = Identity {
        node: data.node(),
        store: data.store(),
        boot: data.boot_number(),
        nonce: data.start_nonce(),
        certificate_der: certificate.der().to_vec(),
        key_pkcs8_der: certificate.key_pkcs8().to_vec(),
    };
    let listen = if bulk { config.bulk_listen } else { config.listen };
    let mut settings = TransportConfig::new(listen);
    // The largest item must still fit into the queues to two replicas.
    settings.node_bytes_max = row_memory_bytes.clamp(settings.node_bytes_max / 2, settings.node_bytes_max);
    if bulk {
        settings.class = "bulk";
    }
    let port = if bulk { Port::Bulk } else { Port::Requests };
    settings.strangers_may =
        CONTROL.open_to_strangers(port).map(|id| (control::control_code(), id)).collect();

    Ok(Transport::start(env.clone(), settings, identity, hello.clone(), door.clone())?)
}
