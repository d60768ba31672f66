//! `rondel dev`: a local development cluster of real processes, and commands that control it from another terminal.

mod aws;
mod control;
mod layout;
mod supervisor;

use crate::{
    cluster_file::{ClusterFile, DIR_DEFAULT},
    commands::cluster,
    failure::{Kind, failure, failure_of},
    output::{Output, Report, Table, shell_word},
    profiles::ProfileFile,
    rt,
    targets::AdminHosts,
};
use anyhow::Context;
use clap::{Args, Subcommand};
use control::{Control, ControlResponse, Verb};
use layout::{BASE_PORT_DEFAULT, Layout, NODES_DEFAULT, NODES_MAX};
use rondel_core::env::Env;
use serde::Serialize;
use std::{
    env,
    fs::{File, TryLockError},
    io::{self, Write},
    path::{Path, PathBuf},
};
use supervisor::{DYNAMODB_LISTENER, OWN_KEYS, S3_LISTENER, Supervisor};

/// The flags of `rondel dev`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = false, subcommand_negates_reqs = true)]
pub(crate) struct Options {
    #[command(subcommand)]
    steer: Option<NodeCommand>,
    /// The directory of the cluster; its data persists there
    #[arg(long, global = true, value_name = "DIR", default_value = DIR_DEFAULT)]
    dir: PathBuf,
    /// Number of nodes [default: 3, or that of the existing cluster]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: Option<u16>,
    /// The first port [default: 18000]: node i, from 0, has P + 10 i for Protocol Buffers, and the next six for admin,
    /// cluster, bulk, HTTP, S3 and DynamoDB
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(1..))]
    base_port: Option<u16>,
    /// Serve S3, in later runs too: enable it, create the user `dev` with an access key, and print what clients need
    #[arg(long)]
    s3: bool,
    /// Serve DynamoDB's API in the same way. With --s3, one endpoint serves both
    #[arg(long)]
    dynamodb: bool,
    /// Set a key of every node's configuration; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl Options {
    /// Returns a warning if a flag has no effect. Fails for S3 and DynamoDB flags that cannot be honoured.
    fn check(&self) -> anyhow::Result<Option<String>> {
        let mut keys = self.set.iter().filter_map(|assignment| Some(assignment.split_once('=')?.0.trim()));
        for (is_given, flag, listener) in
            [(self.s3, "--s3", S3_LISTENER), (self.dynamodb, "--dynamodb", DYNAMODB_LISTENER)]
        {
            if (is_given && self.steer.is_some()) || keys.clone().any(|key| key == listener) {
                return Err(failure_of(
                    Kind::Usage,
                    format!("`rondel dev` sets {listener} itself, when it starts the cluster"),
                    format!(
                        "give {flag} to the `rondel dev` that starts the cluster, or run the nodes with `rondel start`"
                    ),
                ));
            }
        }

        let configures = self.nodes.is_some() || self.base_port.is_some() || !self.set.is_empty();
        if self.steer.is_some() && configures {
            return Ok(Some("--nodes, --base-port and --set have no effect on a running cluster".into()));
        }

        let own_key = keys.find(|key| OWN_KEYS.contains(key));
        Ok(own_key.map(|key| format!("--set {key} has no effect: `rondel dev` sets it for each node")))
    }
}

/// Commands for a cluster that runs.
#[derive(Subcommand, Debug)]
enum NodeCommand {
    /// Kill a node (SIGKILL)
    Kill(Which),
    /// Freeze a node (SIGSTOP)
    Pause(Which),
    /// Resume a paused node (SIGCONT)
    Resume(Which),
    /// Stop a node gracefully (SIGTERM)
    Stop(Which),
    /// Restart a node with the same data and ports
    Start(Which),
    /// Add a node, and give it its share of the data
    Add,
}

/// Which node.
#[derive(Args, Debug)]
struct Which {
    /// The name of the node: node1, node2, …
    node: String,
}

/// Runs a cluster until interrupted, or sends a command to a running one.
pub(crate) fn run(options: Options, output: Output) -> anyhow::Result<()> {
    debug_assert_eq!((NODES_DEFAULT, BASE_PORT_DEFAULT), (3, 18_000), "the help texts say so");
    if let Some(warning) = options.check()? {
        output.warn(warning);
    }

    let runtime = rt::single_threaded()?;
    runtime.block_on(async {
        match options.steer {
            Some(steer) => Box::pin(steer_one(&options.dir, steer, output)).await,
            None => {
                if let Some(warning) = super::debug_build_warning() {
                    output.warn(warning);
                }
                if let Ok(ProfileFile { default: Some(name), .. }) = ProfileFile::of_user() {
                    output.warn(format!(
                        "commands without --dir go to the default profile `{name}`, not to this cluster; \
                         `rondel profile use --none` changes that"
                    ));
                }
                Box::pin(supervise(&options, output)).await
            }
        }
    })
}

async fn steer_one(dir: &Path, steer: NodeCommand, output: Output) -> anyhow::Result<()> {
    let (verb, which) = match steer {
        NodeCommand::Kill(which) => (Verb::Kill, which),
        NodeCommand::Pause(which) => (Verb::Pause, which),
        NodeCommand::Resume(which) => (Verb::Resume, which),
        NodeCommand::Stop(which) => (Verb::Stop, which),
        NodeCommand::Start(which) => (Verb::Start, which),
        NodeCommand::Add => return add(dir, output).await,
    };
    let done = control::command(dir, verb, &which.node).await?;
    Ok(output.report(&NodeCommandReport { done, verb })?)
}

/// Adds a node in one step: generates a join token, starts the node, then plans and commits.
async fn add(dir: &Path, output: Output) -> anyhow::Result<()> {
    let done = control::command(dir, Verb::Add, "").await?;
    output.report(&NodeCommandReport { done, verb: Verb::Add })?;
    cluster::plan_and_commit(&AdminHosts::of_local(dir), output).await
}

async fn supervise(options: &Options, output: Output) -> anyhow::Result<()> {
    // Install signal handlers first, so that an early Ctrl-C stops the nodes instead of orphaning them.
    let mut ends = rt::Ends::listen()?;
    let mut layout = Layout::open(&options.dir, options.nodes, options.base_port)?;
    let _lock = lock(layout.dir())?;
    if options.s3 || options.dynamodb {
        layout.add_listeners(options.s3, options.dynamodb)?;
    }
    let supervisor = Supervisor::new(layout.clone(), options.set.clone(), output)?;
    let control = Control::open(layout.dir(), Env::production().random_u128()).await?;
    let run = async {
        supervisor.start_all().await?;
        let aws_variables = aws::prepare(&supervisor, layout.dir(), &options.set).await?;
        output.report(&Ready { cluster: supervisor.cluster(), dir: options.dir.clone(), aws_variables })?;
        std::future::pending::<anyhow::Result<()>>().await
    };
    let ended = tokio::select! {
        biased;
        () = ends.next() => Ok(()),
        failed = run => failed,
        failed = control.serve(supervisor.clone()) => failed.context("the control port failed"),
    };
    output.note("stopping the nodes; their data stays");
    tokio::select! {
        biased;
        () = supervisor.stop_all() => {}
        () = ends.next() => supervisor.kill_all().await,
    }
    ended
}

/// Locks the directory for this process.
fn lock(dir: &Path) -> anyhow::Result<File> {
    let path = dir.join("dev.lock");
    let file = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(failure(
            format!("another `rondel dev` runs on {}", dir.display()),
            "stop it first (Ctrl-C in its terminal), or choose another --dir and --base-port",
        )),
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("cannot lock {}", path.display()))
        }
    }
}

#[derive(Serialize)]
struct Ready {
    #[serde(flatten)]
    cluster: ClusterFile,
    dir: PathBuf,
    /// The shell commands that set the variables for AWS clients, if the cluster serves any.
    #[serde(skip)]
    aws_variables: Option<String>,
}

impl Report for Ready {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let program = env::args().next().unwrap_or_else(|| "rondel".into());
        let mut table = Table::new(["NODE", "PB", "HTTP", "ADMIN", "PROCESS"]);
        for node in &self.cluster.nodes {
            let pid = node.pid.map_or_else(|| "-".into(), |pid| pid.to_string());
            let http = node.http.clone().unwrap_or_else(|| "-".into());
            table.row([node.name.clone(), node.pb.clone(), http, node.admin.clone(), pid]);
        }
        table.write(out)?;
        let is_default = self.dir == Path::new(DIR_DEFAULT);
        let dir = if is_default { String::new() } else { format!(" --dir {}", self.dir.display()) };
        writeln!(out)?;
        writeln!(out, "All nodes are ready. Ctrl-C stops them; their data stays in {}.", self.dir.display())?;
        writeln!(out, "Try in another terminal:")?;
        for line in ["kv set greetings hello 'Hello, ring'", "kv get greetings hello", "status"] {
            writeln!(out, "  {program} {line}{dir}")?;
        }
        writeln!(out, "  {program} dev kill node2{dir}")?;

        let apis = aws::served(&self.cluster);
        let Some((variables, (first, _))) = self.aws_variables.as_ref().zip(apis.first()) else {
            return Ok(());
        };
        let file = self.dir.join(format!("{}.env", first.name)).display().to_string();
        let titles = Vec::from_iter(apis.iter().map(|(api, _)| api.title)).join(" and ");
        writeln!(out, "\nFor {titles} clients, set these variables, or run `. {}`:", shell_word(&file))?;
        variables.lines().try_for_each(|line| writeln!(out, "  {line}"))?;
        writeln!(out, "Then try:")?;
        apis.iter().try_for_each(|(api, _)| writeln!(out, "  {}", api.example))
    }
}

#[derive(Serialize)]
struct NodeCommandReport {
    #[serde(flatten)]
    done: ControlResponse,
    #[serde(skip)]
    verb: Verb,
}

impl Report for NodeCommandReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let pid = self.done.pid.map(|pid| format!(" (process {pid})")).unwrap_or_default();
        writeln!(out, "{} {}{pid}", self.done.node, self.verb.done())
    }
}

#[cfg(test)]
mod tests {
    use crate::args::{self, Command};

    #[test]
    fn flags_without_effect_warn_and_misplaced_s3_flags_are_refused() {
        let check = |flags: &str| {
            let line = format!("rondel dev {flags}");
            match args::parse(line.split(' ')).unwrap().command {
                Command::Dev(options) => options.check(),
                other => panic!("{other:?}"),
            }
        };

        for flags in ["--nodes 2 --set log.level=debug", "add --dir d"] {
            assert_eq!(check(flags).unwrap(), None, "{flags}");
        }
        for flags in ["--nodes 2 add", "--set log.level=debug start node1", "--set listen.pb=127.0.0.1:1"] {
            assert!(check(flags).unwrap().unwrap().contains("no effect"), "{flags}");
        }
        for flags in ["--s3 add", "--dynamodb add", "--set listen.s3=127.0.0.1:1"] {
            assert!(check(flags).is_err(), "{flags}");
        }
    }
}
