//! Assembles and starts a node.
//!
//! The ports are bound first, so that an occupied one is reported before anything is written. Then the admin listener
//! answers, so that health checks show the progress of the start. Then core starts. Until it is ready, the client ports
//! refuse connections, so that clients and load balancers take another node.

use crate::{
    Node, NodeError,
    clients::ClientListeners,
    config::{Config, DYNAMODB_LISTENER, ReadText, S3_LISTENER},
    files::write_private,
    listeners::{
        BoundInterface, advertised, bind_client_ports, bound_addresses, certificate_names, connections_max,
        listen,
    },
    origin::refuse_if_expected,
    peers::{AdminPeers, JoinLogin},
    recorder::{LATENCY_BOUNDS, recorder},
    retirement, services,
    settings::{node_config, s3_api_config, s3_config},
};
use metrics_exporter_prometheus::PrometheusRecorder;
use rondel_access::Access;
use rondel_admin::{
    client::AdminClient,
    serve::{AdminServer, KeyFile, LogFilter, StartedNode, StatusCache},
};
use rondel_core::{
    env::Env,
    node::{Builder, Cluster, StartPhase},
    proto::boxed,
};
use rondel_dynamodb::TableStore;
use rondel_dynamodb_api::TableListener;
use rondel_mapreduce::{Launcher, MapReduce, Scripts};
use rondel_s3::Store;
use rondel_search::Search;
use rondel_server::snapshot::MetricsTap;
use rondel_server::{
    DeliveryTargets, Guard, NodeServices, admission::SlowLog, audit::Audit, delegation::Delegations,
    feeds::Pusher, interfaces::ListenerContext, s3_delivery::HttpTransport, tls::Tls,
};
use rondel_spool::{Budget, Spool};
use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};
use tokio::sync::watch;

/// The file in the data directory where a bootstrapping node saves the join token for the other initial members.
pub const TOKEN_FILE: &str = "join-token";

/// A node whose ports are bound and whose admin listener answers, but whose data directory is not open yet.
pub struct StartingNode {
    env: Env,
    config: Config,
    builder: Builder,
    admin: AdminServer,
    admin_address: SocketAddr,
    status: StatusCache,
    interfaces: Vec<BoundInterface>,
    connections_max: usize,
    exporter: Arc<PrometheusRecorder>,
    recorder: Arc<MetricsTap>,
    tls: Tls,
    audit: Audit,
    targets: DeliveryTargets,
    key_file: Option<KeyFile>,
    launcher: Option<Arc<dyn Launcher>>,
    commit: Option<&'static str>,
    log_filter: Option<Arc<dyn LogFilter>>,
    join_login: JoinLogin,
}

impl StartingNode {
    /// Binds the TCP listeners and starts the admin listener. `read_text` reads the files of the join token and webhooks.
    ///
    /// Raises the process's limit on open files to its hard limit.
    ///
    /// # Errors
    /// A port is taken, or a setting or a file that the configuration names can't be used.
    pub fn new(env: &Env, config: Config, read_text: ReadText) -> Result<Self, NodeError> {
        let (admin_listener, admin_address) = listen(env, "listen.admin", config.admin)?;
        let interfaces = bind_client_ports(env, &config.clients)?;
        let exporter = Arc::new(recorder());
        let recorder = Arc::new(MetricsTap::new(exporter.clone(), &LATENCY_BOUNDS));
        let connections_max =
            connections_max(interfaces.len()).min(config.affordable_connections(interfaces.len()));
        if connections_max == config.affordable_connections(interfaces.len()) {
            tracing::info!(
                connections = connections_max,
                "the node's memory limits the connections of each listener"
            );
        }
        if let Some(bytes) = config.affordable_object_bytes() {
            tracing::warn!(
                "objects of over {} MiB can take this node beyond its memory: store none, or give it 1.5 GiB",
                bytes >> 20
            );
        }
        let tls = Tls::new(env, config.tls.clone(), certificate_names(&config, &interfaces), &*recorder);
        tls.check().map_err(NodeError::Tls)?;
        let webhooks = config.load_webhooks(read_text).map_err(NodeError::Webhook)?;
        let s3_remotes = config.load_s3_remotes(read_text).map_err(NodeError::S3Remote)?;
        let key_file = config.s3_key_file(read_text);
        let status = StatusCache::default();
        let builder =
            Cluster::builder(env.clone(), node_config(&config, read_text)?).recorder(recorder.clone());
        let builder = builder.seed_hosts(config.seeds.clone()).check_mounts(config.checks_mounts);
        let builder = builder.row_memory_bytes(config.row_memory_bytes());
        let builder = services::add_vnodes(builder.store_options(config.store_options), status.clone());
        // Only the node's own environment shows cluster time.
        let env = &builder.env().clone();
        let audit = Audit::new(env, config.audit_file.clone(), &*recorder).map_err(NodeError::Audit)?;
        let admin = AdminServer::start(
            env,
            admin_listener,
            tls.clone(),
            builder.phase(),
            exporter.clone(),
            config.security_required,
        )
        .with_metrics_tap(recorder.clone());
        let env = env.clone();
        Ok(Self {
            env,
            config,
            builder,
            admin,
            admin_address,
            status,
            interfaces,
            connections_max,
            exporter,
            recorder,
            tls,
            audit,
            targets: DeliveryTargets::new(webhooks, s3_remotes),
            key_file,
            launcher: None,
            commit: None,
            log_filter: None,
            join_login: || Ok(AdminClient::default()),
        })
    }

    /// Sets how the node starts the worker processes of scripts. Without a launcher it runs no scripts.
    #[must_use]
    pub fn with_launcher(self, launcher: impl Launcher) -> Self {
        Self { launcher: Some(Arc::new(launcher)), ..self }
    }

    /// Sets the commit from which the program was built. The node's status appends it to the release, after a `+`.
    #[must_use]
    pub fn with_commit(self, commit: Option<&'static str>) -> Self {
        Self { commit, ..self }
    }

    /// Lets administrators change the program's log filter at run time.
    #[must_use]
    pub fn with_log_filter(self, filter: Arc<dyn LogFilter>) -> Self {
        Self { log_filter: Some(filter), ..self }
    }

    /// Sets the credentials with which the node joins its `cluster.peers` while security is on.
    #[must_use]
    pub fn with_join_login(self, join_login: JoinLogin) -> Self {
        Self { join_login, ..self }
    }

    /// Returns the recorder of the node's metrics, for those of the program.
    #[must_use]
    pub fn recorder(&self) -> &PrometheusRecorder {
        &self.exporter
    }

    /// Returns a receiver that follows the progress of [`start`](Self::start).
    pub fn phase(&self) -> watch::Receiver<StartPhase> {
        self.builder.phase()
    }

    /// Opens the data directory, bootstraps or joins the cluster, and begins to serve clients.
    ///
    /// A joining node waits until its cluster answers. Drop the future to abandon the start.
    ///
    /// # Errors
    /// The data directory or the addresses for peers can't be used, or the cluster refuses the node.
    #[boxed]
    pub async fn start(self) -> Result<Node, NodeError> {
        let Self { env, config, admin, tls, .. } = self;
        refuse_if_expected(&env, &config).await?;

        let mut builder = self.builder.rebalance_automatically(config.auto_rebalance);
        if !config.peers.is_empty() {
            retirement::erase_if_marked(&env, &config.dir)
                .map_err(|source| NodeError::Erase { dir: config.dir.clone(), source })?;
            builder = builder.discover(Arc::new(AdminPeers::new(
                &env,
                &config,
                admin.peer_state(),
                self.join_login,
            )));
        }

        let started = builder.start().await;
        let cluster =
            started.map_err(|source| NodeError::Start { dir: config.dir.clone(), source: source.into() })?;
        let launcher = self.launcher.filter(|_| config.runs_scripts);
        let memory_bytes = config.memory_bytes.unwrap_or(u64::MAX);
        let scripts =
            Scripts::within(&env, launcher, cluster.job_threads().count(), memory_bytes, &*self.recorder);
        let spool = Spool::new(&env, &config.dir, config.store_disk_reserve_bytes, &*self.recorder);
        let s3_store =
            Store::start_with_spool(&cluster, s3_config(&config, self.recorder.clone()), spool.clone());
        if let Some(file) = &self.key_file {
            file.watch(&env, s3_store.clone()).await;
        }
        let tables = TableStore::start(&cluster, &*self.recorder);
        let access = Access::new(&cluster, config.security_required);
        let (client, registry) =
            services::start(&cluster, &config, &scripts, s3_store.clone(), tables.clone(), access.clone());
        let (recorder, disk_reserve_bytes) = (self.recorder.clone(), config.store_disk_reserve_bytes);
        let search = Search::start_within(
            &cluster,
            rondel_search::Config { recorder, disk_reserve_bytes },
            memory_bytes,
        );
        // TLS must recognize the cluster's certificates before the first login. `keep` reports any error.
        if let Some(authorities) = access.authorities() {
            let _ = tls.trust_all(&authorities);
        }
        let guard = Guard::new(&env, access.clone(), tls.clone(), self.audit, &config.plain_from)
            .with_recorder(&*self.recorder)
            .with_slow_log(SlowLog::new(
                &cluster,
                Duration::from_millis(config.slow_request_ms),
                &*self.recorder,
            ));

        let mut node = NodeServices::new(&cluster, client.clone(), guard.clone());
        node.registry = registry;
        node.transfers = Some(Arc::new(Budget::for_listeners(config.transfer_bytes(), spool.clone())));
        node.spool = Some(spool);
        node.search = Some(search.clone());
        node.scripts = Some(scripts.clone());
        node.targets = self.targets;
        node.feed_retention_max = Duration::from_secs(config.feed_retention_max_s);
        node.listeners.set(bound_addresses(&self.interfaces, self.admin_address));
        if config.runs_map_reduce {
            let engine = MapReduce::new(&cluster, client, scripts.clone()).with_search(search);
            node.map_reduce = Some(Arc::new(engine));
        }
        let node = Arc::new(node);

        let rules = rondel_s3_api::rule_authorizer(&node);
        let delegations = Delegations::new(node.clone(), rules.clone());
        delegations.guard_hooks(&scripts);

        let mut parts = StartedNode::from_services(node.clone(), self.status, config.dir.clone());
        parts.configured.clone_from(&config.said_of_cluster);
        parts.link_lag_max_s = config.link_lag_max_s;
        parts.delegations = Some(delegations);
        parts.commit = self.commit;
        parts.log_filter = self.log_filter;
        parts.s3_policy = Some(rondel_s3_api::policy_allows_listing);
        parts.s3_key_file = self.key_file;
        admin.readiness_gate().close("it is starting");
        admin.attach(parts);
        let reload = env.worker("certificate-reload");
        reload.spawn((tls, reload.clone(), access), |(tls, worker, access)| tls.keep_as(worker, access));
        node.targets.watch_files(&env, &*self.recorder);
        if let Some(token) = cluster.join_token().filter(|_| config.peers.is_empty()) {
            save_token(&config.dir, &token)?;
        }
        for (listener, address) in advertised(&config, &self.interfaces) {
            cluster.advertise(listener, &address);
        }

        let (stop_clients, clients_stopping) = watch::channel(false);
        let pusher = Pusher::from_services(&node, scripts);
        env.worker("feed-monitor")
            .spawn((pusher, clients_stopping.clone()), |(pusher, stop)| pusher.run(stop));

        let transport = HttpTransport::from_services(&node, rules, &s3_store, &config.s3.region);
        let outbox = (s3_store.clone(), Arc::new(transport));
        env.worker("s3-outbox").spawn(outbox, |(store, transport)| store.deliver_outbox(transport));

        let mut context =
            ListenerContext::new(node, &*self.recorder, admin.metrics_reader(), self.connections_max);
        context.metrics_tap = Some(self.recorder.clone());
        context.buffer_bytes_max = config.buffer_bytes_max;
        let serves_tables = self.interfaces.iter().any(|bound| bound.key == DYNAMODB_LISTENER);
        let table_listener = serves_tables.then(|| TableListener::new(&context, tables));
        context.dynamodb = table_listener.clone().map(TableListener::handler);

        let open = |key: &str| match key {
            "listen.pb" => rondel_server::pbc::open_with(&context),
            "listen.http" => rondel_server::http::open_with(&context),
            S3_LISTENER => rondel_s3_api::open_with(&context, s3_store.clone(), s3_api_config(&config)),
            DYNAMODB_LISTENER => table_listener.clone().expect("its address is bound").open(),
            _ => unreachable!("the configuration has no client listener `{key}`"),
        };
        let listeners = ClientListeners {
            cluster: cluster.clone(),
            servers: self.interfaces.iter().map(|bound| open(bound.key)).collect(),
            interfaces: self.interfaces,
            admin_address: self.admin_address,
            gate: admin.readiness_gate(),
        };
        let clients_drained = listeners.spawn(clients_stopping);
        Ok(Node { config, cluster, guard, admin, stop_clients, clients_drained })
    }
}

fn save_token(dir: &Path, token: &str) -> Result<(), NodeError> {
    let path = dir.join(TOKEN_FILE);
    write_private(&path, format!("{token}\n").as_bytes())
        .map_err(|source| NodeError::TokenUnwritable { path: path.clone(), source })?;
    tracing::info!(file = %path.display(), "other initial members join with `rondel start --join @FILE`");
    Ok(())
}
