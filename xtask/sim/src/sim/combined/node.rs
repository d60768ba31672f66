//! The services of one node, assembled as `rondel-node` does.

use super::{
    Focus, Scenario,
    episodes::{Cell, vnodes},
    site::Run,
    swarm::{DataKind, Knob},
    tasks::Probe,
    workloads::{
        Failure,
        entities::{Journal, Player},
        groups::Groups,
    },
};
use axum::Router;
use metrics::NoopRecorder;
use rondel_admin::serve::{StatusCache, StatusVnode, simulated_router};
use rondel_core::{Cluster, node::Builder};
use rondel_dt::DtVnode;
use rondel_dynamodb::TableStore;
use rondel_kv::{ConsistentObject, Hooks, KvVnode, Limits, VnodeConfig};
use rondel_search::Search;
use rondel_server::{
    Guard, NodeServices, backup::Backups, copies, links::CarriesBuckets, services::ServiceRegistry,
};
use rondel_spool::Spool;
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::oneshot;

/// The name of a pre-commit and a post-commit hook, which change nothing.
pub(super) const IDLE_HOOK: &str = "idle";

/// The clients of one process of a node.
pub(super) struct Node {
    pub(super) number: u32,
    pub(super) cluster: Cluster,
    pub(super) kv: rondel_kv::Client,
    pub(super) dt: rondel_dt::Client,
    s3: Option<rondel_s3::Store>,
    tables: Option<TableStore>,
    pub(super) search: Search,
    pub(super) backups: Backups,
    /// Whether a small object can exceed the limits on size or siblings.
    pub(super) has_low_limits: bool,
    /// Whether each bucket keeps the `n_val` of its workload.
    pub(super) has_fixed_n_vals: bool,
    registry: ServiceRegistry,
    admin_router: OnceLock<Router>,
}

impl Node {
    /// Adds only the services that a run needs, since even an idle one takes part in handoff and anti-entropy.
    pub(super) fn add_vnodes(builder: Builder, run: &Run) -> Builder {
        let scenario = &run.scenario;
        let add_buckets =
            |builder: Builder| builder.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(());
        let builder = match scenario.focus {
            Focus::Product => rondel_s3::add_services(add_buckets(builder).register::<ConsistentObject>())
                .service::<StatusVnode>(StatusCache::default())
                .task::<Probe>()
                .entity::<Journal>()
                .entity::<Player>()
                .transactions()
                .call_logs()
                .audit_deltas(),
            // Its plan adds the services.
            Focus::Objects => builder,
            Focus::Replication(_) => add_buckets(builder),
            Focus::Automation(_) => add_buckets(builder).rebalance_automatically(true),
            Focus::Registers(_) => builder.register::<Cell>(),
            Focus::Vnodes(_) => vnodes::add_services(builder),
        };
        let builder = builder.oversized_above(scenario.swarm.knobs.get(Knob::ObjectBytes) as usize);
        scenario.swarm.data.iter().fold(builder, |builder, data| match data {
            DataKind::Vnodes => vnodes::add_services(builder),
            DataKind::Groups => builder.service::<Groups>(run.groups.clone()),
            DataKind::Tables => rondel_dynamodb::add_services(builder),
            _ => builder,
        })
    }

    /// Starts the services' background work. Call it once per process.
    pub(super) fn start(number: u32, cluster: Cluster, scenario: &Scenario) -> Self {
        let kv_config = kv_config(scenario);
        let has_low_limits = kv_config.limits != Limits::default();
        let kv = rondel_kv::Client::new(&cluster, kv_config);
        let dt = rondel_dt::Client::new(&cluster, rondel_dt::Config::default());
        let s3 = matches!(scenario.focus, Focus::Product).then(|| {
            let spool = Spool::new(cluster.env(), cluster.data_dir(), 0, &NoopRecorder);
            rondel_s3::Store::start_with_spool(&cluster, s3_config(), spool)
        });
        let tables = scenario.has(DataKind::Tables).then(|| TableStore::start(&cluster, &NoopRecorder));
        let search_config = rondel_search::Config { recorder: Arc::new(NoopRecorder), disk_reserve_bytes: 0 };
        let search = Search::start(&cluster, search_config);

        let mut registry = ServiceRegistry::new(&cluster, kv.clone());
        if let Some(s3) = &s3 {
            registry = registry.with_s3(s3.clone());
        }
        if let Some(tables) = &tables {
            registry = registry.with_tables(tables.clone());
        }
        cluster.keep_links(Arc::new(CarriesBuckets::from_registry(&registry)));
        rondel_server::cleanup::start(&registry, rondel_access::Access::new(&cluster, false));
        if scenario.swarm().is_some() {
            cluster.env().worker("n-val-change").spawn(registry.clone(), copies::run_with_registry);
        }

        Self {
            number,
            cluster,
            kv,
            dt,
            s3,
            tables,
            search,
            backups: Backups::from_registry(&registry),
            has_low_limits,
            has_fixed_n_vals: !scenario.swarm.changes_n_val(),
            registry,
            admin_router: OnceLock::new(),
        }
    }

    /// Returns the routes of the node's admin listener. Security is off.
    pub(super) fn admin_router(&self) -> Router {
        let build = || {
            let mut services =
                NodeServices::new(&self.cluster, self.kv.clone(), Guard::open(self.cluster.env()));
            services.registry = self.registry.clone();
            services.search = Some(self.search.clone());
            simulated_router(Arc::new(services))
        };
        self.admin_router.get_or_init(build).clone()
    }

    pub(super) fn s3(&self) -> &rondel_s3::Store {
        self.s3.as_ref().expect("only runs of the whole product use S3")
    }

    pub(super) fn tables(&self) -> &TableStore {
        self.tables.as_ref().expect("only runs with a table use it")
    }

    /// Runs a request as a task of this node, so that it dies with the node and outlives its sender.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        request: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<T, Failure> {
        let response = spawn_request(&self.cluster, request).await;
        response.unwrap_or_else(|_| Err(Failure::Unknown("the node has died".into())))
    }
}

/// Starts a request as a task of a node's process. The receiver fails if the process dies.
pub(super) fn spawn_request<T: Send + 'static>(
    process: &Cluster,
    request: impl Future<Output = T> + Send + 'static,
) -> oneshot::Receiver<T> {
    let (respond, response) = oneshot::channel();
    process.env().spawn("client", async move { drop(respond.send(request.await)) });
    response
}

fn kv_config(scenario: &Scenario) -> rondel_kv::Config {
    let knobs = &scenario.swarm.knobs;
    let limits = Limits {
        object_bytes_max: knobs.get(Knob::ObjectBytes).into(),
        siblings_max: knobs.get(Knob::Siblings),
    };
    let hooks = Hooks::default().pre_commit(IDLE_HOOK, |_, _, content| Ok(content));
    let hooks = hooks.post_commit(IDLE_HOOK, |_, _, _| {});
    rondel_kv::Config { limits, hooks, ..rondel_kv::Config::default() }
}

/// Gives small objects several chunks and parts, and makes the collector race with readers and writers.
fn s3_config() -> rondel_s3::Config {
    rondel_s3::Config {
        chunk_bytes: 512,
        inline_bytes: 256,
        part_bytes_min: 100,
        keep_replaced: Duration::from_secs(1),
        ..rondel_s3::Config::default()
    }
}
