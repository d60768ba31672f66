//! A node's status, health and metrics, as the admin listener reports them.

use super::{
    admin::AdminService,
    cached_query::CachedQuery,
    capabilities,
    cluster::{ErrorResponse, Names},
    delegations::{self, ProblemCache},
    dynamodb, exposure, feeds,
    gauges::Gauges,
    hints::Rates,
    key_file::KeyFile,
    large_groups::GroupSearch,
    last_backup::LastBackup,
    network::{self, NetworkProber},
    registers, s3,
    s3_backlogs::BacklogCache,
    search,
    settings::{self, ExplicitSetting},
    status_rpc::{self, AskPast, AskStatus},
    vitals::Watch,
    warnings,
};
use crate::{
    api::delegations::DelegationProblems,
    api::status::{
        ClusterStatus, Connection, DOWN, Health, HintsFor, MemberStatus, NodeStatus, Status, StoreStatus,
    },
    api::vitals::{History, NodeHistory, Vitals},
    rules,
};
use axum::http::StatusCode;
use metrics_exporter_prometheus::{PrometheusHandle, PrometheusRecorder};
use nix::time::{ClockId, clock_gettime};
use parking_lot::Mutex;
use rondel_core::{
    consensus,
    env::Env,
    node::{self, Cluster, MemberState, NodeState, StartPhase, StoreState},
    store::Admission,
};
use rondel_dynamodb::TableStore;
use rondel_kv::Client;
use rondel_mapreduce::Scripts;
use rondel_proto::id::NodeId;
use rondel_s3::Store;
use rondel_search::Search;
use rondel_server::snapshot::{MetricsSource, MetricsTap};
use rondel_server::{Guard, NodeServices, delegation::Delegations, services::ServiceRegistry};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// How often histogram samples are folded into buckets. Until then each takes memory, even if nothing scrapes the
/// metrics.
const UPKEEP_EVERY: Duration = Duration::from_secs(1);

/// How often members are asked for their number of quarantined items, and the timeout of that request.
const ASIDE_EVERY: Duration = Duration::from_secs(60);
const ASIDE_WITHIN: Duration = Duration::from_secs(1);

/// The CPU time of the process.
const CPU: &str = "process_cpu_seconds_total";
/// The number of voters that are down.
const VOTERS_DOWN: &str = "rondel_voters_down";
/// Whether the node is ready for clients.
const SERVING: &str = "rondel_serving";
/// Whether client writes are refused because the disk is full.
const DISK_FULL: &str = "rondel_disk_full";
/// How many hints this node keeps for each of the others.
const HINTS: &str = "rondel_hints_kept";

/// A node, and the metrics that it reports.
pub(crate) struct NodeAdmin {
    phase: watch::Receiver<StartPhase>,
    /// Empty until the node has started.
    attached: OnceLock<AttachedNode>,
    delegation_problems: ProblemCache,
    last_backup: LastBackup,
    gauges: Gauges,
    rates: Rates,
    watch: Watch,
    aside: Mutex<Option<(Instant, u64)>>,
    group_search: GroupSearch,
    s3_backlogs: BacklogCache,
    table_lag_s: CachedQuery<Option<u64>>,
    pub(super) network: NetworkProber,
    pub(super) gate: super::ReadinessGate,
    pub(super) peer_state: watch::Sender<crate::api::peers::PeerState>,
    /// Held while the node answers `/may-stop`.
    pub(super) stop_probe: tokio::sync::Mutex<Option<super::availability::StopSurvey>>,
    /// The members for which a hints gauge has been published.
    hinted: Mutex<BTreeSet<String>>,
    recorder: Arc<PrometheusRecorder>,
    metrics: PrometheusHandle,
    pub(super) metrics_tap: OnceLock<Arc<MetricsTap>>,
    process: metrics_process::Collector,
}

/// The services of a started node, and the parts that only the admin listener uses.
pub(super) struct AttachedNode {
    pub(super) services: Arc<NodeServices>,
    pub(super) configured: Vec<ExplicitSetting>,
    /// The commit from which the node was built.
    pub(super) commit: Option<&'static str>,
    /// The file of S3 master keys, if one is configured.
    pub(super) key_file: Option<KeyFile>,
    pub(super) delegations: Option<Delegations>,
}

impl NodeAdmin {
    /// Returns the admin state of a node that is starting.
    pub(crate) fn new(
        env: &Env,
        phase: watch::Receiver<StartPhase>,
        recorder: Arc<PrometheusRecorder>,
    ) -> Self {
        let (metrics, process) = (recorder.handle(), metrics_process::Collector::default());
        env.worker("metrics-upkeep")
            .spawn((env.clone(), metrics.clone()), |(env, metrics)| keep_up(env, metrics));
        metrics::with_local_recorder(&*recorder, || {
            process.describe();
            Gauges::describe();
            delegations::describe_metrics();
            metrics::describe_gauge!(VOTERS_DOWN, "Consensus voters that are down");
            metrics::describe_gauge!(SERVING, "1 while the node serves clients");
            metrics::describe_gauge!(
                DISK_FULL,
                "1 while clients' writes are refused because the disk is full"
            );
            metrics::describe_gauge!(HINTS, "Hints that this node keeps, by the member that they wait for");
        });
        Self {
            phase,
            attached: OnceLock::new(),
            delegation_problems: ProblemCache::default(),
            last_backup: LastBackup::new(env),
            gauges: Gauges::default(),
            rates: Rates::default(),
            watch: Watch::default(),
            aside: Mutex::default(),
            group_search: GroupSearch::default(),
            s3_backlogs: BacklogCache::default(),
            table_lag_s: CachedQuery::default(),
            network: NetworkProber::default(),
            peer_state: watch::Sender::default(),
            stop_probe: tokio::sync::Mutex::default(),
            gate: super::ReadinessGate::default(),
            hinted: Mutex::default(),
            recorder,
            metrics,
            metrics_tap: OnceLock::new(),
            process,
        }
    }

    /// The node's services, once it has started.
    pub(super) fn services(&self) -> Option<&NodeServices> {
        Some(&self.attached.get()?.services)
    }

    /// As [`Self::services`], for work that keeps a handle on them.
    pub(super) fn shared_services(&self) -> Option<&Arc<NodeServices>> {
        Some(&self.attached.get()?.services)
    }

    /// Returns the node's services, or the response for a node that is still starting.
    pub(super) fn require_services(&self) -> Result<&NodeServices, ErrorResponse> {
        self.services().ok_or_else(|| ErrorResponse {
            status: StatusCode::SERVICE_UNAVAILABLE,
            message: "the node is starting".into(),
            advice: "wait, or ask another node",
        })
    }

    /// The node, once it has started.
    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        Some(&self.services()?.cluster)
    }

    /// The node's own client, once it has started.
    pub(crate) fn client(&self) -> Option<&Client> {
        Some(&self.services()?.client)
    }

    /// The node's service registry, once it has started.
    pub(crate) fn registry(&self) -> Option<&ServiceRegistry> {
        Some(&self.services()?.registry)
    }

    /// The node's object storage, once S3 is enabled.
    pub(crate) fn s3(&self) -> Option<&Store> {
        self.registry()?.s3().filter(|store| store.is_enabled())
    }

    /// The node's tables, once DynamoDB's API is enabled.
    pub(crate) fn tables(&self) -> Option<&TableStore> {
        self.registry()?.tables().filter(|store| store.is_enabled())
    }

    pub(super) fn scripts(&self) -> Option<&Scripts> {
        self.services()?.scripts.as_ref()
    }

    pub(super) fn search(&self) -> Option<&Search> {
        self.services()?.search.as_ref()
    }

    pub(super) fn guard(&self) -> Option<&Guard> {
        Some(&self.services()?.guard)
    }

    pub(super) fn key_file(&self) -> Option<&KeyFile> {
        self.attached.get()?.key_file.as_ref()
    }

    pub(super) fn delegations(&self) -> Option<&Delegations> {
        self.attached.get()?.delegations.as_ref()
    }

    pub(super) fn last_backup(&self) -> &LastBackup {
        &self.last_backup
    }

    /// Attaches the started node, whose data directory is `dir`.
    pub(super) fn started(&self, node: AttachedNode, dir: PathBuf, link_lag_max_s: u64) {
        let NodeServices { cluster, client, .. } = &*node.services;
        let env = cluster.env().clone();

        let record = &self.last_backup;
        env.worker("backup-record").spawn((record.clone(), dir.clone()), |(record, dir)| record.persist(dir));
        env.worker("backup-record")
            .spawn((record.clone(), cluster.clone()), |(record, cluster)| record.gossip(cluster));

        let exporter = self.metrics.clone();
        let source = match self.metrics_tap.get() {
            Some(tap) => MetricsSource::Tap(tap.clone()),
            None => MetricsSource::Text(Arc::new(move || exporter.render())),
        };
        let sampler = (self.watch.clone(), cluster.clone(), source, dir, node.services.transfers.clone());
        env.worker("metrics-sampler").spawn(sampler, move |(watch, cluster, metrics, dir, transfers)| {
            watch.keep(cluster, metrics, dir, link_lag_max_s, transfers)
        });

        cluster.sample_writes(&super::staleness::SAMPLED);
        env.worker("hint-rates")
            .spawn((self.rates.clone(), cluster.clone()), |(rates, cluster)| rates.keep(cluster));
        env.spawn("settings", settings::warn(node.configured.clone(), cluster.clone(), client.clone()));
        self.attach(node);
    }

    /// Enables the routes that need the node.
    pub(super) fn attach(&self, node: AttachedNode) {
        // A process attaches one node. If it attaches a second by mistake, the first one stays.
        let _ = self.attached.set(node);
    }
}

impl NodeAdmin {
    /// The cluster as this node sees it.
    pub(super) fn told(&self, cluster: &Cluster) -> Status {
        let (known, members) = (cluster.status(), cluster.members().borrow().clone());
        let mut told = status(&known, &cluster.mismatched_members(), &self.rates);
        for node in cluster.unreachable_for_transfers() {
            let of = members.members.iter().find(|member| member.node == node);
            let to = told.node.connections.iter_mut().find(|to| of.is_some_and(|of| of.name == to.member));
            if let (Some(of), Some(to)) = (of, to) {
                to.no_transfers_at = Some(of.bulk_addr.clone());
            }
        }
        let names = Names::of_members(cluster);
        for name in cluster.operator().on_other_lineage().into_iter().map(|node| names.of(node)) {
            told.node.connections.iter_mut().for_each(|to| to.other_lineage |= to.member == name);
        }
        network::add_paths(&mut told.node, cluster, &names);
        told.node.forked_from =
            cluster.operator().fork().map(|fork| fork.others.iter().map(|node| names.of(*node)).collect());
        told.node.store.lost_ranges = cluster.operator().lost_ranges().len() as u64;
        told.node.unconfirmed = cluster.operator().is_rolled_back();
        told.node.awaits_confirmation = cluster.operator().is_unconfirmed() && !told.node.unconfirmed;
        told.node.registers = registers::status(cluster, &names);
        let voters: Vec<String> = members.voters.iter().map(NodeId::to_string).collect();
        told.members.iter_mut().for_each(|member| member.votes = voters.contains(&member.id));
        told.cluster.finalized = cluster.operator().state_format().map(|_| cluster.is_finalized());
        told.cluster.can_finalize = cluster.operator().can_finalize();
        told.node.checks_revocations = true;
        told.node.certificates =
            self.guard().and_then(|guard| super::certificate_status::of_node(cluster, guard));
        if let Some(commit) = self.attached.get().and_then(|node| node.commit) {
            told.node.release = format!("{}+{commit}", told.node.release);
        }
        told.node.script_trouble = self.scripts().and_then(Scripts::trouble);
        let spool = self.services().and_then(|node| node.spool.as_ref());
        told.node.spool_fails = spool.is_some_and(|spool| spool.has_failed_within(Duration::from_mins(10)));
        told.node.audit_events_lost =
            self.guard().is_some_and(|guard| guard.has_lost_audit_events_within(Duration::from_hours(24)));
        told.node.workers = cluster.env().workers().into_iter().map(Into::into).collect();
        told.node.open_listeners = self.services().map(exposure::open_listeners).unwrap_or_default();
        told.node.search = self.search().and_then(|indexes| search::status(cluster.name(), indexes));
        told.node.s3 = self.s3().map(|store| s3::report(self, cluster, store));
        told.node.dynamodb = dynamodb::report(self);
        let remarks = cluster.operator().link_remarks().into_iter();
        told.node.link_remarks =
            remarks.map(|(link, remark)| format!("over the link {link}, {remark}")).collect();
        told.cluster.trouble = warnings::majority_lost(cluster);
        told.node.vitals = Some(self.vitals()).filter(|vitals| vitals.processors > 0);
        told.replication = super::availability::replication(cluster);
        told.cluster.missing_data = super::availability::missing_data(cluster);
        told.node.outbound_hold = super::availability::outbound_hold(cluster);
        told.node.has_outbound = super::availability::has_outbound(self, cluster);
        told.capabilities = capabilities::of(self, cluster);
        let joining: Vec<String> = members
            .members
            .iter()
            .filter(|member| member.status == consensus::MemberStatus::Joining)
            .map(|member| member.node.to_string())
            .collect();
        if !joining.is_empty() {
            let slots = cluster.ring().map(|ring| ring.partitions).unwrap_or_default().into_iter().flatten();
            let awaited: BTreeSet<String> = slots
                .flat_map(|slot| slot.next.into_iter().chain([slot.owner]))
                .map(|node| node.to_string())
                .collect();
            let is_idle = |id: &String| joining.contains(id) && !awaited.contains(id);
            told.members.iter_mut().for_each(|member| member.idle = is_idle(&member.id));
        }
        if let Some(node) = self.attached.get() {
            told.node.overruled = settings::differing(&node.configured, cluster, &node.services.client);
        }
        told
    }

    fn vitals(&self) -> Vitals {
        let quota_use = self.guard().map(Guard::quota_use).unwrap_or_default();
        Vitals {
            quota_used_ratio: quota_use.into_values().fold(0.0, f64::max),
            backup_age_s: self.last_backup.age().map(|age| age.as_secs()),
            capacities: self.cluster().map(super::ageing::capacities).unwrap_or_default(),
            garbage_collection: self.cluster().map(super::ageing::garbage_collection).unwrap_or_default(),
            n_val_changes: self.cluster().and_then(super::cluster::n_val_changes),
            oversized_keys: self.cluster().map(super::ageing::oversized_keys).unwrap_or_default(),
            ..self.watch.vitals()
        }
    }

    /// Asks the other members whether restarted voters block consensus, and returns the problem if so.
    pub(super) async fn consensus_blocked(&self, cluster: &Cluster) -> Option<String> {
        let mut status = cluster.uses_registers().then(|| self.told(cluster))?;
        if !status.members.iter().any(|member| member.votes && member.state == DOWN) {
            return None;
        }
        let others = status_rpc::of_others::<NodeStatus, _>(cluster, AskStatus {}).await;
        others.into_values().for_each(|node| status.add_report(node));
        rules::consensus_blocked(&status).map(|finding| finding.what)
    }

    /// Returns this node's load history.
    pub(super) fn past(&self) -> NodeHistory {
        self.watch.past()
    }

    /// Returns the load history of all nodes that answer.
    pub(super) async fn history(&self, cluster: &Cluster) -> History {
        let names = Names::of_members(cluster);
        let others = status_rpc::of_others::<NodeHistory, _>(cluster, AskPast {}).await;
        let others = others.into_iter().map(|(node, past)| (names.of(node), past));
        History { nodes: others.chain([(names.of(cluster.node()), self.past())]).collect() }
    }

    /// Returns the number of quarantined items on all members. It is cached for a minute, because the query is slow.
    async fn items_set_aside(&self, cluster: &Cluster) -> u64 {
        let now = cluster.env().now();
        let known = *self.aside.lock();
        if let Some((at, items)) = known
            && now.saturating_duration_since(at) < ASIDE_EVERY
        {
            return items;
        }
        let asked = cluster.env().timeout(ASIDE_WITHIN, cluster.operator().quarantined()).await;
        let items = asked.map_or(0, |items| items.values().sum());
        *self.aside.lock() = Some((now, items));
        items
    }

    /// Updates the gauges that alerts are based on.
    fn publish(&self) {
        let is_true = |holds: bool| f64::from(u8::from(holds));
        let serves = |cluster: &Cluster| health(&cluster.state().borrow()).serving;
        metrics::gauge!(SERVING).set(is_true(self.cluster().is_some_and(serves)));
        let Some(cluster) = self.cluster() else { return };
        let (status, members) = (cluster.status(), cluster.members().borrow().clone());
        metrics::gauge!(VOTERS_DOWN)
            .set(rondel_core::node::CommandExecutor::new(cluster).voters_down().names.len() as f64);
        metrics::gauge!(DISK_FULL).set(is_true(status.store.admission == Admission::DiskFull));
        let kept: BTreeMap<NodeId, u64> = status.hints.into_iter().collect();
        let others = members.members.into_iter().filter(|member| member.node != cluster.node());
        let hints = others.map(|member| (member.name, kept.get(&member.node).copied().unwrap_or(0)));
        tell_hints(&self.hinted, hints.collect());
        self.gauges.publish(self, cluster, &self.watch.vitals());
        delegations::publish_metrics(self);
    }
}

/// Publishes the number of hints for each member. Members without hints, including former members, are set to 0,
/// because a gauge keeps its last value.
fn tell_hints(told: &Mutex<BTreeSet<String>>, hints: BTreeMap<String, u64>) {
    let mut told = told.lock();
    for gone in told.iter().filter(|member| !hints.contains_key(*member)) {
        metrics::gauge!(HINTS, "member" => gone.clone()).set(0.0);
    }
    for (member, hints) in hints {
        told.insert(member.clone());
        metrics::gauge!(HINTS, "member" => member).set(hints as f64);
    }
}

impl AdminService for NodeAdmin {
    async fn status(&self, of_all: bool) -> Result<Status, String> {
        let Some(cluster) = self.cluster() else { return Err(self.phase.borrow().to_string()) };
        let mut told = self.told(cluster);
        told.cluster.staged = (cluster.operator().staged().await.len()
            + cluster.operator().staged_ring_changes().await.len()) as u64;
        if of_all {
            self.network.probe(cluster);
            let large_groups = async {
                Some(self.group_search.latest(cluster.env(), self.client()?, self.registry()?).await)
            };
            let (others, items, large_groups, feed_problems, s3_backlogs, table_lag_s, delegation_problems) = tokio::join!(
                status_rpc::of_others::<NodeStatus, _>(cluster, AskStatus {}),
                self.items_set_aside(cluster),
                large_groups,
                feeds::problems(cluster),
                self.s3_backlogs.latest(cluster.env(), self.s3()),
                dynamodb::lag_s(&self.table_lag_s, self.tables()),
                self.delegation_problems.latest(cluster.env(), self)
            );
            others.into_values().for_each(|node| told.add_report(node));
            told.cluster.set_aside_items = items;
            told.cluster.large_groups = large_groups.unwrap_or_default();
            told.cluster.feed_problems = feed_problems;
            told.cluster.s3_backlogs = s3_backlogs;
            told.cluster.dynamodb_lag_s = table_lag_s;
            told.cluster.delegation_problems = delegation_problems;
            told.evaluate_rules();
        }
        Ok(told)
    }

    async fn probe_network(&self) {
        if let Some(cluster) = self.cluster() {
            self.network.probe(cluster);
            status_rpc::of_others::<bool, _>(cluster, status_rpc::ProbePaths {}).await;
        }
    }

    fn health(&self) -> Health {
        match self.cluster() {
            Some(cluster) if cluster.operator().departure().is_some() => {
                Health { reason: Some("it has left its cluster".into()), ..health(&NodeState::Stopped) }
            }
            Some(cluster) => {
                let mut health = health(&cluster.state().borrow());
                // The node still forwards requests, but any that reads its disk may hang too.
                let hang = cluster.operator().has_stepped_aside().then_some("its disk hangs");
                if let Some(reason) = hang.or(self.gate.reason()).filter(|_| health.serving) {
                    health.serving = false;
                    health.reason = Some(reason.into());
                }
                Health { warnings: warnings::of(&self.told(cluster)), ..health }
            }
            None => starting(&self.phase.borrow()),
        }
    }

    async fn unready_reason(&self) -> Option<String> {
        self.cluster()?.readiness().await.err().map(|error| error.to_string())
    }

    fn capabilities(&self) -> Vec<crate::api::capabilities::Capability> {
        self.cluster().map(|cluster| capabilities::of(self, cluster)).unwrap_or_default()
    }

    fn metrics(&self) -> String {
        if let Some(cluster) = self.cluster() {
            cluster.refresh_metrics();
        }
        metrics::with_local_recorder(&*self.recorder, || {
            self.process.collect();
            self.publish();
        });
        self.metrics.run_upkeep();
        with_exact_cpu(&super::retired_series::omit(self, &self.metrics.render()))
    }
}

/// Substitutes the exact CPU time. The recorder's counters are integers, which is too coarse for a rate that is often below
/// one.
fn with_exact_cpu(metrics: &str) -> String {
    let Ok(used) = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID) else { return metrics.to_owned() };
    let exact = format!("{CPU} {}", Duration::from(used).as_secs_f64());
    let line =
        |line: &str| if line.starts_with(&format!("{CPU} ")) { exact.clone() } else { line.to_owned() };
    metrics.lines().map(|text| line(text) + "\n").collect()
}

async fn keep_up(env: Env, metrics: PrometheusHandle) {
    loop {
        env.sleep_to_tick(UPKEEP_EVERY).await;
        metrics.run_upkeep();
    }
}

fn starting(phase: &StartPhase) -> Health {
    let reason = Some(format!("it is starting: {phase}"));
    let forming = matches!(phase, StartPhase::Joining { .. });
    Health { serving: false, reason, withdrawn: false, forming, warnings: Vec::new() }
}

fn health(state: &NodeState) -> Health {
    let reason = state.reason();
    let withdrawn = matches!(state, NodeState::Failed(_));
    let forming = matches!(state, NodeState::Forming { .. });
    Health { serving: reason.is_none(), reason, withdrawn, forming, warnings: Vec::new() }
}

fn status(status: &node::NodeStatus, estranged: &[NodeId], rates: &Rates) -> Status {
    let names: BTreeMap<NodeId, &String> = status.members.iter().map(|it| (it.node, &it.name)).collect();
    let name_of = |node: NodeId| names.get(&node).map_or_else(|| node.to_string(), |name| (*name).clone());
    let (present, needed) = match status.state {
        NodeState::Forming { present, needed } => (present, Some(needed as u64)),
        _ => (status.members.len(), None),
    };
    let Health { serving, reason, .. } = health(&status.state);
    Status {
        node: NodeStatus {
            id: status.node.to_string(),
            // A node that has moved to another host keeps the name under which it joined.
            name: names.get(&status.node).copied().unwrap_or(&status.name).clone(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            serving,
            reason,
            store: store(&status.store),
            hints: status
                .hints
                .iter()
                .map(|(node, hints)| HintsFor {
                    member: name_of(*node),
                    hints: *hints,
                    per_s: rates.per_s(*node),
                })
                .collect(),
            connections: status
                .connections
                .iter()
                .map(|peer| Connection {
                    member: name_of(peer.node),
                    connected: peer.connected,
                    rtt_us: peer.rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
                    in_flight: peer.in_flight as u64,
                    sent_bytes: peer.sent_bytes,
                    received_bytes: peer.received_bytes,
                    failures: peer.failures,
                    estranged: estranged.contains(&peer.node),
                    other_lineage: false,
                    no_transfers_at: None,
                    cluster: None,
                    bulk: None,
                })
                .collect(),
            uncommitted_address: None,
            overruled: Vec::new(),
            forked_from: None,
            unconfirmed: false,
            awaits_confirmation: false,
            registers: None,
            script_trouble: None,
            spool_fails: false,
            audit_events_lost: false,
            workers: Vec::new(),
            open_listeners: Vec::new(),
            search: None,
            s3: None,
            dynamodb: None,
            checks_revocations: false,
            certificates: None,
            link_remarks: Vec::new(),
            outbound_hold: None,
            has_outbound: false,
            vitals: None,
        },
        cluster: ClusterStatus {
            name: status.cluster.clone(),
            lineage: status.lineage.map(|lineage| lineage.to_string()),
            epoch: status.epoch.map(|epoch| epoch.0),
            present: present as u64,
            needed,
            partitions: status.partitions as u64,
            replicas: status.replicas.into(),
            partitions_under_replicated: status.under_replicated as u64,
            hints_outstanding: status.members.iter().map(|member| member.hints).sum(),
            finalized: None,
            can_finalize: false,
            trouble: None,
            staged: 0,
            set_aside_items: 0,
            missing_data: Vec::new(),
            large_groups: Vec::new(),
            feed_problems: BTreeMap::new(),
            s3_backlogs: Vec::new(),
            dynamodb_lag_s: None,
            delegation_problems: DelegationProblems::default(),
        },
        members: members(&status.members),
        capabilities: Vec::new(),
        replication: None,
        others: Vec::new(),
        unanswered: Vec::new(),
        findings: Vec::new(),
    }
}

fn members(members: &[node::MemberStatus]) -> Vec<MemberStatus> {
    let mut members = members.iter().map(member).collect::<Vec<_>>();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members
}

fn member(member: &node::MemberStatus) -> MemberStatus {
    let state = match member.state {
        MemberState::Up => "up",
        MemberState::Suspect => "suspect",
        MemberState::Down => DOWN,
    };
    MemberStatus {
        id: member.node.to_string(),
        name: member.name.clone(),
        address: member.addr.to_string(),
        zone: member.zone.clone(),
        state: state.to_owned(),
        down_ms: member.down_for.map(|down| u64::try_from(down.as_millis()).unwrap_or(u64::MAX)),
        slow: member.slow,
        behind: member.behind,
        reluctant: member.reluctant,
        lacking_ppm: member.lacking_ppm.into(),
        idle: false,
        votes: false,
        slots: member.slots as u64,
        hints_kept: member.hints,
        trouble: member.trouble.clone(),
    }
}

fn store(store: &StoreState) -> StoreStatus {
    let state = match store.admission {
        _ if store.failed => "failed",
        Admission::Open => "ok",
        Admission::Slow => "slow",
        Admission::Full => "full",
        Admission::DiskFull => "disk-full",
    };
    StoreStatus {
        state: state.to_owned(),
        file_bytes: store.stats.file_bytes + store.stats.log_bytes + store.stats.kept_bytes,
        backlog_bytes: store.stats.backlog_bytes,
        cache_bytes: store.stats.cache_bytes,
        damaged_rows: store.stats.damaged_rows,
        lacking_ppm: store.stats.gap_ppm,
        lost_ranges: 0,
        set_aside: store.set_aside.iter().map(|path| path.display().to_string()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use metrics_exporter_prometheus::PrometheusBuilder;
    use rondel_core::testing::Sim;

    #[test]
    fn samples_are_counted_though_nobody_reads_the_metrics() {
        let sim = Sim::new(1);
        let recorder = Arc::new(PrometheusBuilder::new().build_recorder());
        let (_phase, phase) = watch::channel(StartPhase::Joining { last: None });
        let admin = NodeAdmin::new(&sim.node_env(0), phase, recorder.clone());
        metrics::with_local_recorder(&*recorder, || metrics::histogram!("waited").record(0.5));
        // Folded samples are in a distribution, whose debug output has this name. Until then they are in the registry.
        let counted = || format!("{:?}", admin.metrics).matches("Summary(").count();
        assert_eq!(counted(), 0);
        sim.run_for(2 * UPKEEP_EVERY);
        assert_eq!(counted(), 1);
    }

    /// A forcibly removed member may have had many hints, and a stale gauge would keep an alert firing.
    #[test]
    fn no_hints_wait_for_a_member_that_has_left() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let told = Mutex::default();
        let hints = |of: &[(&str, u64)]| {
            let hints = of.iter().map(|(member, hints)| ((*member).to_owned(), *hints)).collect();
            metrics::with_local_recorder(&recorder, || tell_hints(&told, hints));
            recorder.handle().render()
        };
        assert!(hints(&[("b", 7), ("c", 900)]).contains("rondel_hints_kept{member=\"c\"} 900"));
        let left = hints(&[("b", 6)]);
        assert!(left.contains("rondel_hints_kept{member=\"c\"} 0"), "{left}");
        assert!(left.contains("rondel_hints_kept{member=\"b\"} 6"), "{left}");
    }

    #[test]
    fn a_node_that_is_starting_says_how_far_it_is() {
        let last = Some("nobody answers".to_owned());
        assert!(!starting(&StartPhase::Store).forming, "it may have a cluster");
        let health = starting(&StartPhase::Joining { last });
        assert!(health.forming);
        assert_eq!((health.serving, health.withdrawn), (false, false), "it has only to wait");
        assert_eq!(
            health.reason.unwrap(),
            "it is starting: it waits to be let into its cluster: nobody answers"
        );
    }

    #[test]
    fn only_a_serving_node_is_healthy_and_the_others_say_why() {
        assert_eq!(
            health(&NodeState::Serving),
            Health { serving: true, reason: None, withdrawn: false, forming: false, warnings: Vec::new() }
        );
        let forming = health(&NodeState::Forming { present: 1, needed: 3 });
        assert!(forming.forming && !forming.withdrawn, "it has only to wait");
        assert_eq!(forming.reason.unwrap(), "the cluster is bootstrapping: 1 of 3 members have joined");
        let failed = health(&NodeState::Failed("the store has stopped".into()));
        assert_eq!((failed.serving, failed.reason.as_deref()), (false, Some("the store has stopped")));
        assert!(failed.withdrawn);
    }
}
