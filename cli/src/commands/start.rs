//! `rondel start`: one node, from its configuration to its end.
//!
//! The order of a start: the listeners are taken first, so that an occupied port is told before anything is written;
//! then the admin listener answers, unhealthy until the node serves, so that who waits for it can see why; then the node
//! starts; clients are let in last. The order of an end is the reverse.

mod again;
mod sought;
mod systemd;

use crate::{
    config::{self, ClientListener, Config, Flags, Join, Layers},
    failure::{Advise, failure},
    files::write_private,
    logging, memory,
    output::message,
};
use again::End;
use anyhow::Context;
use clap::Args;
use futures_util::future::join_all;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rondel_access::Access;
use rondel_admin::serve::{AdminServer, StartedNode, StatusCache, StatusVnode};
use rondel_core::{
    env::{Env, Listener},
    membership::JoinToken,
    node::{Builder, Cluster, Founding, NodeConfig, NodeState, Origin, StartError},
    ring::Bits,
    store::{LogConfig, OpenError, StoreConfig},
};
use rondel_dt::DtVnode;
use rondel_kv::{Client, KvVnode, Props, VnodeConfig};
use rondel_server::{
    Guard, INTERFACES,
    audit::Audit,
    copies,
    interfaces::{self, Interface},
    links::CarriesBuckets,
    pbc::PbLimits,
    tls::Tls,
};
use std::{
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    path::Path,
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::AsyncReadExt,
    signal::unix::{SignalKind, signal},
    sync::{oneshot, watch},
};

/// The file of the data directory in which a founding node leaves the token that lets others in.
pub(crate) const TOKEN_FILE: &str = "join-token";
/// What a member's data directory has.
const DECIDED_FILE: &str = "decided";
/// How long a thread for blocking work waits for more. They take turns, so with tokio's ten seconds a little work kept
/// dozens of them for ever, each with memory of its own.
const BLOCKING_THREAD_IDLE_MAX: Duration = Duration::from_secs(1);
/// How long clients wait for a node that starts before it says why it does not serve.
const READY_WITHIN: Duration = Duration::from_secs(5);
/// How long requests that have begun may take when the node is told to stop.
const DRAIN_MAX: Duration = Duration::from_secs(10);
/// How long it may take then to write down what was asked for.
const SETTLE_MAX: Duration = Duration::from_secs(2);
/// How long the cluster may take to remove a node that has given everything away.
const REMOVED_WITHIN: Duration = Duration::from_secs(60);
/// From 100 µs to 30 s: the bounds of every latency histogram, in seconds.
const LATENCY_BOUNDS: [f64; 17] = [
    0.0001, 0.000_25, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
    30.0,
];
/// The bounds of every histogram of counts.
const COUNT_BOUNDS: [f64; 11] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0];
/// From 256 bytes to 16 MiB: the bounds of every histogram of sizes.
const BYTES_BOUNDS: [f64; 9] =
    [256.0, 1024.0, 4096.0, 16_384.0, 65_536.0, 262_144.0, 1_048_576.0, 4_194_304.0, 16_777_216.0];

/// The flags of `rondel start`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    flags: Flags,
    /// The data directory [key: node.dir]
    #[arg(long, value_name = "DIR")]
    dir: Option<String>,
    /// What people call the node [key: node.name]
    #[arg(long)]
    name: Option<String>,
    /// The token of the cluster to join, or @FILE [key: cluster.join]
    #[arg(long, value_name = "TOKEN", conflicts_with = "founders")]
    join: Option<String>,
    /// Members that a new cluster is formed of [key: cluster.founders]
    #[arg(long, value_name = "N")]
    founders: Option<String>,
    /// Where Protocol Buffers clients connect [key: listen.pb]
    #[arg(long, value_name = "ADDRESS")]
    pb: Option<String>,
    /// Where HTTP clients connect, or none [key: listen.http]
    #[arg(long, value_name = "ADDRESS")]
    http: Option<String>,
    /// Where administrators and Prometheus connect [key: listen.admin]
    #[arg(long, value_name = "ADDRESS")]
    admin: Option<String>,
    /// Where nodes connect for requests [key: listen.cluster]
    #[arg(long, value_name = "ADDRESS")]
    cluster: Option<String>,
    /// Where nodes connect for handoff and repair [key: listen.bulk]
    #[arg(long, value_name = "ADDRESS")]
    bulk: Option<String>,
    /// What to log [key: log.level]
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// How to log: text or json [key: log.format]
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// Stop when standard input is closed: a node that another program runs does not outlive it
    #[arg(long)]
    until_stdin_closes: bool,
}

impl Options {
    fn layers(&self) -> anyhow::Result<Layers> {
        let mut layers = config::read(&self.flags)
            .advise(|| "name a file that this user can read, or none: every key has a default".into())?;
        let flags = [
            ("--dir", "node.dir", &self.dir),
            ("--name", "node.name", &self.name),
            ("--join", "cluster.join", &self.join),
            ("--founders", "cluster.founders", &self.founders),
            ("--pb", "listen.pb", &self.pb),
            ("--http", "listen.http", &self.http),
            ("--admin", "listen.admin", &self.admin),
            ("--cluster", "listen.cluster", &self.cluster),
            ("--bulk", "listen.bulk", &self.bulk),
            ("--log-level", "log.level", &self.log_level),
            ("--log-format", "log.format", &self.log_format),
        ];
        for (flag, key, value) in flags {
            if let Some(value) = value {
                layers.flag(flag, key, value);
            }
        }
        Ok(layers)
    }
}

/// Runs the node until a signal, or until its standard input is closed if that was asked for.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let config = Config::from_layers(options.layers()?)
        .advise(|| "correct these places; `rondel config describe` tells what each key takes".into())?;
    logging::start(config.log_format, &config.log_filter)?;
    memory::in_small_pages();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(config.workers)
        .on_thread_park(memory::on_thread_park)
        .thread_keep_alive(BLOCKING_THREAD_IDLE_MAX)
        .enable_all()
        .build();
    let runtime = runtime.context("cannot start the runtime")?;
    let end = runtime.block_on(serve(&config, options.until_stdin_closes))?;
    drop(runtime);
    match end {
        End::ForGood => Ok(()),
        End::Again => Err(again::start()).context("cannot start the node once more"),
    }
}

async fn serve(config: &Config, until_stdin_closes: bool) -> anyhow::Result<End> {
    let mut ended = pin!(end(until_stdin_closes)?);
    let env = Env::production_with(memory::on_thread_park);
    let admin_listener = listen(&env, "listen.admin", config.admin)?;
    let admin_at = admin_listener.local_addr()?;
    let listeners = listen_for_clients(&env, &config.clients)?;
    let clients_at: Vec<(&str, SocketAddr)> = listeners
        .iter()
        .map(|(interface, listener)| Ok((interface.key, listener.local_addr()?)))
        .collect::<io::Result<_>>()?;
    let recorder = Arc::new(recorder()?);
    let connections_max = connections_max(listeners.len());
    let tls = Tls::new(&env, config.tls.clone(), names(config, &clients_at), &*recorder);
    tls.check()
        .context("clients can't be given TLS")
        .advise(|| "correct tls.cert, tls.key, tls.client_ca and tls.client_crl, or leave them out".into())?;
    let status = StatusCache::default();
    let builder = Cluster::builder(env.clone(), node_config(config)?)
        .service::<KvVnode>(VnodeConfig::default())
        .service::<DtVnode>(())
        .service::<StatusVnode>(status.clone())
        .recorder(recorder.clone());
    let builder = rondel_access::counting(builder);
    let audit = Audit::new(&env, config.audit_file.clone(), &*recorder)
        .context("cannot write the audit log (audit.file)")
        .advise(|| "name a file that this user can write".into())?;
    env.spawn("systemd", systemd::tell_of_start(builder.phase()));
    let admin = AdminServer::start(
        &env,
        admin_listener,
        tls.clone(),
        builder.phase(),
        recorder.clone(),
        config.security_required,
    );
    // A start may take long: a node that joins a cluster waits for it.
    let cluster = tokio::select! {
        biased;
        () = &mut ended => {
            tracing::info!("stopped before the node had started");
            systemd::tell_of_end();
            return Ok(End::ForGood);
        }
        started = start_node(config, builder) => started?,
    };
    let client = Client::new(&cluster, kv_config(config));
    cluster.keep_links(Arc::new(CarriesBuckets::new(client.clone())));
    cluster.reach_for_links(config.advertise_links);
    let access = Access::new(&cluster, config.security_required);
    let guard = Guard::new(&env, access.clone(), tls.clone(), audit, &config.plain_from);
    let mut started =
        StartedNode::new(cluster.clone(), client.clone(), guard.clone(), status, config.dir.clone());
    started.configured.clone_from(&config.said_of_cluster);
    started.link_lag_max_s = config.link_lag_max_s;
    admin.attach(started);
    env.spawn("certificates", tls.keep(access));
    if let Some(token) = cluster.join_token() {
        leave_token(&config.dir, &token)?;
    }
    let (stop_clients, clients_stopped) = watch::channel(false);
    let node = interfaces::Node {
        cluster: &cluster,
        client: &client,
        guard: &guard,
        recorder: &recorder,
        read_metrics: admin.metrics_reader(),
        connections_max,
    };
    let serving = listeners.into_iter().map(|(interface, listener)| {
        let serve = (interface.open)(&node);
        serve(listener, clients_stopped.clone())
    });
    let serving = join_all(serving.collect::<Vec<_>>());
    env.spawn("copies", copies::run(cluster.clone(), client));
    env.spawn("systemd", systemd::tell_of_node(cluster.state()));
    let (served, clients_served) = oneshot::channel();
    let clients_env = env.clone();
    let mut state = cluster.state();
    env.spawn("clients", async move {
        // Who connects to a node that starts again is served in a moment, rather than refused.
        let is_soon = |state: &NodeState| matches!(state, NodeState::Starting | NodeState::Meeting { .. });
        let mut stopping = clients_stopped.clone();
        tokio::select! {
            _ = clients_env.timeout(READY_WITHIN, state.wait_for(|state| !is_soon(state))) => {}
            _ = stopping.wait_for(|stops| *stops) => {}
        }
        serving.await;
        // Nobody waits any more if the node has ended by itself.
        let _ = served.send(());
    });
    let client_at = |key| {
        let at = clients_at.iter().find(|(name, _)| *name == key);
        at.map_or_else(|| "none".to_owned(), |(_, at)| at.to_string())
    };
    tracing::info!(
        node = cluster.name(), pb = %client_at("listen.pb"), http = %client_at("listen.http"), admin = %admin_at,
        cluster = %cluster.listen_addr(),
        "listening"
    );
    let (end, leaves) = tokio::select! {
        biased;
        () = &mut ended => (End::ForGood, false),
        () = cluster.left() => (End::ForGood, true),
        () = again::can_go_on(&cluster, config) => (End::Again, false),
    };
    tracing::info!("stopping");
    // A node that goes on in the same process has not ended.
    if end == End::ForGood {
        systemd::tell_of_end();
    }
    stop_clients.send_replace(true);
    if env.timeout(DRAIN_MAX, clients_served).await.is_err() {
        tracing::warn!("clients' requests are cut off: they took longer than {DRAIN_MAX:?}");
    }
    // What is not written by then is lost, as if the node had been killed.
    let _ = env.timeout(SETTLE_MAX, guard.settle()).await;
    if leaves && env.timeout(REMOVED_WITHIN, stopped(&cluster)).await.is_ok() {
        tracing::info!("this node has left its cluster; its data directory can be removed");
    }
    cluster.shutdown().await;
    drop(admin);
    Ok(end)
}

async fn start_node(config: &Config, builder: Builder) -> anyhow::Result<Cluster> {
    if guesses(config) && config.cluster.port() != 0 {
        sought::refuse(config).await?;
    }
    let started = builder.start().await.map_err(|error| match error {
        StartError::Transport(error) => {
            failure(error, "stop what uses that address, or choose another for listen.cluster or listen.bulk")
        }
        StartError::StoreFailed(_) | StartError::Store(OpenError::Io { .. }) => {
            failure(message(&error.into()), "make room on the disk, or mend it, and start the node again")
        }
        // The others say themselves what to do.
        error => error.into(),
    });
    started.with_context(|| format!("cannot start the node in {}", config.dir.display()))
}

fn node_config(config: &Config) -> anyhow::Result<NodeConfig> {
    let advertised = |listen: SocketAddr| SocketAddr::new(config.advertise, listen.port());
    let any_port = |listen: SocketAddr| listen.port() == 0;
    let dir = std::path::absolute(&config.dir).context("cannot tell the working directory")?;
    let mut node = NodeConfig::new(dir, &config.name);
    node.listen = config.cluster;
    node.bulk_listen = config.bulk;
    node.advertise = (!any_port(config.cluster)).then(|| advertised(config.cluster));
    node.bulk_advertise = (!any_port(config.bulk)).then(|| advertised(config.bulk));
    node.zone.clone_from(&config.zone);
    node.capacity = config.capacity;
    node.lanes = config.lanes;
    node.origin = origin(config)?;
    node.reap_after = Duration::from_secs(config.store_reap_after_s);
    node.deadline_max = Duration::from_secs(config.deadline_max_s);
    node.store = StoreConfig {
        backend: config.store_backend,
        cache_bytes: config.store_cache_bytes,
        page_cache_bytes: config.store_page_cache_bytes,
        filter_bytes: config.store_filter_bytes,
        scrub_bytes_per_s: config.store_scrub_bytes_per_s,
        backlog_bytes_max: config.store_backlog_bytes_max,
        disk_reserve_bytes: config.store_disk_reserve_bytes,
        refill_bytes_per_s: config.store_refill_bytes_per_s,
        log: LogConfig { store_files: config.store_files, ..LogConfig::default() },
        ..StoreConfig::default()
    };
    config
        .default_type
        .found_with(&mut node)
        .context("the default bucket type can't be like this (buckets.default)")
        .advise(|| "correct these properties, or raise cluster.replicas".into())?;
    Ok(node)
}

fn kv_config(config: &Config) -> rondel_kv::Config {
    let default_type = Props { sync_on_write: config.sync_on_write, ..Props::default() };
    rondel_kv::Config { default_type, ..rondel_kv::Config::default() }
}

fn origin(config: &Config) -> anyhow::Result<Origin> {
    let Some(join) = &config.join else {
        refuse_to_guess(config)?;
        return Ok(Origin::Found(Founding {
            cluster: config.cluster_name.clone(),
            founders: config.founders,
            bits: Bits::of_count(config.partitions)?,
            replicas: config.replicas,
        }));
    };
    let from = match join {
        Join::Token(_) => "cluster.join".to_owned(),
        Join::File(path) => path.display().to_string(),
    };
    let text =
        join.token().with_context(|| format!("cannot read the join token from {from}")).advise(|| {
            format!("the node that started the cluster leaves it in its data directory, as {TOKEN_FILE}")
        })?;
    let token = text.parse::<JoinToken>().with_context(|| format!("the text of {from} can't be used"));
    let token = token.advise(|| "copy the whole token, in one line".into())?;
    refuse_to_hide(config, token.doors().iter().map(|door| &*door.addr))?;
    Ok(Origin::Join(token))
}

/// On a loopback address a new node reaches nobody on another machine, and would knock for ever.
fn refuse_to_hide<'a>(config: &Config, members: impl IntoIterator<Item = &'a str>) -> anyhow::Result<()> {
    let own = [config.advertise, config.cluster.ip(), config.bulk.ip()];
    let hidden = own.iter().find(|ip| ip.is_loopback());
    let Some(hidden) = hidden.filter(|_| !config.dir.join(DECIDED_FILE).exists()) else { return Ok(()) };
    // Whoever has an address can listen there.
    let is_here = |ip: IpAddr| ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok();
    let mut members = members.into_iter().filter_map(|member| member.parse::<SocketAddr>().ok());
    let Some(other) = members.find(|member| !is_here(member.ip())) else { return Ok(()) };
    let (cluster, bulk) = (config.cluster.port(), config.bulk.port());
    Err(failure(
        format!(
            "the cluster has members on other machines, such as {other}, and this node would be at {hidden}"
        ),
        format!(
            "give it an address of this machine that they reach: --cluster ADDRESS:{cluster} --bulk ADDRESS:{bulk} \
             (listen.cluster and listen.bulk)"
        ),
    ))
}

/// An empty directory may be that of a member whose disk is not mounted. A cluster of its own would take writes that the
/// others never see. So a node that others can reach starts one only if it was told to.
fn refuse_to_guess(config: &Config) -> anyhow::Result<()> {
    if config.advertise.is_loopback() || !guesses(config) {
        return Ok(());
    }
    Err(failure(
        format!(
            "there is no node in {}, and nothing says whether to start a cluster or to join one",
            config.dir.display()
        ),
        "if there should be a node, mount its disk; to join a cluster, set cluster.join (--join TOKEN); to start one, set \
         cluster.founders (--founders 1 for a single node)",
    ))
}

/// Whether nothing says that the node is to start a cluster but a directory in which no node has been a member yet. It
/// need not be empty: a new disk has a folder `lost+found`, and an attempt to join leaves files.
fn guesses(config: &Config) -> bool {
    !config.dir.join(DECIDED_FILE).exists() && config.join.is_none() && !config.founders_said
}

/// The listeners of all interfaces for clients. A configuration that says nothing of one may be of a machine where
/// something else has the port, another node say: the node starts all the same.
fn listen_for_clients(env: &Env, wanted: &[ClientListener]) -> anyhow::Result<Vec<(Interface, Listener)>> {
    let mut listeners = Vec::new();
    for interface in INTERFACES {
        let Some(wanted) = wanted.iter().find(|wanted| wanted.key == interface.key) else { continue };
        match cannot_listen(env.listen(wanted.address), interface.key, wanted.address) {
            Err(error) if !wanted.is_meant => {
                tracing::warn!(
                    error = message(&error),
                    "this node does not serve these clients: choose another port with --set {}=ADDRESS:PORT, or none",
                    interface.key
                );
            }
            listener => listeners.push((interface, listener?)),
        }
    }
    Ok(listeners)
}

fn listen(env: &Env, key: &str, address: SocketAddr) -> anyhow::Result<Listener> {
    cannot_listen(env.listen(address), key, address)
}

/// What clients call this node, for a certificate of its own.
fn names(config: &Config, clients_at: &[(&str, SocketAddr)]) -> Vec<String> {
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    let addresses = clients_at.iter().map(|(_, at)| at.ip()).chain([config.advertise, config.admin.ip()]);
    let addresses = addresses.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
    let fixed = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let said = config.tls_names.iter().cloned();
    let mut names: Vec<String> = host.into_iter().chain(said).chain(addresses).chain(fixed).collect();
    names.sort();
    names.dedup();
    names
}

/// Says where it was tried, and what to do.
fn cannot_listen<T>(listener: io::Result<T>, key: &str, address: SocketAddr) -> anyhow::Result<T> {
    listener
        .with_context(|| format!("cannot listen on {address} ({key})"))
        .advise(|| format!("stop what uses that address, or choose another with --set {key}=ADDRESS:PORT"))
}

fn recorder() -> anyhow::Result<PrometheusRecorder> {
    let builder = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &LATENCY_BOUNDS)
        .and_then(|builder| {
            builder.set_buckets_for_metric(Matcher::Suffix("_bytes".to_owned()), &BYTES_BOUNDS)
        })
        .and_then(|builder| builder.set_buckets(&COUNT_BOUNDS))
        .context("the bounds of the histograms")?;
    Ok(builder.build_recorder())
}

/// Files that a node needs at the most, however many clients there are: its store, its other listeners, logs.
const OWN_FILES_MAX: u64 = 512;

/// How many clients may be connected to each of so many listeners, so that their sockets leave the store the files that it
/// needs. First the process gets as many as it may have.
fn connections_max(listeners: usize) -> usize {
    let of_all = PbLimits::default().connections_max;
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return of_all };
    let allowed = if setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok() { hard } else { soft };
    let left = usize::try_from(allowed.saturating_sub(OWN_FILES_MAX)).unwrap_or(usize::MAX);
    let left = (left / listeners.max(1)).max(1);
    if left < of_all {
        tracing::warn!(
            files = allowed,
            connections = left,
            "this process may open few files, and so takes few clients at a time: raise its limit (`ulimit -n`, \
             LimitNOFILE)"
        );
    }
    left.min(of_all)
}

/// Leaves the token where only this user can read it, whole or not at all.
fn leave_token(dir: &Path, token: &str) -> anyhow::Result<()> {
    let path = dir.join(TOKEN_FILE);
    write_private(&path, format!("{token}\n").as_bytes())
        .with_context(|| format!("cannot write {}", path.display()))?;
    tracing::info!(file = %path.display(), "other founders join with `rondel start --join @FILE`");
    Ok(())
}

/// Ready when the node has ended by itself, as it does once its cluster has removed it.
async fn stopped(cluster: &Cluster) {
    let mut state = cluster.state();
    // The node lives as long as its handle.
    let _ = state.wait_for(|state| *state == NodeState::Stopped).await;
}

/// Ready when the node is to end.
fn end(until_stdin_closes: bool) -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            biased;
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            () = stdin_closed(), if until_stdin_closes => {}
        }
    })
}

async fn stdin_closed() {
    let stdin = std::os::fd::AsFd::as_fd(&io::stdin()).try_clone_to_owned();
    let Ok(stdin) = stdin.and_then(tokio::net::unix::pipe::Receiver::from_owned_fd) else {
        tracing::warn!("standard input is no pipe; the node runs until a signal");
        return std::future::pending().await;
    };
    let mut stdin = stdin;
    let mut ignored = [0; 64];
    // Whatever is written there means nothing; an error is an end too.
    while stdin.read(&mut ignored).await.is_ok_and(|bytes| bytes > 0) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::Layers, failure::advice};
    use rondel_kv::SyncOnWrite;
    use std::fs;

    #[test]
    fn what_is_said_of_memory_and_files_reaches_the_store() {
        let mut layers = Layers::defaults();
        let sizes =
            ["cache_bytes=1MiB", "page_cache_bytes=2MiB", "filter_bytes=3MiB", "backlog_bytes_max=64MiB"];
        sizes.iter().chain(&["files=4"]).for_each(|size| layers.assignment(&format!("store.{size}")));
        let store = node_config(&Config::from_layers(layers).unwrap()).unwrap().store;
        let memory = [store.cache_bytes as u64, store.page_cache_bytes as u64, store.filter_bytes as u64];
        assert_eq!(memory, [1 << 20, 2 << 20, 3 << 20]);
        assert_eq!((store.backlog_bytes_max, store.log.store_files), (64 << 20, 4));
    }

    #[test]
    fn a_node_that_others_reach_starts_a_cluster_only_if_it_was_told_to() {
        let folder = tempfile::tempdir().unwrap();
        let config = |settings: &[&str]| {
            let mut layers = Layers::defaults();
            layers.assignment(&format!("node.dir={}", folder.path().display()));
            settings.iter().for_each(|setting| layers.assignment(setting));
            Config::from_layers(layers).unwrap()
        };
        let reached = "listen.cluster=192.0.2.1:8099";
        let error = origin(&config(&[reached])).unwrap_err();
        assert!(error.to_string().contains("there is no node in"), "{error}");
        assert!(advice(&error).unwrap().contains("--founders 1"));
        let advertised = ["listen.cluster=0.0.0.0:8099", "advertise.host=192.0.2.1"];
        assert!(origin(&config(&advertised)).is_err());
        for told in [&[reached, "cluster.founders=1"][..], &[]] {
            assert!(matches!(origin(&config(told)), Ok(Origin::Found(_))), "{told:?}");
        }
        fs::create_dir(folder.path().join("lost+found")).unwrap();
        fs::write(folder.path().join("identity"), "").unwrap();
        assert!(origin(&config(&[reached])).is_err(), "it has not joined");
        fs::write(folder.path().join("decided"), "").unwrap();
        assert!(origin(&config(&[reached])).is_ok());
    }

    #[test]
    fn a_node_joins_others_only_at_an_address_that_they_reach() {
        let folder = tempfile::tempdir().unwrap();
        let join = |member: &str, settings: &[&str]| {
            let mut layers = Layers::defaults();
            layers.assignment(&format!("node.dir={}", folder.path().display()));
            settings.iter().for_each(|setting| layers.assignment(setting));
            refuse_to_hide(&Config::from_layers(layers).unwrap(), [member])
        };
        let reached = ["listen.cluster=192.0.2.2:8099", "listen.bulk=192.0.2.2:8100"];
        for settings in [&[][..], &reached[..1]] {
            let error = join("192.0.2.1:8099", settings).unwrap_err();
            assert!(error.to_string().contains("such as 192.0.2.1:8099"), "{error}");
            assert!(advice(&error).unwrap().contains("--cluster ADDRESS:8099 --bulk ADDRESS:8100"));
        }
        assert!(join("192.0.2.1:8099", &reached).is_ok());
        assert!(join("127.0.0.1:8099", &[]).is_ok());
        fs::write(folder.path().join("decided"), "").unwrap();
        assert!(join("192.0.2.1:8099", &[]).is_ok(), "it has joined before");
    }

    #[test]
    fn a_node_does_without_an_interface_only_if_nobody_has_asked_for_it() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let at = taken.local_addr().unwrap();
        let listen = |is_meant| {
            let wanted = [ClientListener { key: "listen.http", address: at, is_meant }];
            let runtime = crate::rt::single_threaded().unwrap();
            runtime.block_on(async { listen_for_clients(&Env::production(), &wanted) })
        };
        assert!(listen(false).unwrap().is_empty());
        assert!(listen(true).unwrap_err().to_string().contains("(listen.http)"));
    }

    #[test]
    fn a_certificate_has_the_names_that_clients_use() {
        let mut layers = Layers::defaults();
        layers.assignment("tls.names=db.example.org, node-1.db");
        let names = names(&Config::from_layers(layers).unwrap(), &[]);
        for name in ["db.example.org", "node-1.db", "127.0.0.1"] {
            assert!(names.iter().any(|known| known == name), "{name}: {names:?}");
        }
    }

    #[test]
    fn what_is_said_of_buckets_reaches_the_store_of_objects() {
        let mut layers = Layers::defaults();
        layers.assignment("buckets.default.sync_on_write=one");
        let config = Config::from_layers(layers).unwrap();
        assert_eq!(kv_config(&config).default_type.sync_on_write, SyncOnWrite::One);
    }

    #[test]
    fn the_longest_deadline_reaches_the_node() {
        let deadline_max = |layers| node_config(&Config::from_layers(layers).unwrap()).unwrap().deadline_max;
        assert_eq!(deadline_max(Layers::defaults()), NodeConfig::new("dir", "name").deadline_max);
        let mut layers = Layers::defaults();
        layers.assignment("cluster.deadline_max_s=5");
        assert_eq!(deadline_max(layers), Duration::from_secs(5));
    }
}
