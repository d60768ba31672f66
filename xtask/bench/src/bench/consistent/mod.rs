//! `cargo xtask bench consistent`: the cost and the failover time of a consistent bucket type, compared with an
//! ordinary one and with etcd.
//!
//! Both bucket types run on one cluster and take turns, so that a drift in the machine's speed affects them alike.

mod table;

use super::{
    build,
    client::{CONNECTIONS, VALUE_BYTES},
    clock,
    cluster::{CONSISTENT, Cluster, Plan, create_bucket_type, with_cluster},
    found, machine,
    measure::{Figures, observe},
    metric,
    peers::{
        report,
        servers::{Peer, Servers, with_servers},
    },
    spread::three_digits,
    testbed::NODES,
};
use anyhow::{Context, bail};
use clap::Args;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{fs, path::PathBuf, time::Duration};
use table::{Column, Table};
use xtask::{cargo::root, ends::Ends};
use xtask_load::{
    Protocol,
    owned_keys::{self, Load, Operation, Target},
    riak::Connection,
};

/// The names of the bucket types.
pub(super) const CONSISTENT_TYPE: &str = "consistent";
const ORDINARY_TYPE: &str = "ordinary";
/// How long a load runs before it is measured.
pub(super) const WARMUP: Duration = Duration::from_secs(1);
/// How many keys of each target are probed while a node is killed.
const PROBED_KEYS: usize = 32;
/// How long the probes run before the kill, and in total.
const KILL_AFTER: Duration = Duration::from_secs(1);
const PROBE_FOR: Duration = Duration::from_secs(6);

/// What to measure.
#[derive(Args, Debug, Clone)]
#[group(id = "consistent")]
pub(crate) struct Options {
    /// Seconds of each load
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub(super) seconds: u32,
    /// Measure this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// The first of the ports that Rondel's nodes take
    #[arg(long, default_value_t = 18_900)]
    base_port: u16,
}

impl Options {
    /// Builds the binary unless one is given, and returns how to start its cluster.
    pub(super) fn plan(&self) -> anyhow::Result<Plan> {
        let program = self.program.as_deref().map_or_else(build, found)?;
        let parent = root()?.join("target/bench");
        fs::create_dir_all(&parent).with_context(|| format!("cannot make {}", parent.display()))?;
        Ok(Plan { program, parent, nodes: NODES, base_port: self.base_port, settings: Vec::new() })
    }
}

/// A load of one kind of request.
#[derive(Debug, Clone, Copy)]
struct Row {
    name: &'static str,
    operation: Operation,
    connections: u32,
}

/// The loads in execution order. The last two grow the stores.
const ROWS: [Row; 6] = [
    Row { name: "read", operation: Operation::Read, connections: 1 },
    Row { name: "read", operation: Operation::Read, connections: CONNECTIONS },
    Row { name: "overwrite", operation: Operation::Overwrite, connections: 1 },
    Row { name: "overwrite", operation: Operation::Overwrite, connections: CONNECTIONS },
    Row { name: "first write", operation: Operation::Create, connections: 1 },
    Row { name: "first write", operation: Operation::Create, connections: CONNECTIONS },
];

/// Measures, and prints the tables.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let peer = Peer::find(Protocol::Etcd)?;
    let plan = options.plan()?;
    let machine = machine::describe(&plan.parent)?;
    let seconds = options.seconds;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let table = runtime.block_on(async {
        let mut ends = Ends::listen()?;
        let mut page_cache = machine::PageCache::new(&plan.parent)?;
        page_cache.fill()?;
        let of_rondel = async |cluster| measure_rondel(&plan, &cluster, seconds).await;
        let [consistent, ordinary] = with_cluster(&plan, &mut ends, of_rondel).await?;
        page_cache.fill()?;
        let of_etcd = async |servers| measure_etcd(&servers, seconds).await;
        let etcd = with_servers(Protocol::Etcd, &plan.parent, &mut ends, of_etcd).await?;
        anyhow::Ok(Table { seconds, consistent, ordinary, etcd })
    })?;
    let date = machine::today();
    println!(
        "\n`cargo xtask bench consistent --seconds {seconds}` on {date}, beside {peer}.\n{machine}.\n{table}"
    );
    Ok(())
}

/// Returns the results of the consistent and the ordinary bucket type.
async fn measure_rondel(plan: &Plan, cluster: &Cluster, seconds: u32) -> anyhow::Result<[Column; 2]> {
    let Cluster { pids, hosts, admin, .. } = cluster;
    for (name, properties) in [(CONSISTENT_TYPE, &[CONSISTENT][..]), (ORDINARY_TYPE, &[])] {
        create_bucket_type(&plan.program, admin, name, properties).await?;
        for host in hosts {
            Connection::when_ready(host, name)
                .await
                .with_context(|| format!("{host} does not serve {name}"))?;
        }
    }
    let targets = [CONSISTENT_TYPE, ORDINARY_TYPE].map(Target::BucketType);
    let mut columns = [Column::default(), Column::default()];
    for row in ROWS {
        for (target, column) in targets.into_iter().zip(&mut columns) {
            column.rows.push(measure(target, pids, hosts, row, seconds).await?);
        }
    }
    let gaps = failover(&targets, pids, hosts, 0).await?;
    for (column, gap) in columns.iter_mut().zip(gaps) {
        column.longest_gap = gap;
    }
    Ok(columns)
}

async fn measure_etcd(Servers { pids, hosts }: &Servers, seconds: u32) -> anyhow::Result<Column> {
    let mut rows = Vec::new();
    for row in ROWS {
        rows.push(measure(Target::Etcd, pids, hosts, row, seconds).await?);
    }
    let gaps = failover(&[Target::Etcd], pids, hosts, etcd_leader(hosts)?).await?;
    Ok(Column { rows, longest_gap: gaps[0] })
}

/// Returns the index of the leader, the only node whose loss interrupts etcd.
pub(super) fn etcd_leader(hosts: &[String]) -> anyhow::Result<usize> {
    for (index, host) in hosts.iter().enumerate() {
        if metric::of_node(host, "etcd_server_is_leader")? > 0.0 {
            return Ok(index);
        }
    }
    bail!("etcd has no leader")
}

async fn measure(
    target: Target,
    pids: &[u32],
    hosts: &[String],
    row: Row,
    seconds: u32,
) -> anyhow::Result<Figures> {
    let Row { name, operation, connections } = row;
    let load = Load {
        target,
        hosts,
        connections: connections as usize,
        operation,
        value_bytes: VALUE_BYTES as usize,
        warmup: WARMUP,
        measured: Duration::from_secs(seconds.into()),
    };
    let store = if let Target::BucketType(name) = target { name } else { "etcd" };
    let label = format!("{store}, {name}, {connections} conn.");
    let report =
        async { Ok(report::of(owned_keys::run(&load).await?, operation == Operation::Read, seconds)) };
    let figures = observe(pids, std::process::id(), report).await.with_context(|| label.clone())?;
    let [ops, cpu] = [figures.ops_per_s, figures.nodes_cpu_us].map(three_digits);
    println!("{label:<34} {ops:>7} ops/s, {cpu:>6} µs/op");
    Ok(figures)
}

/// Kills the node with the index `victim`, and returns for each target the longest time that a key took no writes.
async fn failover(
    targets: &[Target],
    pids: &[u32],
    hosts: &[String],
    victim: usize,
) -> anyhow::Result<Vec<Duration>> {
    let mut survivors = hosts.to_vec();
    survivors.remove(victim);
    let probes =
        targets.iter().map(|target| owned_keys::longest_gap(*target, &survivors, PROBED_KEYS, PROBE_FOR));
    let kill_victim = async {
        clock::sleep(KILL_AFTER).await;
        kill(Pid::from_raw(i32::try_from(pids[victim])?), Signal::SIGKILL).context("cannot kill a node")
    };
    let (gaps, ()) = tokio::try_join!(futures_util::future::try_join_all(probes), kill_victim)?;
    Ok(gaps)
}
