//! `cargo xtask bench transactions`: the cost of a two-key transfer, its fairness under contention, and the time for which
//! a dead coordinator blocks its keys, beside etcd's `Txn`.
//!
//! A key counts as locked if it stays unwritable 0.5 s longer than all keys outside transactions. If none was, the kill
//! is repeated in a new cluster. etcd must be on the `PATH`.

use super::{
    clock,
    cluster::{CONSISTENT, Cluster, Plan, create_bucket_type, with_cluster},
    consistent::{CONSISTENT_TYPE, Options, WARMUP, etcd_leader},
    machine,
    measure::{Figures, observe},
    peers::{
        report,
        servers::{Peer, Servers, with_servers},
    },
    spread::three_digits,
    testbed::NODES,
};
use anyhow::{Context, bail};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::time::Duration;
use xtask::ends::Ends;
use xtask_load::{
    Answers, Protocol,
    owned_keys::{self, Operation, Target},
    riak::Connection,
    transfers::{self, ACCOUNTS, Mode, Progress, Recovery, VALUE_BYTES},
};

const CLIENTS: usize = 16;
/// The loads, each as its name, its mode, and whether the clients share their accounts.
const LOADS: [(&str, Mode, bool); 4] = [
    ("commit", Mode::Commit, false),
    ("read and commit", Mode::ReadAndCommit, false),
    ("contended commit, no conditions", Mode::Unconditional, true),
    ("contended read and commit", Mode::ReadAndCommit, true),
];
/// A key counts as locked if it refused writes for this much longer than every key outside a transaction.
const LOCKED_MARGIN: Duration = Duration::from_millis(500);
/// The most clusters whose coordinator is killed. A kill can miss the phase in which transactions hold locks.
const KILLS_MAX: usize = 10;

/// Measures, and prints the tables.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let peer = Peer::find(Protocol::Etcd)?;
    let plan = options.plan()?;
    let seconds = options.seconds;
    println!("`cargo xtask bench transactions --seconds {seconds}` on {}.", machine::today());
    println!("{}.", machine::describe(&plan.parent)?);
    println!("{NODES} nodes, values of {VALUE_BYTES} bytes. Contended clients share {ACCOUNTS} keys.");

    let of_etcd = async |servers: Servers| {
        println!("\n{peer}, whose leader is killed:");
        let store = Store { target: Target::Etcd, servers, seconds };
        store.measure_loads().await?;
        store.measure_recovery(etcd_leader(&store.servers.hosts)?).await
    };

    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut ends = Ends::listen()?;
        let mut page_cache = machine::PageCache::new(&plan.parent)?;
        page_cache.fill()?;
        with_servers(Protocol::Etcd, &plan.parent, &mut ends, of_etcd).await?;

        println!("\nRondel:");
        let loads = async |cluster| Store::rondel(&plan, cluster, seconds).await?.measure_loads().await;
        with_cluster(&plan, &mut ends, loads).await?;

        for _ in 0..KILLS_MAX {
            let recovery =
                async |cluster| Store::rondel(&plan, cluster, seconds).await?.measure_recovery(0).await;
            if with_cluster(&plan, &mut ends, recovery).await? > 0 {
                return Ok(());
            }
        }
        bail!("none of {KILLS_MAX} killed coordinators has left a key locked")
    })
}

/// A running cluster of Rondel or etcd.
struct Store {
    target: Target,
    servers: Servers,
    /// The duration of each load.
    seconds: u32,
}

impl Store {
    async fn rondel(plan: &Plan, cluster: Cluster, seconds: u32) -> anyhow::Result<Self> {
        let Cluster { pids, hosts, admin, .. } = cluster;
        create_bucket_type(&plan.program, &admin, CONSISTENT_TYPE, &[CONSISTENT]).await?;
        for host in &hosts {
            Connection::when_ready(host, CONSISTENT_TYPE).await?;
        }
        Ok(Self { target: Target::BucketType(CONSISTENT_TYPE), servers: Servers { pids, hosts }, seconds })
    }

    async fn measure_loads(&self) -> anyhow::Result<()> {
        let target = self.target;
        let hosts = &self.servers.hosts;
        let measured = Duration::from_secs(self.seconds.into());
        let mut fairness = Vec::new();
        println!(
            "\n| load | clients | ops/s | nodes' CPU, µs/op | in overwrites | p50, ms | p99, ms | other processes, % |"
        );
        println!("|---|---:|---:|---:|---:|---:|---:|---:|");

        for clients in [1, CLIENTS] {
            let load = owned_keys::Load {
                target,
                hosts,
                connections: clients,
                operation: Operation::Overwrite,
                value_bytes: VALUE_BYTES,
                warmup: WARMUP,
                measured,
            };
            let overwrite = self.observe(owned_keys::run(&load)).await.context("overwrite")?;
            print_row("overwrite", clients, &overwrite, &overwrite);

            for (name, mode, is_contended) in LOADS {
                if is_contended && clients == 1 {
                    continue;
                }

                let load =
                    transfers::Load { target, hosts, clients, is_contended, mode, warmup: WARMUP, measured };
                let figures = self.observe(async {
                    let (answers, progress) = transfers::run(&load).await?;
                    fairness.extend(is_contended.then_some((name, progress)));
                    Ok(answers)
                });
                print_row(name, clients, &figures.await.context(name)?, &overwrite);
            }
        }

        fairness.iter().for_each(|(name, progress)| print_fairness(name, progress));
        Ok(())
    }

    async fn observe(&self, load: impl Future<Output = anyhow::Result<Answers>>) -> anyhow::Result<Figures> {
        let report = async {
            let mut report = report::of(load.await?, false, self.seconds);
            // Under contention, the last transfers end well after the load's nominal end.
            let elapsed = clock::unix_time().saturating_sub(report.window().0);
            report.ops_per_s = report.ops() as f64 / elapsed.as_secs_f64();
            Ok(report)
        };
        observe(&self.servers.pids, std::process::id(), report).await
    }

    /// Kills the node with the index `victim` while it coordinates transfers, and returns how many keys it left locked.
    async fn measure_recovery(&self, victim: usize) -> anyhow::Result<usize> {
        let mut survivors = self.servers.hosts.clone();
        let host = survivors.remove(victim);
        let pid = Pid::from_raw(i32::try_from(self.servers.pids[victim])?);
        let kill_victim = || kill(pid, Signal::SIGKILL).context("cannot kill a node");
        let Recovery { interrupted, untouched } =
            transfers::recovery(self.target, &host, &survivors, kill_victim).await?;

        let failover = longest(&untouched);
        let locked = interrupted.iter().filter(|wait| **wait > failover + LOCKED_MARGIN).count();
        println!(
            "\nThe killed coordinator's {} keys, of which {locked} were locked, were writable after {:.2?}; other keys after {failover:.2?}.",
            interrupted.len(),
            longest(&interrupted)
        );
        Ok(locked)
    }
}

fn print_row(name: &str, clients: usize, figures: &Figures, overwrite: &Figures) {
    let Figures { ops_per_s, nodes_cpu_us, others_share, .. } = *figures;
    let overwrites = nodes_cpu_us / overwrite.nodes_cpu_us;
    let latency = figures.latency_ms[0];
    let cells = [ops_per_s, nodes_cpu_us, overwrites, latency.p50, latency.p99, 100.0 * others_share];
    println!("| {name} | {clients} | {} |", cells.map(three_digits).join(" | "));
}

fn print_fairness(name: &str, clients: &[Progress]) {
    let retries: usize = clients.iter().map(|client| client.retries).sum();
    let commits = Vec::from_iter(clients.iter().map(|client| client.latencies.len()));
    let gaps_ms = Vec::from_iter(clients.iter().map(|client| longest(&client.latencies).as_millis()));
    println!(
        "\n{name}: {retries} retries\n  commits by client: {commits:?}\n  longest gaps, ms: {gaps_ms:?}"
    );
}

fn longest(durations: &[Duration]) -> Duration {
    durations.iter().copied().max().unwrap_or_default()
}
