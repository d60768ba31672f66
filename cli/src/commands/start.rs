//! `rondel start`: runs one node.
//!
//! [`rondel_node`] assembles and stops the node. This module adds what belongs to the process: flags, logging, the
//! runtime, signals, systemd, and advice on errors.

mod advice;
mod systemd;

use crate::{
    config::{self, Flags},
    failure::Advise,
    logging, memory,
};
use advice::explain;
use anyhow::Context;
use clap::Args;
use rondel_admin::serve::LogFilter;
use rondel_app::log_queue;
use rondel_core::env::Env;
use rondel_node::{
    StartingNode, StopReason,
    config::{Config, Layers},
};
use std::{io, os::unix::process::CommandExt, pin::pin, process::Command, sync::Arc, time::Duration};
use tokio::{
    io::AsyncReadExt,
    signal::unix::{SignalKind, signal},
};

/// How long an idle blocking thread is kept. Work rotates among them, so with tokio's default of 10 s, a light load
/// would keep dozens alive, each with its own memory.
const BLOCKING_THREAD_IDLE_MAX: Duration = Duration::from_secs(1);
/// The flags of `rondel start`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    flags: Flags,
    /// The data directory [key: node.dir]
    #[arg(long, value_name = "DIR")]
    dir: Option<String>,
    /// The name of the node [key: node.name]
    #[arg(long)]
    name: Option<String>,
    /// The token of the cluster to join, or @FILE [key: cluster.join]
    #[arg(long, value_name = "TOKEN", conflicts_with = "founders")]
    join: Option<String>,
    /// Number of initial members of a new cluster [key: cluster.founders]
    #[arg(long, value_name = "N")]
    founders: Option<String>,
    /// The admin listeners of all nodes, through which a node without data finds its cluster [key: cluster.peers]
    #[arg(long, value_name = "HOST:PORT,…", conflicts_with = "join")]
    peers: Option<String>,
    /// Listen address for Protocol Buffers clients [key: listen.pb]
    #[arg(long, value_name = "ADDRESS")]
    pb: Option<String>,
    /// Listen address for HTTP clients, or none [key: listen.http]
    #[arg(long, value_name = "ADDRESS")]
    http: Option<String>,
    /// Listen address for the admin API, console and metrics [key: listen.admin]
    #[arg(long, value_name = "ADDRESS")]
    admin: Option<String>,
    /// Listen address for requests between nodes [key: listen.cluster]
    #[arg(long, value_name = "ADDRESS")]
    cluster: Option<String>,
    /// Listen address (UDP) for handoff, repair, large values and S3 chunks between nodes [key: listen.bulk]
    #[arg(long, value_name = "ADDRESS")]
    bulk: Option<String>,
    /// Log level or filter [key: log.level]
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Log format: text or json [key: log.format]
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// Stop when standard input is closed, so that the node does not outlive its parent process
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
            ("--peers", "cluster.peers", &self.peers),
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
    let config = Config::from_layers(options.layers()?).advise(|| {
        "fix these settings; `rondel config describe` shows the valid values of each key".into()
    })?;
    let log_filter = logging::start(config.log_format, &config.log_filter)?;
    if let Some(warning) = super::debug_build_warning() {
        tracing::warn!("{warning}");
    }
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }

    memory::in_small_pages();
    memory::set_purge_delay(config.memory_bytes);
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .worker_threads(config.workers)
        .on_thread_park(memory::on_thread_park)
        .thread_keep_alive(BLOCKING_THREAD_IDLE_MAX)
        .enable_all();
    let runtime = builder.build().context("cannot start the runtime")?;
    let bulk = builder.thread_name("rondel-bulk").build().context("cannot start the bulk runtime")?;

    let reason =
        runtime.block_on(serve(&config, log_filter, bulk.handle().clone(), options.until_stdin_closes))?;
    drop(bulk);
    drop(runtime);
    match reason {
        StopReason::Restart => Err(restart()).context("cannot restart the node"),
        _ => Ok(()),
    }
}

async fn serve(
    config: &Config,
    log_filter: Arc<dyn LogFilter>,
    bulk: tokio::runtime::Handle,
    until_stdin_closes: bool,
) -> anyhow::Result<StopReason> {
    let mut ended = pin!(end(until_stdin_closes)?);
    let env = Env::production_with_bulk(memory::on_thread_park, bulk);
    let start = async {
        systemd::tell_of_lookup();
        let config = config.clone().resolve_names_reporting(&env, systemd::tell_of_wait).await;
        let starting = StartingNode::new(&env, config, rondel_import::read_text)?
            .with_launcher(crate::script_worker::Processes)
            .with_log_filter(log_filter)
            .with_join_login(|| {
                crate::credentials::admin_client(true).map_err(|error| format!("{error:#}").into())
            })
            .with_commit(super::version::COMMIT);
        log_queue::register_metrics(starting.recorder());
        env.spawn("systemd", systemd::tell_of_start(starting.phase()));
        starting.start().await
    };

    // Startup may take long: a node waits for its name to resolve, and a joining node for its cluster.
    let node = tokio::select! {
        biased;
        () = &mut ended => {
            tracing::info!("stopped before the node had started");
            systemd::tell_of_end();
            return Ok(StopReason::Requested);
        }
        started = start => started.map_err(explain)?,
    };
    log_queue::name_peers(node.cluster());
    env.spawn("systemd", systemd::tell_of_node(node.cluster().state()));
    let reason = node.run_until(&mut ended).await;
    tracing::info!("stopping");
    if reason == StopReason::Left {
        return Ok(node.retire(ended).await);
    }

    // A restart keeps the process ID, so for systemd the service goes on.
    if reason != StopReason::Restart {
        systemd::tell_of_end();
    }
    let second_signal = end(false).ok();
    let hurry = async {
        match second_signal {
            Some(signal) => signal.await,
            None => std::future::pending().await,
        }
    };
    node.stop_hurried_by(reason, hurry).await;
    Ok(reason)
}

/// Replaces this process with the same command line. Returns only if that fails.
fn restart() -> io::Error {
    let mut arguments = std::env::args_os();
    let Some(program) = arguments.next() else {
        return io::Error::other("cannot determine how this process was started");
    };
    log_queue::flush();
    Command::new(program).args(arguments).exec()
}

/// Returns a future that completes when the node must shut down.
fn end(until_stdin_closes: bool) -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // Log rotation and certificate hooks send SIGHUP. A node reopens those files by itself, so it ignores the signal: the
    // handler stays installed when the stream is dropped.
    drop(signal(SignalKind::hangup())?);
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
        tracing::warn!("standard input is not a pipe; the node runs until a signal");
        return std::future::pending().await;
    };
    let mut stdin = stdin;
    let mut ignored = [0; 64];
    // Discard all input. An error counts as end of file.
    while stdin.read(&mut ignored).await.is_ok_and(|bytes| bytes > 0) {}
}
