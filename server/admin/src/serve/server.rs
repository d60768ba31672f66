//! Starts and stops the admin listener.
//!
//! The listener starts before its node, so that health checks can report how far the start has got. The routes that
//! need the node answer once it is attached.

use super::{
    admin::{self, AdminService as _},
    authorization::{Authorizer, Caller},
    backup, bucket_types, certificate_status, cluster, confirmation,
    data::{self, ListingPolicy},
    delegations, discovery, downgrades, dynamodb, exposure, feeds, hooks, jobs,
    key_file::KeyFile,
    last_backup, links,
    listener::AdminListener,
    local_socket,
    logs::{self, LogFilter, NodeFilter},
    node::{AttachedNode, NodeAdmin},
    quotas, s3, search, security,
    status_rpc::StatusCache,
};
use crate::{api::peers::PeerState, rules::LINK_LAG_MAX_S_DEFAULT};
use axum::{Router, extract::connect_info::Connected, middleware::from_fn_with_state, serve::IncomingStream};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use rondel_core::{
    Cluster,
    env::{Env, Listener},
    node::StartPhase,
};
use rondel_kv::Client;
use rondel_mapreduce::Scripts;
use rondel_server::{Guard, NodeServices, delegation::Delegations, services::ServiceRegistry, tls::Tls};
use std::{
    fmt,
    path::PathBuf,
    sync::{Arc, OnceLock},
};
use tokio::sync::watch;

/// A running admin listener. When it is dropped, the listener answers the requests in progress and closes.
pub struct AdminServer {
    node: Arc<NodeAdmin>,
    authorizer: Authorizer,
    routes: Router,
    log_filter: NodeFilter,
    s3_policy: Arc<OnceLock<ListingPolicy>>,
    stop: watch::Sender<bool>,
}

/// The parts of a started node that the admin listener works with.
#[non_exhaustive]
pub struct StartedNode {
    /// The node.
    pub cluster: Cluster,
    /// The node's key-value client.
    pub client: Client,
    /// The services that backups and usage reports cover.
    pub registry: ServiceRegistry,
    /// Authenticates and authorizes requests.
    pub guard: Guard,
    /// The cache with which the node's [`StatusVnode`](super::StatusVnode) was registered.
    pub status: StatusCache,
    /// Explicitly configured keys and their values, for settings that the cluster state may override.
    pub configured: Vec<(&'static str, serde_json::Value)>,
    /// The data directory, whose free space is monitored.
    pub dir: PathBuf,
    /// The replication lag, in seconds, above which the rules warn about this node.
    pub link_lag_max_s: u64,
    /// The node's scripts, whose failures it reports.
    pub scripts: Option<Scripts>,
    /// The commit from which the node was built, which its status reports.
    pub commit: Option<&'static str>,
    /// Evaluates S3 bucket policies for the data browser. Without it, only administrators list a bucket with a policy.
    pub s3_policy: Option<ListingPolicy>,
    /// The file of S3 master keys, whose errors the node reports.
    pub s3_key_file: Option<KeyFile>,
    /// The hooks, feeds and S3 rules, whose owners the node reports.
    pub delegations: Option<Delegations>,
    /// The program's log filter, which administrators may change.
    pub log_filter: Option<Arc<dyn LogFilter>>,
    services: Option<Arc<NodeServices>>,
}

impl StartedNode {
    /// Returns the parts of a node with no configured keys and the default lag threshold. `node` takes precedence over
    /// the fields `cluster`, `client`, `registry`, `guard` and `scripts`.
    pub fn from_services(node: Arc<NodeServices>, status: StatusCache, dir: PathBuf) -> Self {
        let parts = Self::new(node.cluster.clone(), node.client.clone(), node.guard.clone(), status, dir);
        Self { registry: node.registry.clone(), scripts: node.scripts.clone(), services: Some(node), ..parts }
    }

    /// Returns the parts of a node with the built-in services, no configured keys and the default lag threshold.
    pub fn new(cluster: Cluster, client: Client, guard: Guard, status: StatusCache, dir: PathBuf) -> Self {
        Self {
            registry: ServiceRegistry::new(&cluster, client.clone()),
            cluster,
            client,
            guard,
            status,
            configured: Vec::new(),
            dir,
            link_lag_max_s: LINK_LAG_MAX_S_DEFAULT,
            scripts: None,
            commit: None,
            s3_policy: None,
            s3_key_file: None,
            delegations: None,
            log_filter: None,
            services: None,
        }
    }

    fn services(&self) -> Arc<NodeServices> {
        self.services.clone().unwrap_or_else(|| {
            let mut node = NodeServices::new(&self.cluster, self.client.clone(), self.guard.clone());
            node.registry = self.registry.clone();
            node.scripts = self.scripts.clone();
            Arc::new(node)
        })
    }
}

impl AdminServer {
    /// Starts serving on `listener` for a node whose start is reported by `phase`.
    ///
    /// Until the node is attached, only health checks and static files are served. With `security_required`, the
    /// console's page and `/v1/status` do not report the start either.
    pub fn start(
        env: &Env,
        listener: Listener,
        tls: Tls,
        phase: watch::Receiver<StartPhase>,
        recorder: Arc<PrometheusRecorder>,
        security_required: bool,
    ) -> Self {
        let node = Arc::new(NodeAdmin::new(env, phase, recorder));
        let authorizer = Authorizer::new(env, security_required);
        let s3_policy = Arc::new(OnceLock::new());
        let log_filter = NodeFilter::default();
        let routes = routes(&authorizer, &node, &s3_policy, &log_filter);
        let (stop, stopped) = watch::channel(false);
        let listener = AdminListener::new(env, listener, tls);
        env.worker("admin-listener").spawn_essential(serve_admin(listener, routes.clone(), stopped));
        Self { node, authorizer, routes, log_filter, s3_policy, stop }
    }

    /// Lets the node read its own metrics from `tap`, instead of rendering all of them every few seconds. The node's
    /// services must record through it. Call this before [`Self::attach`].
    #[must_use]
    pub fn with_metrics_tap(self, tap: Arc<rondel_server::snapshot::MetricsTap>) -> Self {
        self.node.metrics_tap.get_or_init(|| tap);
        self
    }

    /// Enables the routes that need the node, and opens the local socket for the machine's owner. Call it once.
    pub fn attach(&self, started: StartedNode) {
        let services = started.services();
        let StartedNode { status, configured, commit, s3_key_file: key_file, delegations, .. } = started;
        let NodeServices { cluster, guard, .. } = &*services;
        let env = cluster.env().clone();

        if let Some(engine) = &services.map_reduce {
            status.serve_jobs(cluster.name(), engine.jobs());
        }
        if let Some(search) = &services.search {
            status.serve_search(cluster.name(), search);
        }
        if let Some(scripts) = &services.scripts {
            status.serve_hook_failures(cluster.name(), scripts);
        }
        if let Some(policy) = started.s3_policy {
            self.s3_policy.get_or_init(|| policy);
        }
        if let Some(filter) = started.log_filter {
            self.log_filter.attach(cluster.name(), filter);
            status.serve_log_filter(&self.log_filter);
        }
        status.serve_certificates(guard);
        env.worker("certificate-expiry").spawn(services.clone(), |node| {
            certificate_status::follow_renewals(node.cluster.clone(), node.guard.clone())
        });
        status.serve_last_backup(self.node.last_backup());
        env.spawn("exposure", exposure::warn(services.clone()));

        // The guard comes first, so that no request reaches the node unauthorized.
        self.authorizer.guard_with(guard.clone(), services.spool.clone());
        let attached = AttachedNode { services: services.clone(), configured, commit, key_file, delegations };
        self.node.started(attached, started.dir, started.link_lag_max_s);

        let context = (status, self.node.clone(), cluster.clone());
        env.worker("status-report").spawn(context, |(status, node, cluster)| status.keep(node, cluster));
        open_socket(&env, &self.authorizer, self.routes.clone(), self.stop.subscribe());
    }

    /// Returns the gate with which the node fails `/health`.
    #[must_use]
    pub fn readiness_gate(&self) -> super::ReadinessGate {
        self.node.gate.clone()
    }

    /// Returns the sender that sets the answer of `/peer`.
    #[must_use]
    pub fn peer_state(&self) -> watch::Sender<PeerState> {
        self.node.peer_state.clone()
    }

    /// Returns a function that renders all metrics of the node in Prometheus' text format.
    pub fn metrics_reader(&self) -> Arc<dyn Fn() -> String + Send + Sync> {
        let node = self.node.clone();
        Arc::new(move || node.metrics())
    }
}

fn routes(
    authorizer: &Authorizer,
    node: &Arc<NodeAdmin>,
    s3_policy: &Arc<OnceLock<ListingPolicy>>,
    log_filter: &NodeFilter,
) -> Router {
    admin::router(authorizer, node.clone())
        .merge(cluster::router(authorizer, node.clone()))
        .merge(bucket_types::router(authorizer, node.clone()))
        .merge(data::router(authorizer, node.clone(), s3_policy.clone()))
        .merge(delegations::router(authorizer, node.clone()))
        .merge(discovery::router(authorizer, node.clone()))
        .merge(feeds::router(authorizer, node.clone()))
        .merge(hooks::router(authorizer, node.clone()))
        .merge(jobs::router(authorizer, node.clone()))
        .merge(logs::router(authorizer, node.clone(), log_filter.clone()))
        .merge(search::router(authorizer, node.clone()))
        .merge(s3::router(authorizer, node.clone()))
        .merge(dynamodb::router(authorizer, node.clone()))
        .merge(quotas::router(authorizer, node.clone()))
        .merge(security::router(authorizer, node.clone()))
        .merge(backup::router(authorizer, node.clone()))
        .merge(last_backup::router(authorizer, node.clone()))
        .merge(links::router(authorizer, node.clone()))
        .layer(from_fn_with_state(node.clone(), confirmation::confirm))
        .layer(from_fn_with_state(node.clone(), downgrades::warn))
}

/// Returns all routes of a started node, without a socket and without the workers that observe its machine. It is for
/// simulations. The node must have a [`StatusVnode`](super::StatusVnode).
#[doc(hidden)]
pub fn simulated_router(services: Arc<NodeServices>) -> Router {
    let env = services.cluster.env();
    let (_, phase) = watch::channel(StartPhase::default());
    let recorder = Arc::new(PrometheusBuilder::new().build_recorder());
    let node = Arc::new(NodeAdmin::new(env, phase, recorder));

    let authorizer = Authorizer::new(env, false);
    authorizer.guard_with(services.guard.clone(), services.spool.clone());
    node.attach(AttachedNode {
        services,
        configured: Vec::new(),
        commit: None,
        key_file: None,
        delegations: None,
    });
    routes(&authorizer, &node, &Arc::default(), &NodeFilter::default())
}

async fn serve_admin<L>(listener: L, resources: Router, stopped: watch::Receiver<bool>)
where
    L: axum::serve::Listener<Addr: fmt::Debug>,
    Caller: for<'a> Connected<IncomingStream<'a, L>>,
{
    if let Err(error) = admin::serve(listener, resources, stopped).await {
        tracing::error!(%error, "the admin listener has failed");
    }
}

fn open_socket(env: &Env, authorizer: &Authorizer, resources: Router, stopped: watch::Receiver<bool>) {
    let name = local_socket::name(env.random_u64());
    match local_socket::bind(&name) {
        Ok((socket, file)) => {
            authorizer.has_socket(name);
            env.worker("admin-listener").spawn_essential(async move {
                let _file = file;
                serve_admin(socket, resources, stopped).await;
            });
        }
        Err(error) => tracing::warn!(
            %error,
            "no local admin socket: once security is enabled, every command on this machine needs a password"
        ),
    }
}
