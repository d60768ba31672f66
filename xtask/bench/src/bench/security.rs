//! `cargo xtask bench security`: the CPU cost of authorization and TLS, and one user's latency while another overloads
//! the cluster.
//!
//! Each round runs the same load without security, in enforcing mode and over TLS, so that a drift in the machine's
//! speed does not appear as a cost.

use super::{
    WARMUP,
    client::{CONNECTIONS, DataKind, Load, Run, VALUE_BYTES},
    cluster::Cluster,
    measure::{Figures, observe},
    spread::{Spread, three_digits},
    testbed::{NODES, Testbed},
};
use anyhow::{Context, ensure};
use clap::Args;
use std::{
    fmt, fs,
    path::{Path, PathBuf},
};
use tokio::process::Command;

const KEYS: u64 = 10_000;
/// Target: the cost in enforcing mode, relative to that without security.
const CLOSED_AT_MOST: f64 = 1.03;
/// Target: p99 during another user's overload, relative to that without it.
const BESIDE_AT_MOST: f64 = 3.0;
/// Connections of the user who overloads the cluster.
const GREEDY_CONNECTIONS: u32 = 1_000;
/// The request rate and connections of the measured user.
const MODEST_RATE: f64 = 200.0;
const MODEST_CONNECTIONS: u32 = 16;
const PASSWORD: &str = "bench";

/// What to measure.
#[derive(Args, Debug, Clone)]
#[group(id = "security")]
pub(crate) struct Options {
    /// How often all of it is run
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds of a run
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    #[command(flatten)]
    testbed: Testbed,
}

/// The security configuration under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Checks {
    None,
    Permissions,
    Tls,
}

impl Checks {
    const ALL: [Self; 3] = [Self::None, Self::Permissions, Self::Tls];

    fn name(self) -> &'static str {
        match self {
            Self::None => "without security",
            Self::Permissions => "enforcing",
            Self::Tls => "enforcing, authenticated over TLS",
        }
    }
}

/// Measures, and prints the table.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let Options { rounds, seconds, testbed } = options;
    let command = format!("cargo xtask bench security --rounds {rounds} --seconds {seconds}");
    testbed.run(&command, async |program, cluster| {
        let bench = Bench::prepare(program, cluster, *seconds).await?;
        let mut table = Table { seconds: *seconds, costs: Vec::new(), late: Vec::new() };
        for round in 0..*rounds {
            for read_share in [1.0, 0.0] {
                let mut costs = [0.0; 3];
                // Reverse the order in every other round.
                let order = if round % 2 == 0 { [0, 1, 2] } else { [2, 1, 0] };
                for at in order {
                    let figures = bench.ask(Checks::ALL[at], read_share, round).await?;
                    costs[at] = figures.nodes_cpu_us;
                }
                println!("{}: {costs:.1?} µs/op", name_of(read_share));
                table.costs.push((read_share, costs));
            }
            let late = bench.beside_each_other(round).await?;
            println!("p99 alone, and beside another user: {late:.1?} ms");
            table.late.push(late);
        }
        Ok(table)
    })
}

fn name_of(read_share: f64) -> &'static str {
    if read_share > 0.5 { "get" } else { "put" }
}

/// A cluster with two users.
struct Bench<'a> {
    program: &'a Path,
    cluster: Cluster,
    ca: PathBuf,
    seconds: u32,
}

impl<'a> Bench<'a> {
    async fn prepare(program: &'a Path, cluster: Cluster, seconds: u32) -> anyhow::Result<Self> {
        let ca = cluster.dir.join("bench-ca.pem");
        let bench = Self { program, cluster, ca, seconds };
        let password = format!("password={PASSWORD}");
        for user in ["modest", "greedy"] {
            bench.security(&["add-user", user, &password]).await?;
        }
        bench
            .security(&["grant", "riak_kv.get,riak_kv.put", "on", "default", "bench", "to", "guest"])
            .await?;
        fs::write(&bench.ca, bench.security(&["ca"]).await?)?;
        bench
            .load(None, Load { seconds: 1, ..bench.plain(0.0, 0) })
            .await
            .context("the keys can't be written")?;
        Ok(bench)
    }

    async fn security(&self, words: &[&str]) -> anyhow::Result<Vec<u8>> {
        let mut command = Command::new(self.program);
        let asked =
            command.arg("security").args(words).args(["--admin", &self.cluster.admin]).output().await?;
        let said = String::from_utf8_lossy(&asked.stderr);
        ensure!(asked.status.success(), "`rondel security {}` failed: {said}", words.join(" "));
        Ok(asked.stdout)
    }

    fn plain(&self, read_share: f64, round: u32) -> Load {
        Load {
            read_share,
            rate: None,
            warmup: WARMUP,
            seconds: self.seconds,
            keys: KEYS,
            seed: round.into(),
            connections: CONNECTIONS,
            of: DataKind::Values,
        }
    }

    async fn ask(&self, checks: Checks, read_share: f64, round: u32) -> anyhow::Result<Figures> {
        let switch: &[_] = if checks == Checks::None { &["disable"] } else { &["enable", "--closed"] };
        self.security(switch).await?;
        let user = (checks == Checks::Tls).then_some("modest");
        self.load(user, self.plain(read_share, round)).await.context(checks.name())
    }

    /// The measured user's p99, without and with the overload.
    async fn beside_each_other(&self, round: u32) -> anyhow::Result<[f64; 2]> {
        self.security(&["enable", "--closed"]).await?;
        let modest =
            Load { rate: Some(MODEST_RATE), connections: MODEST_CONNECTIONS, ..self.plain(1.0, round) };
        let p99 = |figures: &Figures| figures.latency_ms.first().map_or(f64::NAN, |latency| latency.p99);
        let alone = p99(&self.load(Some("modest"), modest).await?);
        // The overload begins before the measurement and ends after it.
        let seconds = self.seconds + 2 * WARMUP;
        let greedy = Load { connections: GREEDY_CONNECTIONS, seconds, ..self.plain(1.0, round) };
        let greedy = self.start(Some("greedy"), greedy)?;
        let beside = p99(&self.load(Some("modest"), modest).await?);
        greedy.report().await?;
        Ok([alone, beside])
    }

    async fn load(&self, user: Option<&str>, load: Load) -> anyhow::Result<Figures> {
        let run = self.start(user, load)?;
        let figures = observe(&self.cluster.pids, run.pid, run.report()).await?;
        ensure!(figures.faults.is_empty(), "not all was answered: {:?}", figures.faults);
        Ok(figures)
    }

    fn start(&self, user: Option<&str>, load: Load) -> anyhow::Result<Run> {
        let ca = self.ca.display().to_string();
        let login =
            user.map(|user| [("RONDEL_USER", user), ("RONDEL_PASSWORD", PASSWORD), ("RONDEL_CA", &ca)]);
        Run::start_as(self.program, &self.cluster.hosts, load, login.iter().flatten().copied())
    }
}

/// The figures as Markdown.
struct Table {
    seconds: u32,
    /// For gets and for puts: the cost of each of [`Checks::ALL`] in each round, in µs.
    costs: Vec<(f64, [f64; 3])>,
    /// The p99 without and with the overload, in ms.
    late: Vec<[f64; 2]>,
}

impl Table {
    /// The cost of one of [`Checks::ALL`] in each round, and its ratio to the cost without security.
    fn costs_of(&self, read_share: f64, at: usize) -> Option<[Spread; 2]> {
        let rounds = || self.costs.iter().filter(|(share, _)| *share == read_share).map(|(_, costs)| costs);
        Some([
            Spread::of(rounds().map(|costs| costs[at]))?,
            Spread::of(rounds().map(|costs| costs[at] / costs[0]))?,
        ])
    }
}

fn met(is_met: bool) -> &'static str {
    if is_met { "met" } else { "**not met**" }
}

impl fmt::Display for Table {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "{NODES} nodes, {CONNECTIONS} connections, {VALUE_BYTES} bytes, {} keys, N = 3, R = W = 2; {} rounds of {} s \
             per row.\n",
            three_digits(KEYS as f64),
            self.late.len(),
            self.seconds
        )?;
        out.write_str(
            "| request | security | nodes' CPU, µs/op | of that without security |\n|---|---|---:|---:|\n",
        )?;
        let mut is_cheap = true;
        for read_share in [1.0, 0.0] {
            for (at, checks) in Checks::ALL.into_iter().enumerate() {
                let Some([cost, times]) = self.costs_of(read_share, at) else { continue };
                is_cheap &= checks != Checks::Permissions || times.median <= CLOSED_AT_MOST;
                let Spread { median, min, max } = times;
                writeln!(
                    out,
                    "| {} | {} | {cost} | {median:.3} x ({min:.3}–{max:.3}) |",
                    name_of(read_share),
                    checks.name()
                )?;
            }
        }
        writeln!(
            out,
            "\nAim: in enforcing mode, each costs at most {CLOSED_AT_MOST} x as much: {}.\n",
            met(is_cheap)
        )?;
        let of = |figure: fn(&[f64; 2]) -> f64| Spread::of(self.late.iter().map(figure));
        let late = (of(|late| late[0]), of(|late| late[1]), of(|late| late[1] / late[0]));
        let (Some(alone), Some(beside), Some(times)) = late else { return Ok(()) };
        writeln!(
            out,
            "A user who sends {MODEST_RATE} gets per second over TLS sees a p99 of {alone} ms. While another user \
             keeps {GREEDY_CONNECTIONS} connections busy,\nit is {beside} ms, or {times} times as high."
        )?;
        writeln!(out, "Aim: at most {BESIDE_AT_MOST} x: {}.", met(times.median <= BESIDE_AT_MOST))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_are_compared_with_themselves() {
        let costs = vec![(1.0, [10.0, 10.2, 12.0]), (0.0, [50.0, 51.0, 55.0]), (1.0, [20.0, 20.4, 24.0])];
        let table = Table { seconds: 1, costs, late: vec![[2.0, 5.0]] };
        let text = table.to_string();
        assert!(text.contains("| get | enforcing | 15.3 (10.2–20.4) | 1.020 x (1.020–1.020) |"), "{text}");
        assert!(
            text.contains("as much: met")
                && text.contains("2.50 (2.50–2.50) times as high.\nAim: at most 3 x: met"),
            "{text}"
        );
        let dear = Table { costs: vec![(0.0, [50.0, 52.0, 55.0])], late: vec![[2.0, 7.0]], ..table };
        assert_eq!(dear.to_string().matches("**not met**").count(), 2);
    }
}
