//! Process lifecycle: argument parsing, node startup, signal handling and graceful shutdown.

use crate::{
    App, Result,
    commands::{ClusterCommand, Command, slips},
    founding, gauges,
    http::{self, Told},
    log_queue,
    program::Program,
    recorder,
    settings::{Settings, Unread, is_member},
    socket,
};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rondel_core::{
    Cluster,
    env::Env,
    membership::forming::JoinRefusal,
    node::{JoinError, NodeState, StartError},
    vnode::BoxError,
};
use std::{
    io::{IsTerminal as _, Write as _},
    net::SocketAddr,
    ops::Deref,
    process::ExitCode,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{
    net::TcpListener,
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
};

/// Grace period for the program after a request to stop.
const STOP_WITHIN: Duration = Duration::from_secs(30);
/// How long a leaving node that has handed off its data waits to be removed from the cluster.
const REMOVED_WITHIN: Duration = Duration::from_secs(60);
/// How often a node that is out of service because of a fork checks whether the fork is resolved.
const FORK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A ready node: a [`Cluster`], together with the process's arguments and shutdown signal.
#[derive(Debug, Clone)]
pub struct Running {
    cluster: Cluster,
    stopping: watch::Receiver<bool>,
    args: Arc<[String]>,
    pub(crate) http_grace: Duration,
}

impl Running {
    /// Completes when the program must stop, because of a signal or because the node is leaving its cluster. The
    /// program then has 30 s to return.
    pub async fn stopping(&self) {
        // The sender lives as long as the program.
        let _ = self.stopping.clone().wait_for(|stops| *stops).await;
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Returns the positional arguments of the command line.
    #[must_use]
    pub fn args(&self) -> &[String] {
        &self.args
    }
}

impl Deref for Running {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

/// Writes the last log lines, even if the program panics.
struct FlushOnDrop;

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        log_queue::flush();
    }
}

/// How a run ended, unless it failed.
enum End {
    /// The program ended successfully.
    Done,
    /// The command line asked for help, or was invalid.
    Usage(clap::Error),
}

impl App {
    /// Starts the node, calls `serve` once it is ready, and returns the exit code. The run ends when `serve` returns, a
    /// signal arrives, or the node has left its cluster.
    ///
    /// Logs go to standard error, unless the program has installed its own subscriber.
    pub fn run(self, serve: impl AsyncFnOnce(Running) -> Result<()>) -> ExitCode {
        match tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .on_thread_start(recorder::watch_thread)
            .build()
        {
            Ok(runtime) => {
                let code = runtime
                    .block_on(self.run_here(async |node| beside_node(async { serve(node).await }).await));
                // The node has stopped. Do not wait for blocked tasks, such as a read from standard input.
                runtime.shutdown_background();
                code
            }
            Err(error) => failed(&error.into()),
        }
    }

    /// Like [`App::run`], on the caller's tokio runtime.
    pub async fn run_here(self, serve: impl AsyncFnOnce(Running) -> Result<()>) -> ExitCode {
        let _flush = FlushOnDrop;
        match self.go(serve).await {
            Ok(End::Done) => ExitCode::SUCCESS,
            Ok(End::Usage(error)) => {
                // If printing fails, there is nowhere left to report it.
                let _ = error.print();
                u8::try_from(error.exit_code()).map_or(ExitCode::FAILURE, ExitCode::from)
            }
            Err(error) => failed(&error),
        }
    }

    async fn go(self, serve: impl AsyncFnOnce(Running) -> Result<()>) -> Result<End> {
        let program = program();
        // A program that reads no command line gets no arguments to check.
        let declared_args = self.args.as_deref().filter(|_| self.config.is_none());
        let mut settings = match self.config {
            Some(node) => {
                self.flags.iter().try_for_each(|flag| flag.set(None))?;
                Settings::of(node)
            }
            None => match Settings::read(&program, declared_args, &self.flags, std::env::args_os()) {
                Ok(settings) => settings,
                Err(Unread::Usage(error)) => return Ok(End::Usage(error)),
                Err(Unread::Value(error)) => return Err(error),
            },
        };
        let env = Env::production_with(recorder::watch_thread);
        if settings.has_command() {
            let dir = &settings.node.data_dir;
            let output = match Command::of(&program, &settings.words) {
                Err(error) => return Ok(End::Usage(error)),
                Ok(Command::Cluster(ClusterCommand::Backup(command))) => command.send(&env, dir).await?,
                Ok(_) => socket::send(&env, dir, &settings.words).await?,
            };
            std::io::stdout().write_all(output.as_bytes())?;
            return Ok(End::Done);
        }
        check_args(&program, declared_args, &settings).await?;
        log(&program, &settings.log)?;
        raise_open_files_limit();
        let mut signals = Signals::new()?;
        let told = Told::new(program.clone());
        let recorder = recorder::create()?;
        log_queue::register_metrics(&*recorder);
        if let Some(at) = settings.http {
            open(&env, at, http::routes(&told, recorder.clone())).await?;
        }
        if let Some(hosts) = &settings.advertised {
            tokio::select! {
                biased;
                () = signals.next() => return Ok(End::Done),
                () = hosts.resolve_into(&env, &mut settings.node) => {}
            }
        }
        if let Some(warning) = &settings.warning {
            tracing::warn!("{warning}");
        }
        tokio::select! {
            biased;
            () = signals.next() => return Ok(End::Done),
            checked = founding::refuse_if_expected(&env, &settings.node) => checked?,
        }
        let dir = settings.node.data_dir.clone();
        let builder = Cluster::builder(env.clone(), settings.node).recorder(recorder.clone());
        let builder = builder.worker("operator-gauges", move |node| gauges::run(node, recorder.clone()));
        let builder = builder.seed_hosts(settings.seeds).store_options(settings.store_options);
        let builder =
            settings.row_memory_bytes.into_iter().fold(builder, rondel_core::node::Builder::row_memory_bytes);
        let builder = self.parts.into_iter().fold(builder, |node, part| part(node));
        let cluster = tokio::select! {
            biased;
            () = signals.next() => return Ok(End::Done),
            started = builder.start() => started.map_err(|error| with_advice(&program, error))?,
        };
        log_queue::name_peers(&cluster);
        let _ = told.cluster.set(cluster.clone());
        if let Err(error) = socket::listen(cluster.env(), &dir, &told) {
            tracing::warn!(%error, "cannot create the command socket in the data directory");
        }
        if let Some(token) = cluster.join_token() {
            tracing::info!("others join with --join {token}");
        }
        let (stop, stopping) = watch::channel(false);
        let running = Running {
            cluster: cluster.clone(),
            stopping,
            args: settings.words.into(),
            http_grace: self.http_grace,
        };
        let outcome = tokio::select! {
            biased;
            () = signals.next() => Some(Ok(())),
            serves = cluster.serving() => match serves {
                Ok(()) => served(&env, &running, &told, &stop, &mut signals, serve).await,
                Err(why) => {
                    tokio::select! {
                        () = signals.next() => {}
                        () = until_dispensable(&cluster) => {}
                    }
                    Some(Err(why.into()))
                }
            },
        };
        let Some(outcome) = outcome else { return Err("stopped immediately by a second signal".into()) };
        cluster.shutdown().await;
        outcome.map(|()| End::Done)
    }
}

/// Gives the tasks and sockets of the program to the runtime of callbacks, so that its blocking calls can't stall the node.
async fn beside_node<T>(program: impl Future<Output = T>) -> T {
    let mut program = std::pin::pin!(program);
    let poll = std::future::poll_fn(|context| {
        let _entered = recorder::callback_runtime().enter();
        program.as_mut().poll(context)
    });
    poll.await
}

/// The store keeps its files open, and soon outgrows the usual soft limit of 1,024.
fn raise_open_files_limit() {
    let files = Resource::RLIMIT_NOFILE;
    if let Err(error) = getrlimit(files).and_then(|(_, hard)| setrlimit(files, hard, hard)) {
        tracing::debug!(%error, "cannot raise the limit on open files");
    }
}

fn program() -> Program {
    Program::at(std::env::args_os().next())
}

/// Refuses arguments that are probably a mistyped command, before the node writes anything.
async fn check_args(program: &Program, declared: Option<&[String]>, settings: &Settings) -> Result<()> {
    if let Some(declared) = declared {
        slips::check_count(program, declared, &settings.words)?;
    }
    if !settings.are_words_escaped
        && let Err(slip) = slips::check_resemblance(program, &settings.words)
    {
        // A stopped member cannot bootstrap a cluster, and must be able to restart with its usual arguments.
        let dir = &settings.node.data_dir;
        if !is_member(dir) || socket::is_listening(dir).await {
            return Err(slip.into());
        }
    }
    Ok(())
}

/// Adds the command that prints a join token to errors that a new token would fix.
fn with_advice(program: &Program, error: StartError) -> BoxError {
    match error {
        StartError::Join(JoinError::Refused(
            JoinRefusal::WrongSecret | JoinRefusal::WrongLineage | JoinRefusal::Taken { .. },
        )) => format!("{error}. `{program} --data DIR token` on a member prints a new token").into(),
        _ => error.into(),
    }
}

/// Waits while the cluster still needs this out-of-service node: for writes that only it has, or to resolve a fork.
async fn until_dispensable(cluster: &Cluster) {
    cluster.handed_over().await;
    while cluster.operator().fork().is_some() {
        cluster.env().sleep(FORK_CHECK_INTERVAL).await;
    }
}

const SHORT: &str = "the node has run out of disk space or file descriptors: fix that, and restart it";

/// Runs the program on a ready node. Returns `None` if a second signal demands an immediate exit.
async fn served(
    env: &Env,
    node: &Running,
    told: &Told,
    stop: &watch::Sender<bool>,
    signals: &mut Signals,
    serve: impl AsyncFnOnce(Running) -> Result<()>,
) -> Option<Result<()>> {
    let mut program = std::pin::pin!(async {
        if !until_restored(node).await {
            return Ok(());
        }
        tracing::info!(node = node.name(), "serving");
        serve(node.clone()).await
    });
    let leaves = tokio::select! {
        biased;
        outcome = &mut program => return Some(outcome),
        () = signals.next() => false,
        () = node.left() => true,
        () = is_out_of_resources(node) => return Some(Err(SHORT.into())),
    };
    told.is_stopping.store(true, Ordering::Relaxed);
    stop.send_replace(true);
    tracing::info!("stopping");
    let outcome = tokio::select! {
        outcome = env.timeout(STOP_WITHIN, &mut program) => outcome.unwrap_or_else(|_| {
            tracing::warn!("aborting the program: still running {STOP_WITHIN:?} after the stop request");
            Ok(())
        }),
        () = signals.next() => return None,
    };
    if leaves {
        let mut state = node.state();
        let removed = env.timeout(REMOVED_WITHIN, state.wait_for(|state| *state == NodeState::Stopped)).await;
        if removed.is_ok() {
            tracing::info!("this node has left its cluster");
        }
    }
    Some(outcome)
}

/// Holds the program back while its cluster waits for a restore. Returns false if it must stop first.
async fn until_restored(node: &Running) -> bool {
    if node.awaits_restore() {
        tracing::info!("{}", http::AWAITS_RESTORE);
    }
    tokio::select! {
        biased;
        () = node.restored() => true,
        () = node.stopping() => false,
    }
}

/// Completes if the node goes out of service for lack of disk space or file descriptors, which a restart may fix.
async fn is_out_of_resources(node: &Running) {
    let mut state = node.state();
    let has_failed = state.wait_for(|state| matches!(state, NodeState::Failed(_))).await.is_ok();
    if !has_failed || !node.is_out_of_resources() {
        std::future::pending().await
    }
}

fn failed(error: &BoxError) -> ExitCode {
    // A blocked standard error must not keep the process alive.
    if log_queue::flush() {
        log_queue::write_error(&format!("error: {}\n", program().reword(&error.to_string())));
    }
    ExitCode::FAILURE
}

/// The signals that request a shutdown.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    fn new() -> std::io::Result<Self> {
        // Log rotation sends SIGHUP, which must not end a node. The handler stays installed when the stream is dropped.
        drop(signal(SignalKind::hangup())?);
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

fn log(program: &Program, filter: &str) -> Result<()> {
    let filter = tracing_subscriber::EnvFilter::try_new(crate::log_filter::with_aliases(filter, &[]))
        .map_err(|error| format!("--log is `{filter}`: {error}; use error, warn, info or debug"))?;
    let filter = filter.add_directive(format!("{}=warn", log_queue::LOG_TARGET).parse()?);
    let logs = tracing_subscriber::fmt().with_env_filter(filter).with_writer(program.clone());
    // Reporting a failed write on standard error would panic once the terminal has hung up.
    let logs = logs.log_internal_errors(false).fmt_fields(crate::escape::EscapedFields::default());
    // A program that has installed its own subscriber keeps it.
    if logs.with_ansi(std::io::stderr().is_terminal()).try_init().is_ok() {
        log_queue::start()?;
        log_queue::guard_panic_hook();
    }
    Ok(())
}

async fn open(env: &Env, at: SocketAddr, routes: axum::Router) -> Result<()> {
    let listener = TcpListener::bind(at).await.map_err(|error| {
        format!(
            "cannot listen for HTTP at {at}: {error}; choose another --port, or --http IP:PORT, or --http off"
        )
    })?;
    env.worker("admin-listener").spawn_once(async move {
        if let Err(error) = axum::serve(listener, routes).await {
            tracing::error!(%error, "the metrics and health endpoint has stopped");
        }
    });
    Ok(())
}
