//! `cargo xtask elastic`: tests membership changes on real processes under load, while nodes are killed, frozen and
//! wiped.
//!
//! Clients continuously write and verify keys, and read every key again at the end. No acknowledged write may be lost,
//! and no deleted key resurrected. A request may fail only if it was in flight to a node that was killed, was frozen,
//! or exited after leaving.

#![expect(clippy::disallowed_methods, reason = "real processes take real time")]

mod book;
mod client;
pub(crate) mod links;
pub(crate) mod proxy;
pub(crate) mod upgrade;

use crate::bench::cluster::{Cluster, Plan, with_cluster};
use anyhow::{Context, bail, ensure};
use book::{Book, Failure, Summary};
use clap::Args;
use client::{Connection, number};
use std::{
    fs,
    net::TcpStream,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};
use xtask::{
    cargo::{cargo, root, run as run_cargo},
    ends::Ends,
};

/// How to run it.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// How many clients work at once
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=1000))]
    clients: u32,
    /// How many keys each of them has
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    keys: u32,
    /// Try this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// The first of the ports that the nodes take
    #[arg(long, default_value_t = 18_900)]
    base_port: u16,
}

/// How long a step may take.
const STEP_WITHIN: Duration = Duration::from_secs(180);

/// A node that has handed off all its data disconnects its clients and stops accepting new ones within this time.
/// Requests that it has not read are lost with the connection.
const ENDS_WITHIN: Duration = Duration::from_secs(3);

/// Builds the binary, runs the scenario, and checks the result.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let program = program(options.program.as_deref())?;
    let parent = root()?.join("target/elastic");
    fs::create_dir_all(&parent).with_context(|| format!("cannot make {}", parent.display()))?;
    let (nodes, base_port, settings) = (1, options.base_port, Vec::new());
    let plan = Plan { program: program.clone(), parent, nodes, base_port, settings };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut ends = Ends::listen()?;
        with_cluster(&plan, &mut ends, async |cluster: Cluster| {
            play(options, &program, cluster.dir, Script::play).await
        })
        .await
    })
}

/// The binary under test.
pub(crate) fn program(given: Option<&Path>) -> anyhow::Result<PathBuf> {
    if let Some(program) = given {
        return Ok(std::path::absolute(program)?);
    }
    run_cargo(cargo(["build", "--release", "--package", "rondel"])?)?;
    Ok(root()?.join("target/release/rondel"))
}

/// Runs a script under client load, and checks the clients' history.
async fn play(
    options: &Options,
    program: &Path,
    dir: PathBuf,
    script_of: impl AsyncFnOnce(&mut Script) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let book = Arc::new(Book::new(options.keys));
    let clients: Vec<_> = (0..options.clients)
        .map(|client| {
            let (dir, book) = (dir.clone(), book.clone());
            std::thread::spawn(move || client::work(dir, client, &book))
        })
        .collect();
    let mut script = Script::new(program, &dir);
    let played = script_of(&mut script).await;
    book.end();
    for client in clients {
        ensure!(client.join().is_ok(), "a client panicked");
    }
    let steps = std::mem::take(&mut script.steps);
    let (losses, earlier) = (std::mem::take(&mut script.losses), std::mem::take(&mut script.earlier));
    played?;
    let read = book.clone();
    tokio::task::spawn_blocking(move || read_all(&dir, &read)).await??;
    judge(&book.summary(), (&losses, &earlier), &steps)
}

/// Reads and verifies every key that was ever written.
fn read_all(dir: &Path, book: &Book) -> anyhow::Result<()> {
    let mut connection = Connection::to_any(dir, 0)?;
    let keys = book.keys_known();
    for key in &keys {
        let found = match connection.get(key) {
            Ok(found) => found,
            Err(error) => bail!("{key:?} can't be read in the end: {error:?}"),
        };
        book.read(*key, found.content.iter().filter_map(|content| number(&content.value)).collect());
    }
    println!("{} keys read in the end", keys.len());
    Ok(())
}

/// A step of the script, with the time at which it ended.
struct Step {
    what: String,
    began: Instant,
    ended: Instant,
}

/// An interval in which a node was being killed, stopped or frozen.
struct Loss {
    node: String,
    during: Range<Instant>,
}

impl Loss {
    fn meets(&self, other: &Range<Instant>) -> bool {
        self.during.start < other.end && other.start < self.during.end
    }
}

fn judge(summary: &Summary, (losses, earlier): (&[Loss], &[Loss]), steps: &[Step]) -> anyhow::Result<()> {
    println!("\n{:<52} {:>8} {:>9} {:>9} {:>9}", "step", "seconds", "requests", "p50 ms", "p99.9 ms");
    for Step { what, began, ended } in steps {
        let within = summary.timed.iter().filter(|timed| (began..ended).contains(&&timed.at));
        let times: Vec<Duration> = within.map(|timed| timed.took).collect();
        let at = |thousandth| percentile(times.clone(), thousandth);
        let seconds = (*ended - *began).as_secs_f64();
        println!("{what:<52} {seconds:>8.1} {:>9} {:>9.1} {:>9.1}", times.len(), at(500), at(999));
    }
    let is_of = |failure: &Failure, of: &[Loss]| {
        of.iter().any(|loss| loss.node == failure.node && loss.meets(&failure.under_way))
    };
    let (due, failed): (Vec<&Failure>, Vec<_>) =
        summary.failed.iter().partition(|failure| is_of(failure, losses));
    // Tolerate failures of the earlier release when a node stops, since they can no longer be fixed.
    let (old, failed): (Vec<&Failure>, Vec<_>) =
        failed.into_iter().partition(|failure| is_of(failure, earlier));
    println!(
        "\n{} requests; {} failed at a node that was lost meanwhile, {} at nodes of the earlier release, and {} others",
        summary.requests,
        due.len(),
        old.len(),
        failed.len()
    );
    for failure in failed.iter().take(5) {
        let step = steps.iter().find(|step| failure.under_way.end <= step.ended);
        let (step, into) = step.map_or(("the end", Duration::ZERO), |step| {
            (&*step.what, failure.under_way.end.saturating_duration_since(step.began))
        });
        println!("  {} after {:.1} s of \"{step}\": {}", failure.node, into.as_secs_f64(), failure.why);
    }
    let during = |write: &Range<Instant>| losses.iter().any(|loss| loss.meets(write));
    let (twice, wrong): (Vec<_>, Vec<_>) =
        summary.wrong.iter().partition(|wrong| wrong.again.as_ref().is_some_and(during));
    println!("{} times a write was there again that had been under way at a kill", twice.len());
    wrong.iter().take(20).for_each(|wrong| println!("  {}", wrong.what));
    ensure!(wrong.is_empty(), "{} answers were wrong", wrong.len());
    ensure!(failed.is_empty(), "{} requests failed though enough nodes were up", failed.len());
    Ok(())
}

/// A percentile, given in thousandths, in milliseconds.
fn percentile(mut times: Vec<Duration>, thousandth: usize) -> f64 {
    times.sort_unstable();
    let index = (times.len() * thousandth / 1000).min(times.len().saturating_sub(1));
    times.get(index).map_or(0.0, |took| took.as_secs_f64() * 1000.0)
}

/// Performs the operator's steps, and records them.
struct Script {
    program: PathBuf,
    dir: PathBuf,
    losses: Vec<Loss>,
    /// Nodes that still ran the earlier release.
    earlier: Vec<Loss>,
    steps: Vec<Step>,
}

impl Script {
    fn new(program: &Path, dir: &Path) -> Self {
        let (losses, earlier, steps) = (Vec::new(), Vec::new(), Vec::new());
        Self { program: program.to_owned(), dir: dir.to_owned(), losses, earlier, steps }
    }

    /// 1 → 3 → 5 → 4 → 3 nodes, the founder removed, a disk wiped, a node replaced.
    async fn play(&mut self) -> anyhow::Result<()> {
        self.steady("one node", 3).await?;
        self.step("two nodes join: 3", async |it| {
            it.rondel(&["dev", "add"]).await?;
            it.rondel(&["dev", "add"]).await?;
            it.until_nothing_moves().await
        })
        .await?;
        self.steady("steady: 3", 8).await?;
        self.step("two nodes join, one is killed: 5", async |it| {
            it.rondel(&["dev", "add"]).await?;
            it.kill("node2").await?;
            it.rondel(&["dev", "start", "node2"]).await?;
            it.rondel(&["dev", "add"]).await?;
            it.until_nothing_moves().await
        })
        .await?;
        self.step("the founder leaves, one is frozen: 4", async |it| {
            it.change(&["cluster", "leave", "node1"]).await?;
            let began = Instant::now();
            it.rondel(&["dev", "pause", "node3"]).await?;
            rest(4).await;
            it.rondel(&["dev", "resume", "node3"]).await?;
            it.lost("node3", began);
            it.until_gone("node1").await?;
            it.until_nothing_moves().await
        })
        .await?;
        self.step("a disk is wiped: 4", async |it| {
            it.kill("node4").await?;
            fs::remove_dir_all(it.dir.join("node4/data"))?;
            it.rondel(&["dev", "start", "node4"]).await?;
            it.until_nothing_moves().await
        })
        .await?;
        self.step("a node is replaced: 4", async |it| {
            it.rondel(&["dev", "add"]).await?;
            it.until_nothing_moves().await?;
            it.change(&["cluster", "replace", "node2", "node6"]).await?;
            it.until_gone("node2").await?;
            it.until_nothing_moves().await
        })
        .await?;
        self.step("a node leaves: 3", async |it| {
            it.change(&["cluster", "leave", "node5"]).await?;
            it.until_gone("node5").await?;
            it.until_nothing_moves().await
        })
        .await?;
        self.steady("steady: 3", 3).await
    }

    async fn steady(&mut self, what: &str, seconds: u64) -> anyhow::Result<()> {
        self.step(what, async |_| {
            rest(seconds).await;
            Ok(())
        })
        .await
    }

    async fn step(
        &mut self,
        what: &str,
        work: impl AsyncFnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        println!("{what}");
        let began = Instant::now();
        let done = tokio::time::timeout(STEP_WITHIN, work(self)).await;
        let done = done.with_context(|| format!("`{what}` takes longer than {STEP_WITHIN:?}"))?;
        self.note_step(what, began);
        done.with_context(|| what.to_owned())
    }

    fn note_step(&mut self, what: &str, began: Instant) {
        self.steps.push(Step { what: what.to_owned(), began, ended: Instant::now() });
    }

    async fn kill(&mut self, node: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        self.rondel(&["dev", "kill", node]).await?;
        self.lost(node, began);
        rest(2).await;
        Ok(())
    }

    /// Records that a node was unavailable from the given time until now.
    fn lost(&mut self, node: &str, began: Instant) {
        self.losses.push(Loss { node: node.to_owned(), during: began..Instant::now() });
    }

    /// Stages a change, plans and commits it.
    async fn change(&mut self, words: &[&str]) -> anyhow::Result<()> {
        self.rondel(words).await?;
        self.rondel(&["cluster", "plan"]).await?;
        self.rondel(&["cluster", "commit"]).await.map(drop)
    }

    async fn until_nothing_moves(&mut self) -> anyhow::Result<()> {
        self.rondel(&["transfers", "--wait"]).await.map(drop)
    }

    /// Waits until a leaving node is no longer a member and has exited. It stops accepting clients before both.
    async fn until_gone(&mut self, node: &str) -> anyhow::Result<()> {
        let mut takes_clients = Instant::now();
        let (mut is_member, mut runs) = (true, true);
        while is_member || runs {
            let running = client::running(&self.dir)?;
            let host = running.iter().find(|(name, _)| name == node).map(|(_, host)| host);
            runs = host.is_some();
            if host.is_some_and(|host| TcpStream::connect(host).is_ok()) {
                takes_clients = Instant::now();
            }
            let members = self.rondel(&["cluster", "members"]).await?;
            is_member = members.contains(&format!("\"name\":\"{node}\""));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let during = takes_clients - ENDS_WITHIN..Instant::now();
        self.losses.push(Loss { node: node.to_owned(), during });
        Ok(())
    }

    async fn rondel(&mut self, words: &[&str]) -> anyhow::Result<String> {
        let mut command = tokio::process::Command::new(&self.program);
        command.args(["--format", "json"]).args(words).arg("--dir").arg(&self.dir).kill_on_drop(true);
        let done = command.output().await.context("cannot run rondel")?;
        let said = String::from_utf8_lossy(&done.stderr);
        ensure!(done.status.success(), "`rondel {}` failed: {said}", words.join(" "));
        Ok(String::from_utf8_lossy(&done.stdout).into_owned())
    }
}

async fn rest(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}
