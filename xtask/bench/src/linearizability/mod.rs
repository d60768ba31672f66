//! `cargo xtask linearizability`: checks consistent keys on real processes, while nodes are killed, paused, partitioned
//! and wiped.
//!
//! Clients record every request on a few shared keys, and each key's history must be linearizable. Afterwards many
//! clients increment one key by compare-and-set. With `--transactions`, the clients run a [`bank`] instead.
//!
//! A search that times out is a failure. A failed run keeps its logs, data and rejected history in
//! `target/linearizability`.

#![expect(clippy::disallowed_methods, reason = "real processes take real time")]

mod bank;
mod client;
mod cluster;
mod counter;
mod faults;
mod histories;
mod network;

use crate::{
    bench::cluster::{CONSISTENT, create_bucket_type},
    elastic::program,
};
use anyhow::Context;
use clap::Args;
use client::Workload;
use cluster::{Cluster, NODES};
use faults::Fault;
use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::task::JoinSet;
use xtask::{cargo::root, ends::Ends};
use xtask_load::riak::Connection;

const BUCKET_TYPE: &str = "consistent";
/// The number of clients during the faults. The checker's search is exponential in it.
const CLIENTS: u32 = 8;
/// The longest time for which the counter is incremented.
const INCREMENT_FOR: Duration = Duration::from_secs(15);

/// How to run it.
#[derive(Args, Debug, Clone)]
#[group(id = "linearizability")]
pub(crate) struct Options {
    /// Check a bank of multi-key transactions and its backups, also during a join and a ring split
    #[arg(long)]
    transactions: bool,
    /// Seconds of faults
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Selects the nodes and the duration of each fault [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Try this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// The first of the ports that the nodes take
    #[arg(long, default_value_t = 18_900, value_parser = clap::value_parser!(u16).range(1024..=65_000))]
    base_port: u16,
}

/// Builds the binary, runs the scenario, and checks the result. A failed run keeps the nodes' logs and data.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let program = program(options.program.as_deref())?;
    let parent = root()?.join("target/linearizability");
    fs::create_dir_all(&parent).with_context(|| format!("cannot make {}", parent.display()))?;
    let dir = tempfile::Builder::new().prefix("cluster-").tempdir_in(&parent)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let result = runtime.block_on(async {
        let mut ends = Ends::listen()?;
        tokio::select! {
            biased;
            () = ends.next() => Err(anyhow::anyhow!("ended by the user")),
            result = soak(options, &program, dir.path()) => result,
        }
    });
    if result.is_err() {
        println!("the nodes' logs and data are in {}", dir.keep().display());
    }
    result
}

async fn soak(options: &Options, program: &Path, dir: &Path) -> anyhow::Result<()> {
    let (duration, seed) =
        (Duration::from_secs(options.seconds), options.seed.unwrap_or_else(|| fastrand::u64(..)));
    println!("seed {seed}");
    let founders = if options.transactions { NODES - 1 } else { NODES };
    let mut cluster = Cluster::form(program, dir, options.base_port, founders).await?;
    let hosts = cluster.hosts();
    create_bucket_type(program, &cluster.admin(0), BUCKET_TYPE, &[CONSISTENT]).await?;
    for host in &hosts[..founders] {
        Connection::when_ready(host, BUCKET_TYPE).await.with_context(|| format!("{host} does not serve"))?;
    }

    if options.transactions {
        return bank::check(cluster, duration, seed).await;
    }

    let workload = Arc::new(Workload::new(hosts.clone()));
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let workload = workload.clone();
        clients.spawn(async move { workload.run_client(number).await });
    }
    // A second wipe could destroy a majority of a key's replicas.
    let injected = faults::inject(&mut cluster, duration, seed, &[Fault::Wipe], async || true).await;
    workload.stop();
    let finished = clients.join_all().await.into_iter().collect::<anyhow::Result<()>>();
    let completed = async {
        println!("{} faults were injected", injected?);
        finished?;
        workload.read_all(CLIENTS).await
    };
    // An aborted run also has histories, which may show the cause.
    let completed = completed.await.inspect_err(|error| println!("the run was aborted: {error:#}"));
    workload.histories().check(dir)?;
    completed?;

    counter::check(&hosts, duration.min(INCREMENT_FOR)).await?;
    cluster.check_running()
}
