//! `cargo xtask links`: tests cross-cluster replication between real processes, through a proxy that delays and drops
//! traffic.
//!
//! Each cluster has its own clients, which continuously update and verify their own keys. Meanwhile nodes die, join and
//! leave, the link is cut, and a third of the keys are deleted. Then each cluster's clients take over the other's keys.
//! In the end both clusters must hold every key as acknowledged, also after tombstone garbage collection. So must a
//! third cluster that is restored from a backup of one of them.
//!
//! The test also fails if the p95 of replication latency exceeds one second, or idle traffic 1 KiB/s per node. It takes
//! up to 45 minutes.

use super::{
    Script,
    book::Book,
    client::{self, Connection, number},
    judge, program,
    proxy::Proxy,
    read_all, rest,
};
use crate::bench::cluster::{Cluster, Plan, with_cluster};
use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::Value;
use std::{
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};
use xtask::{cargo::root, ends::Ends};

/// How to run it.
#[derive(Args, Debug, Clone)]
#[group(id = "links")]
pub(crate) struct Options {
    /// How many clients each cluster has
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=100))]
    clients: u32,
    /// How many keys each of them has
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    keys: u32,
    /// Try this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// The first of the ports that the nodes take; those of the second cluster begin 500 further on, and those of the
    /// third 1,000
    #[arg(long, default_value_t = 19_000, value_parser = clap::value_parser!(u16).range(1024..=64_000))]
    base_port: u16,
}

/// The initial number of nodes in each cluster, and the address at which the other cluster reaches them.
const EAST: (u16, Ipv4Addr) = (3, Ipv4Addr::new(127, 0, 0, 2));
const WEST: (u16, Ipv4Addr) = (5, Ipv4Addr::new(127, 0, 0, 3));
/// The offset between the first ports of the two clusters.
const PORTS: u16 = 500;
/// The maximum number of nodes in a cluster. `rondel dev` gives each ten ports; the fourth is for bulk transfers.
const NODES_MAX: u16 = 8;
const PORTS_PER_NODE: u16 = 10;
const BULK_PORT: u16 = 3;
/// The one-way delay between the clusters.
const LATENCY: Duration = Duration::from_millis(20);
/// The limit for the p95 of the replication lag.
const LAG_MAX: Duration = Duration::from_secs(1);
/// The time limit for the clusters to converge.
const EQUAL_WITHIN: Duration = Duration::from_secs(120);
/// The time limit for tombstone garbage collection. It checks every tombstone twice, four minutes apart, and starts
/// over if a replica has not had it for long enough. With tombstones kept for only seconds, both clusters check at
/// once, and one may receive again what it has just removed.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(1_800);
/// How long idle replication traffic is measured, and its limit per second and node. Each node compares its part of the
/// ring with several remote nodes.
const QUIET_SECONDS: u64 = 30;
const QUIET_BYTES_MAX: u64 = 1 << 10;
/// The clients whose keys measure the replication lag.
const PROBE: u32 = 1_000_000;
/// The percentage of writes that are deletes, normally and while the link is cut.
const DELETES: u32 = 10;
const MANY_DELETES: u32 = 35;

/// Builds the binary, runs the scenario, and checks the result.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let program = program(options.program.as_deref())?;
    let parent = root()?.join("target/links");
    fs::create_dir_all(&parent).with_context(|| format!("cannot make {}", parent.display()))?;
    let plan = |(nodes, host): (u16, Ipv4Addr), base_port, more: &[&str]| {
        let settings = [format!("advertise.links={host}"), "store.reap_after_s=30".to_owned()];
        let settings = settings.into_iter().chain(more.iter().map(|more| (*more).to_owned())).collect();
        Plan { program: program.clone(), parent: parent.clone(), nodes, base_port, settings }
    };
    let ports = [options.base_port, options.base_port + PORTS];
    let plans = [
        plan(EAST, ports[0], &["cluster.partitions=64"]),
        plan(WEST, ports[1], &["cluster.partitions=256", "cluster.replicas=2"]),
    ];
    let third = Plan { nodes: 1, ..plan(EAST, options.base_port + 2 * PORTS, &[]) };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut ends = [Ends::listen()?, Ends::listen()?];
        let [of_east, of_west] = &mut ends;
        with_cluster(&plans[0], of_east, async |east: Cluster| {
            with_cluster(&plans[1], of_west, async |west: Cluster| {
                let ways = [
                    Proxy::listen(EAST.1, bulk(ports[0]), LATENCY)?,
                    Proxy::listen(WEST.1, bulk(ports[1]), LATENCY)?,
                ];
                let sides = [Script::new(&program, &east.dir), Script::new(&program, &west.dir)];
                Play { options: options.clone(), sides, ways, third, book: Arc::new(Book::new(options.keys)) }
                    .all()
                    .await
            })
            .await
        })
        .await
    })
}

fn bulk(base_port: u16) -> impl Iterator<Item = u16> {
    (0..NODES_MAX).map(move |node| base_port + node * PORTS_PER_NODE + BULK_PORT)
}

struct Play {
    options: Options,
    sides: [Script; 2],
    ways: [Proxy; 2],
    /// The cluster into which a backup is restored.
    third: Plan,
    book: Arc<Book>,
}

impl Play {
    async fn all(mut self) -> anyhow::Result<()> {
        let played = self.play().await;
        self.book.end();
        let [east, west] = self.sides;
        let losses: Vec<_> = east.losses.into_iter().chain(west.losses).collect();
        played?;
        judge(&self.book.summary(), (&losses, &[]), &east.steps)
    }

    async fn play(&mut self) -> anyhow::Result<()> {
        self.link().await?;
        self.step("nothing is written", async |it| it.quiet().await).await?;
        let clients = self.clients([0, 1]);
        self.step("linked", async |it| it.lag_for(Duration::from_secs(20)).await).await?;
        self.step("the link is cut, keys are deleted, a node dies", async |it| {
            it.ways.iter().for_each(|way| way.cut(true));
            it.book.set_deletes(MANY_DELETES);
            it.sides[1].kill("node2").await?;
            rest(15).await;
            it.book.set_deletes(DELETES);
            it.ways.iter().for_each(|way| way.cut(false));
            it.sides[1].rondel(&["dev", "start", "node2"]).await.map(drop)
        })
        .await?;
        self.step("the link is mended", async |it| it.are_equal(clients).await).await?;
        // Now each cluster goes on with what the other one has written.
        let clients = self.clients([1, 0]);
        self.step("a node joins here, and one leaves there", async |it| {
            it.sides[0].rondel(&["dev", "add"]).await?;
            it.sides[1].change(&["cluster", "leave", "node5"]).await?;
            it.sides[0].kill("node3").await?;
            it.sides[0].rondel(&["dev", "start", "node3"]).await?;
            it.sides[1].until_gone("node5").await?;
            it.sides[1].until_nothing_moves().await?;
            it.sides[0].until_nothing_moves().await
        })
        .await?;
        self.step("steady", async |it| it.lag_for(Duration::from_secs(20)).await).await?;
        self.step("at rest", async |it| it.are_equal(clients).await).await?;
        self.step("deletes are forgotten", async |it| it.forget().await).await?;
        self.read_all().await?;
        self.step("a copy is restored into a third cluster", async |it| it.restore().await).await
    }

    async fn step(
        &mut self,
        what: &str,
        work: impl AsyncFnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        println!("{what}");
        let began = Instant::now();
        let done = work(self).await;
        self.sides[0].note_step(what, began);
        done.with_context(|| what.to_owned())
    }

    async fn link(&mut self) -> anyhow::Result<()> {
        // The link addresses are committed shortly after a node is ready.
        rest(3).await;
        let [east, west] = &mut self.sides;
        let offer: Value = serde_json::from_str(&east.rondel(&["link", "offer", "west"]).await?)?;
        let token = offer["token"].as_str().context("an offer is a token")?;
        west.rondel(&["link", "accept", "east", token]).await.map(drop)
    }

    /// Starts the clients of both clusters. `of` selects whose keys each cluster's clients use.
    fn clients(&self, of: [u32; 2]) -> Vec<JoinHandle<()>> {
        self.book.begin();
        let count = self.options.clients;
        let clients =
            self.sides.iter().zip(of).flat_map(|(side, of)| {
                (of * count..(of + 1) * count).map(|client| (side.dir.clone(), client))
            });
        let begin = |(dir, client)| {
            let book = self.book.clone();
            std::thread::spawn(move || client::work(dir, client, &book))
        };
        clients.map(begin).collect()
    }

    /// Stops the clients, waits until each cluster has the other's writes, and reads every key on both sides.
    async fn are_equal(&mut self, clients: Vec<JoinHandle<()>>) -> anyhow::Result<()> {
        self.book.end();
        for client in clients {
            ensure!(client.join().is_ok(), "a client panicked");
        }
        let ended = Instant::now();
        for side in &mut self.sides {
            loop {
                let links: Value = serde_json::from_str(&side.rondel(&["link"]).await?)?;
                let lag = links["links"][0]["lag_ms"].as_u64().map(Duration::from_millis);
                if lag.is_some_and(|lag| lag < ended.elapsed()) {
                    break;
                }
                ensure!(ended.elapsed() < EQUAL_WITHIN, "the clusters do not become equal: {links}");
                rest(1).await;
            }
        }
        println!("  equal after {:.1} s", ended.elapsed().as_secs_f64());
        self.read_all().await
    }

    async fn read_all(&self) -> anyhow::Result<()> {
        for side in &self.sides {
            let (dir, book) = (side.dir.clone(), self.book.clone());
            tokio::task::spawn_blocking(move || read_all(&dir, &book)).await??;
        }
        Ok(())
    }

    /// Measures the replication lag in both directions.
    async fn lag_for(&mut self, time: Duration) -> anyhow::Result<()> {
        let (is_over, mut probes) = (Arc::new(AtomicBool::new(false)), Vec::new());
        for (way, [from, to]) in [[0, 1], [1, 0]].into_iter().enumerate() {
            let [from, to] = [from, to].map(|side: usize| self.sides[side].dir.clone());
            let (is_over, client) = (is_over.clone(), PROBE + u32::try_from(way)?);
            probes.push(std::thread::spawn(move || probe(&from, &to, client, &is_over)));
        }
        tokio::time::sleep(time).await;
        is_over.store(true, Relaxed);
        for probe in probes {
            let Ok(lags) = probe.join() else { bail!("a probe panicked") };
            let mut lags = lags?;
            lags.sort();
            let at = |part: usize| lags.get(lags.len() * part / 100).copied().unwrap_or(Duration::MAX);
            println!("  {} writes travelled {:?} at the median, {:?} at p95", lags.len(), at(50), at(95));
            ensure!(at(95) <= LAG_MAX, "writes take longer than {LAG_MAX:?} to the other cluster");
        }
        Ok(())
    }

    /// Waits until both clusters have collected all eligible tombstones.
    async fn forget(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        for side in &mut self.sides {
            loop {
                let repair: Value = serde_json::from_str(&side.rondel(&["repair", "status"]).await?)?;
                let members = repair["members"].as_array().cloned().unwrap_or_default();
                let sum = |of: &str| members.iter().filter_map(|member| member[of].as_u64()).sum::<u64>();
                if sum("removed_items") > 0 && sum("removable_items") == 0 {
                    println!("  {} items are gone", sum("removed_items"));
                    break;
                }
                ensure!(began.elapsed() < FORGOTTEN_WITHIN, "deletes are not forgotten: {repair}");
                rest(2).await;
            }
        }
        Ok(())
    }

    /// Measures the traffic between two converged clusters.
    async fn quiet(&mut self) -> anyhow::Result<()> {
        // Let the first comparisons and the initial traffic of a new link finish.
        rest(QUIET_SECONDS).await;
        let passed = || self.ways.iter().map(Proxy::bytes).sum::<u64>();
        let before = passed();
        rest(QUIET_SECONDS).await;
        let each_second = (passed() - before) / QUIET_SECONDS;
        let nodes = u64::from(EAST.0 + WEST.0);
        println!("  {each_second} bytes a second pass between the clusters, which have {nodes} nodes");
        ensure!(each_second <= QUIET_BYTES_MAX * nodes, "that is more than {QUIET_BYTES_MAX} for each node");
        Ok(())
    }

    /// Backs up one cluster, restores it into a new one, and reads every key there.
    async fn restore(&mut self) -> anyhow::Result<()> {
        let folder = tempfile::Builder::new().prefix("copies-").tempdir_in(&self.third.parent)?;
        let copies = folder.path().to_str().context("the name of a folder is no UTF-8")?;
        self.sides[0].rondel(&["backup", "create", copies]).await?;
        let (program, book) = (self.third.program.clone(), self.book.clone());
        with_cluster(&self.third, &mut Ends::listen()?, async |third: Cluster| {
            Script::new(&program, &third.dir).rondel(&["backup", "restore", copies]).await?;
            tokio::task::spawn_blocking(move || read_all(&third.dir, &book)).await?
        })
        .await
    }
}

/// Writes repeatedly in one cluster, and returns how long each write took to reach the other.
fn probe(from: &Path, to: &Path, client: u32, is_over: &AtomicBool) -> anyhow::Result<Vec<Duration>> {
    let failed = |failed| anyhow::anyhow!("a probe failed: {failed:?}");
    let (mut writes, mut reads) = (Connection::to_any(from, 0)?, Connection::to_any(to, 0)?);
    let (mut lags, mut next) = (Vec::new(), 0);
    while !is_over.load(Relaxed) {
        let key = super::book::Key { client, number: next };
        next += 1;
        let began = Instant::now();
        writes.put(&key, next.into(), None).map_err(failed)?;
        loop {
            let found = reads.get(&key).map_err(failed)?;
            if found.content.iter().any(|content| number(&content.value) == Some(next.into())) {
                break;
            }
            ensure!(began.elapsed() < EQUAL_WITHIN, "a write does not arrive");
            std::thread::sleep(Duration::from_millis(5));
        }
        lags.push(began.elapsed());
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(lags)
}
