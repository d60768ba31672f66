//! One simulated cluster with its ledger.

use super::{
    Episode, Focus, Scenario,
    application::{Outbox, Release},
    archive::ArchiveState,
    attempts::Attempts,
    disturbances::{Disturbance, Disturbances},
    failover::Route,
    hook::Hook,
    ledger::{Key, KeyRecord, Ledger, Version},
    load::Pace,
    node::Node,
    swarm::{DataKind, Knob, SeedReach},
    tables::TableHistory,
    workloads::{self, BANK, Objects, PLAIN, Workload, entities::JournalHistories, groups},
};
use crate::sim::{
    pairs::Answers,
    plan::Plan,
    run::{ANTI_ENTROPY_INTERVAL, DEADLINE_MAX, REAP_AFTER},
};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rondel_core::{
    env::{CallbackFaults, Env, Rng},
    node::{Founding, NodeConfig, Origin},
    store::{EarlierFormat, StoreOptions},
    testing::{Control, Shape, TestCluster, ip},
};
use std::{
    collections::BTreeMap,
    fmt::Display,
    ops::RangeInclusive,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

/// A memory budget that each large row exceeds.
const ONE_ROW_AT_A_TIME: usize = 256 << 10;
/// Long enough for the failure detector to notice a node that is down or cut off.
pub(super) const DETECTION: Duration = Duration::from_secs(12);
/// Ends a wait for something that must happen eventually. Far above the longest retry period.
pub(super) const LIVENESS_MAX: Duration = Duration::from_secs(300);
const POLL_EVERY: Duration = Duration::from_secs(1);
/// How soon after a node's start its services start.
const SUPERVISE_EVERY: Duration = Duration::from_millis(100);

/// The number of the operator's machine. No cluster has it.
const OPERATOR: u32 = 97;

/// The ports for requests and for bulk transfers, before any change of address.
const PORTS: [u16; 2] = [7000, 7001];

/// The first violation of an episode.
pub(super) type CheckResult<T = ()> = Result<T, String>;

/// What all clusters of a run share.
pub(super) struct Run {
    pub(super) control: Control,
    pub(super) plan: Plan,
    pub(super) scenario: Scenario,
    pub(super) workloads: Vec<Arc<dyn Workload>>,
    /// The bucket of the bank, in runs with transactions.
    pub(super) accounts: Option<Arc<Objects>>,
    pub(super) bank_rng: Mutex<Rng>,
    pub(super) entity_rng: Mutex<Rng>,
    pub(super) table_rng: Mutex<Rng>,
    /// The node that has the replicas of the archives, in runs with an archive.
    pub(super) remote: OnceLock<Weak<Node>>,
    pub(super) answers: Mutex<Answers>,
    pub(super) attempts: Attempts,
    /// The changes to each node's configuration, which apply at its next start.
    pub(super) overrides: Mutex<BTreeMap<u32, Overrides>>,
    pub(super) outbox: Outbox,
    pub(super) groups: groups::Replicas,
    pub(super) pace: Pace,
    pub(super) reach: Mutex<SeedReach>,
    operator_env: OnceLock<Env>,
    disturbances: Mutex<Disturbances>,
    last_version: AtomicU32,
}

/// The settings of a node that episodes change.
#[derive(Clone, Copy, Default)]
pub(super) struct Overrides {
    /// Added to the ports of both listeners.
    pub(super) port_offset: u16,
    pub(super) refill_bytes_per_s: Option<u64>,
    pub(super) has_short_grace: bool,
    /// The node whose name and zone this one has.
    pub(super) name: Option<u32>,
    /// The node gets no join token, and must find its cluster.
    pub(super) discovers: bool,
}

/// A cluster and its expected contents.
pub(super) struct Site {
    pub(super) run: Arc<Run>,
    pub(super) cluster: TestCluster,
    pub(super) archive: Option<Arc<ArchiveState>>,
    pub(super) hook: Option<Arc<Hook>>,
    /// The way to the other cluster of a failover.
    pub(super) route: OnceLock<Arc<Route>>,
    pub(super) journals: Mutex<JournalHistories>,
    pub(super) table: Mutex<TableHistory>,
    ledger: Mutex<Ledger>,
    /// The first callback that has panicked.
    panic: OnceLock<CallbackFaults>,
    /// The services of each running node, with the count of starts that identifies its process.
    nodes: Mutex<BTreeMap<u32, (u64, Arc<Node>)>>,
}

impl Run {
    pub(super) fn new(control: Control, plan: &Plan, scenario: &Scenario) -> Self {
        Self {
            bank_rng: Mutex::new(control.rng("bank")),
            entity_rng: Mutex::new(control.rng("entities")),
            table_rng: Mutex::new(control.rng("tables")),
            control,
            plan: plan.clone(),
            scenario: scenario.clone(),
            workloads: match scenario.focus {
                Focus::Product => workloads::all(scenario),
                Focus::Replication(_) => vec![Arc::new(Objects::new(PLAIN, DataKind::Objects, 3))],
                Focus::Objects | Focus::Registers(_) | Focus::Vnodes(_) | Focus::Automation(_) => Vec::new(),
            },
            accounts: scenario
                .has(DataKind::Transactions)
                .then(|| Arc::new(Objects::new(BANK, DataKind::Transactions, 3))),
            remote: OnceLock::new(),
            answers: Mutex::default(),
            attempts: Attempts::default(),
            overrides: Mutex::default(),
            outbox: Outbox::default(),
            groups: groups::Replicas::default(),
            pace: Pace::default(),
            operator_env: OnceLock::new(),
            reach: Mutex::default(),
            disturbances: Mutex::default(),
            last_version: AtomicU32::new(0),
        }
    }

    /// Returns the operator's machine, which no fault reaches.
    pub(super) fn operator_env(&self) -> Env {
        self.operator_env.get_or_init(|| self.control.node_env(OPERATOR)).clone()
    }

    pub(super) fn next_version(&self) -> Version {
        self.last_version.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns every key of every workload.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&Arc<dyn Workload>, Key)> {
        self.workloads.iter().flat_map(|workload| (0..workloads::KEYS).map(move |key| (workload, key)))
    }

    pub(super) fn count_request(&self, is_answered: bool) {
        let mut answers = self.answers.lock();
        answers.asked += 1;
        answers.answered += usize::from(is_answered);
    }

    pub(super) fn note_disturbance(&self, kind: Disturbance, period: RangeInclusive<Duration>) {
        self.disturbances.lock().note(kind, period);
    }

    pub(super) fn was_disturbed(&self, kind: Disturbance, period: RangeInclusive<Duration>) -> bool {
        self.disturbances.lock().occurred(kind, period)
    }

    /// Returns the number in a node's name.
    pub(super) fn name_number(&self, node: u32) -> u32 {
        self.overrides.lock().get(&node).and_then(|overrides| overrides.name).unwrap_or(node)
    }

    /// Configures a node of a cluster that was formed with `shape`.
    fn configure(&self, shape: Shape, node: u32, config: &mut NodeConfig) {
        config.exchange_every = ANTI_ENTROPY_INTERVAL;
        // Each start reads a whole segment.
        config.store.log.segment_bytes = 256 << 10;
        if self.scenario.collects_tombstones {
            config.reap_after = REAP_AFTER;
            config.deadline_max = DEADLINE_MAX;
        }

        match &self.scenario.focus {
            Focus::Product => {
                // The scrubber must find unread corruption within the run.
                config.store.scrub_pause = Duration::from_secs(30);
                if shape.nodes >= 4 {
                    config.zone = format!("rack-{}", node % 2);
                }

                let knobs = &self.scenario.swarm.knobs;
                config.deadline_max = config.deadline_max.min(knobs.seconds(Knob::DeadlineS));
                config.exchange_every = knobs.seconds(Knob::ExchangeS);
                if knobs.is_on(Knob::SmallStore) {
                    self.plan.configure_store(config);
                }
            }
            // Its faults give copies of a node other addresses.
            Focus::Objects => return self.plan.configure_objects(config),
            Focus::Replication(_) | Focus::Vnodes(_) => {}
            Focus::Automation(plan) => config.zone = format!("zone-{}", self.name_number(node) % plan.zones),
            Focus::Registers(registers) => {
                self.plan.configure_store(config);
                if !registers.has_anti_entropy {
                    config.exchange_every = Duration::MAX;
                }
            }
        }

        let overrides = self.overrides.lock().get(&node).copied().unwrap_or_default();
        config.name = TestCluster::name_of(self.name_number(node));
        if overrides.discovers {
            config.origin = Origin::Found(Founding::default());
        }

        let [request_port, bulk_port] = overrides.ports();
        config.listen = (ip(node), request_port).into();
        config.bulk_listen = (ip(node), bulk_port).into();
        config.advertise = Some(config.listen);
        config.bulk_advertise = Some(config.bulk_listen);
        if overrides.has_short_grace {
            config.reap_after = super::counters::SHORT_GRACE;
            config.deadline_max = DEADLINE_MAX;
        }
        if let Some(limit) = overrides.refill_bytes_per_s {
            config.store.refill_bytes_per_s = limit;
        }
    }
}

impl Overrides {
    fn ports(self) -> [u16; 2] {
        PORTS.map(|port| port + self.port_offset)
    }
}

impl Site {
    /// Forms an empty cluster whose nodes are numbered from `first`.
    pub(super) async fn form(run: &Arc<Run>, shape: Shape, first: u32) -> Arc<Self> {
        let cluster = Self::machines(run, shape, first);
        cluster.form().await;
        Self::on(run, cluster)
    }

    /// As [`Site::form`], but starts no node.
    pub(super) fn assemble(run: &Arc<Run>, shape: Shape, first: u32) -> Arc<Self> {
        Self::on(run, Self::machines(run, shape, first))
    }

    fn machines(run: &Arc<Run>, shape: Shape, first: u32) -> TestCluster {
        let [for_services, for_config] = [run; 2].map(Arc::clone);
        let outbox = run.scenario.episodes.contains(&Episode::UpgradeApplication).then(|| run.outbox.clone());
        // In a quarter of the runs, the founders start with B-trees, and convert them at their next start.
        let has_btrees =
            run.scenario.swarm().map_or(run.plan.seed % 4 == 1, |it| it.knobs.is_on(Knob::Btrees));
        let btree_starts = if has_btrees { shape.nodes } else { 0 };
        let starts = AtomicU32::new(0);
        let recorder = Arc::new(run.attempts.resends.clone());
        TestCluster::with_config(
            &run.control,
            shape,
            move |builder| {
                let mut options = StoreOptions::default();
                let has_btrees = starts.fetch_add(1, Ordering::Relaxed) < btree_starts;
                options.earlier_format = has_btrees.then_some(EarlierFormat::Blocks);
                let builder = builder.store_options(options).recorder(recorder.clone());
                let has_small_store = for_services.scenario.swarm.knobs.is_on(Knob::SmallStore);
                let builder =
                    if has_small_store { builder.row_memory_bytes(ONE_ROW_AT_A_TIME) } else { builder };
                let builder = match for_services.scenario.focus {
                    Focus::Objects => for_services.plan.add_object_services(builder),
                    _ => Node::add_vnodes(builder, &for_services),
                };
                match &outbox {
                    Some(outbox) => Release::First.add_to(builder, outbox),
                    None => builder,
                }
            },
            move |node, config| for_config.configure(shape, node, config),
        )
        .numbered_from(first)
    }

    fn on(run: &Arc<Run>, cluster: TestCluster) -> Arc<Self> {
        let site = Arc::new(Self {
            run: run.clone(),
            cluster,
            archive: ArchiveState::new(run),
            hook: Hook::new(run),
            route: OnceLock::new(),
            journals: Mutex::default(),
            table: Mutex::default(),
            ledger: Mutex::default(),
            panic: OnceLock::new(),
            nodes: Mutex::default(),
        });
        // These runs have no service with background work.
        if !matches!(run.scenario.focus, Focus::Objects | Focus::Registers(_) | Focus::Vnodes(_)) {
            run.control.spawn("supervisor", supervise(run.control.clone(), Arc::downgrade(&site)));
        }
        site
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    /// Gives `access` the ledger's record of a key.
    pub(super) fn record<T>(
        &self,
        workload: &Arc<dyn Workload>,
        key: Key,
        access: impl FnOnce(&mut KeyRecord) -> T,
    ) -> T {
        let profile = workload.profile();
        access(
            self.ledger()
                .keys
                .entry((profile.name, key))
                .or_insert_with(|| KeyRecord::new(profile.semantics)),
        )
    }

    /// Returns the services of a node if it is running, and starts them in a new process.
    pub(super) fn running(&self, number: u32) -> Option<Arc<Node>> {
        let mut nodes = self.nodes.lock();
        let Some(cluster) = self.cluster.running(number) else {
            self.note_panics(nodes.remove(&number));
            return None;
        };
        let starts = self.run.control.starts(number);
        if nodes.get(&number).is_none_or(|(known, _)| *known != starts) {
            let node = Node::start(number, cluster, &self.run.scenario);
            if let Some(archive) = &self.archive {
                archive.attach(&node);
            }
            self.hook.iter().for_each(|hook| hook.attach(&node));
            self.route.get().into_iter().for_each(|route| route.attach(&node));
            self.note_panics(nodes.insert(number, (starts, Arc::new(node))));
        }
        Some(nodes[&number].1.clone())
    }

    /// Returns the services of a node, once it serves.
    pub(super) async fn node(&self, number: u32) -> CheckResult<Arc<Node>> {
        eventually(&self.run.control, async || {
            let node = self.running(number).filter(|_| self.cluster.is_serving(number));
            node.ok_or_else(|| format!("node {number} does not serve: {:?}", self.cluster.refusal(number)))
        })
        .await
    }

    pub(super) async fn first_node(&self) -> CheckResult<Arc<Node>> {
        self.node(self.cluster.nodes()[0]).await
    }

    /// As [`Site::first_node`], while a concurrent command may remove any one node.
    pub(super) async fn first_serving(&self) -> CheckResult<Arc<Node>> {
        eventually(&self.run.control, async || {
            let mut serving =
                self.cluster.nodes().into_iter().filter(|number| self.cluster.is_serving(*number));
            serving.find_map(|number| self.running(number)).ok_or_else(|| "no node serves".to_owned())
        })
        .await
    }

    /// Returns a node's ports for requests and for bulk transfers.
    pub(super) fn ports(&self, node: u32) -> [u16; 2] {
        self.run.overrides.lock().get(&node).copied().unwrap_or_default().ports()
    }

    pub(super) fn kill(&self, nodes: &[u32]) {
        nodes.iter().for_each(|node| self.cluster.kill(*node));
    }

    /// Shuts nodes down in order, which flushes their rows to the data files.
    pub(super) async fn stop(&self, nodes: &[u32]) {
        for number in nodes {
            if let Some(node) = self.cluster.running(*number) {
                node.shutdown().await;
            }
            self.cluster.kill(*number);
        }
    }

    pub(super) fn start(&self, nodes: &[u32]) {
        nodes.iter().for_each(|node| self.cluster.start(*node));
    }

    /// Returns the nodes that are not among `nodes`.
    pub(super) fn all_but(&self, nodes: &[u32]) -> Vec<u32> {
        self.cluster.nodes().into_iter().filter(|node| !nodes.contains(node)).collect()
    }

    /// Returns a random node that serves.
    pub(super) fn any_serving(&self, rng: &mut Rng) -> Option<Arc<Node>> {
        let mut serving = self.cluster.nodes();
        serving.retain(|number| self.cluster.is_serving(*number));
        self.running(*rng.choose(&serving)?)
    }

    /// Returns the node `entry` if one is given, and otherwise a random node that serves.
    pub(super) fn entry_node(&self, entry: Option<u32>, rng: &mut Rng) -> Option<Arc<Node>> {
        entry.map_or_else(|| self.any_serving(rng), |number| self.running(number))
    }

    /// Sets all clocks to the true time, and waits until each member has heard that time of all others.
    pub(super) async fn correct_clocks(&self) -> CheckResult {
        let control = &self.run.control;
        let later = control.true_time();
        for number in self.cluster.nodes() {
            control.set_unix_time(number, later);
        }

        for number in self.cluster.nodes() {
            eventually(control, async || {
                let cluster = self.node(number).await?.cluster.clone();
                let now = Duration::from_millis(cluster.env().unix_ms());
                let earliest = Duration::from_millis(cluster.time().map_or(0, |time| time.earliest_ms));

                // A reading is behind by the latency of its reply.
                let has_learnt = earliest + DETECTION >= later && now <= control.true_time();
                has_learnt
                    .then_some(())
                    .ok_or_else(|| format!("node {number} keeps the times {earliest:?} to {now:?}"))
            })
            .await?;
        }
        Ok(())
    }

    /// Counts the rows, including tombstones, that all nodes store for these row keys of a service.
    pub(super) async fn count_rows(&self, service: &str, keys: &[Bytes]) -> CheckResult<usize> {
        let mut count = 0;
        for node in self.cluster.nodes() {
            let rows = self.cluster.rows(node).await.map_err(failed("reading a node's rows"))?;
            count += rows.iter().filter(|row| row.service == service && keys.contains(&row.key)).count();
        }
        Ok(count)
    }

    pub(super) async fn settle(&self) -> CheckResult {
        self.cluster.settle().await.map_err(|unsettled| unsettled.to_string())?;

        self.nodes.lock().values().for_each(|process| self.note_panics(Some(process.clone())));
        self.panic.get().map_or(Ok(()), |faults| Err(format!("a service has panicked: {faults:?}")))
    }

    /// A node survives a panic in a service's function, which is still a bug.
    fn note_panics(&self, process: Option<(u64, Arc<Node>)>) {
        if let Some(faults) = process.and_then(|(_, node)| node.cluster.env().callback_faults().pop()) {
            _ = self.panic.set(faults);
        }
    }
}

/// Starts the services in each new process, whichever fault or procedure has started it. Also notes pauses and outages.
async fn supervise(control: Control, site: Weak<Site>) {
    let mut processes = Vec::new();
    while let Some(site) = site.upgrade() {
        let nodes = site.cluster.nodes();
        for number in &nodes {
            site.running(*number);
        }

        let now = control.elapsed();
        let period = now.saturating_sub(SUPERVISE_EVERY)..=now + SUPERVISE_EVERY;
        if nodes.iter().any(|node| control.is_paused(*node)) {
            site.run.note_disturbance(Disturbance::Pause, period.clone());
        }

        // A restart can fall between two samples, and a node that is given up is no longer listed.
        let current = Vec::from_iter(nodes.iter().map(|node| (*node, control.starts(*node))));
        let all_serve = nodes.iter().all(|node| site.cluster.is_serving(*node));
        if current != processes || !all_serve || control.net().has_faults() {
            site.run.note_disturbance(Disturbance::Outage, period);
        }
        processes = current;

        drop(site);
        control.sleep(SUPERVISE_EVERY).await;
    }
}

/// Repeats `attempt` until it succeeds. Returns its last error if it never does.
pub(super) async fn eventually<T>(
    control: &Control,
    attempt: impl AsyncFnMut() -> CheckResult<T>,
) -> CheckResult<T> {
    poll_until_ok(control, POLL_EVERY, LIVENESS_MAX, attempt).await
}

/// As [`eventually`], with a `pause` between attempts and a time `limit`.
pub(super) async fn poll_until_ok<T>(
    control: &Control,
    pause: Duration,
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> CheckResult<T>,
) -> CheckResult<T> {
    let until = control.elapsed() + limit;
    loop {
        match attempt().await {
            Err(_) if control.elapsed() < until => control.sleep(pause).await,
            outcome => return outcome,
        }
    }
}

/// Returns the output of `future`, or `None` if it takes longer than `limit` of virtual time.
pub(super) async fn within<T>(
    control: &Control,
    limit: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        output = future => Some(output),
        () = control.sleep(limit) => None,
    }
}

/// Turns the error of an operation that must succeed into a violation.
pub(super) fn failed<E: Display>(operation: &'static str) -> impl Fn(E) -> String {
    move |error| format!("{operation} fails: {error}")
}
