//! `cargo xtask bench backup`: the speed of backup and restore, and their effect on client latency.
//!
//! The baseline is a file copy of the same size on the same disk.

use super::{
    WARMUP,
    client::{CONNECTIONS, DataKind, Load, Run, VALUE_BYTES},
    clock,
    cluster::{Cluster, Plan, with_cluster},
    many,
    measure::rest,
    spread::{Spread, three_digits},
    testbed::{NODES, Testbed},
};
use anyhow::{Context as _, ensure};
use clap::Args;
use rondel_client::{Context, Value};
use serde::Deserialize;
use std::{
    fmt,
    fs::File,
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::process::Command;
use xtask::ends::Ends;

const BUCKET: &str = "many";
/// One object in this many is changed before the incremental backup.
const CHANGED_ONE_IN: u64 = 100;
/// The client load: requests per second (half of them gets), and the number of keys.
const RATE: f64 = 500.0;
const KEYS: u64 = 10_000;
/// Rounds of measuring latency without and during a backup.
const ROUNDS: u64 = 3;
/// Target: p99.9 during a backup, relative to that without one.
const BESIDE_AT_MOST: f64 = 2.0;

/// What to measure.
#[derive(Args, Debug, Clone)]
#[group(id = "backup")]
pub(crate) struct Options {
    /// How many objects of 1 KiB the nodes hold
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1_000..=100_000_000))]
    objects: u64,
    /// Seconds between the last write and the full backup
    #[arg(long, default_value_t = 30)]
    wait: u64,
    /// Seconds of each run of the clients
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    #[command(flatten)]
    testbed: Testbed,
}

/// Measures, and prints the table.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let Options { objects, wait, seconds, testbed } = options;
    let command = format!("cargo xtask bench backup --objects {objects} --wait {wait} --seconds {seconds}");
    testbed.run(&command, &[], async |program, cluster| {
        let empty = testbed.another(program, &cluster.dir);
        let bench = Bench { program, folder: cluster.dir.join("copies"), cluster, empty, seconds: *seconds };
        bench.measure(*objects, Duration::from_secs(*wait)).await
    })
}

struct Bench<'a> {
    program: &'a Path,
    cluster: Cluster,
    /// The cluster to restore into.
    empty: Plan,
    /// The backup directory.
    folder: PathBuf,
    seconds: u32,
}

/// The fields that the benchmark uses from the output of `rondel backup create`.
#[derive(Deserialize)]
struct BackupOutput {
    rows: u64,
}

/// The fields that the benchmark uses from the output of `rondel backup restore`.
#[derive(Deserialize)]
struct RestoreOutput {
    restored: u64,
}

impl Bench<'_> {
    async fn measure(&self, objects: u64, wait: Duration) -> anyhow::Result<Table> {
        let bucket = many::client(&self.cluster.hosts).bucket(BUCKET);
        let put = async |number: u64| {
            let value = Value::from(value_of(number));
            bucket.put(number.to_string(), value, &Context::default()).await.map(drop)
        };
        many::each("written", objects, put).await?;
        clock::sleep(wait).await;
        rest(&self.cluster.pids).await?;

        let plain = self.copy_a_file(objects).await?;
        let (full, created) =
            self.timed::<BackupOutput>(&self.create(&["--full"]), &self.cluster.admin).await?;
        ensure!(created.rows == objects, "the copy has {} rows", created.rows);
        let changed = objects / CHANGED_ONE_IN;
        // Read first, since blind writes would create siblings.
        let change = async |number: u64| {
            let key = (number * CHANGED_ONE_IN).to_string();
            let read = bucket.get(&key).await?;
            let context = read.map(|read| read.context).unwrap_or_default();
            bucket.put(key, Value::from(value_of(!number)), &context).await.map(drop)
        };
        many::each("changed", changed, change).await?;
        rest(&self.cluster.pids).await?;
        let (incremental, created) =
            self.timed::<BackupOutput>(&self.create(&[]), &self.cluster.admin).await?;

        let mut ends = Ends::listen()?;
        let restore = with_cluster(&self.empty, &mut ends, async |empty| {
            let words = ["backup".into(), "restore".into(), self.folder.display().to_string()];
            let (restore, restored) = self.timed::<RestoreOutput>(&words, &empty.admin).await?;
            ensure!(restored.restored == objects, "{} objects came back", restored.restored);
            Ok(restore)
        })
        .await?;

        let (mut late, mut unanswered) = (Vec::new(), 0);
        for round in 0..ROUNDS {
            let (alone, alone_unanswered) = self.clients(round).await?;
            let (beside, beside_unanswered) = tokio::select! {
                beside = self.clients(round) => beside?,
                failed = self.copy_all_the_time() => return Err(failed),
            };
            unanswered += alone_unanswered + beside_unanswered;
            println!("p99.9 alone, and beside a backup: {alone:.1} and {beside:.1} ms");
            late.push([alone, beside]);
        }
        let copied = (changed, created.rows);
        Ok(Table { objects, plain, full, restore, incremental, copied, late, unanswered })
    }

    fn create(&self, more: &[&str]) -> Vec<String> {
        let folder = self.folder.display().to_string();
        let words = ["backup", "create", &folder].into_iter().chain(more.iter().copied());
        words.map(str::to_owned).collect()
    }

    /// Runs a `rondel` command, and returns its duration and parsed output.
    async fn timed<T: for<'a> Deserialize<'a>>(
        &self,
        words: &[String],
        admin: &str,
    ) -> anyhow::Result<(Duration, T)> {
        let begun = clock::now();
        let mut command = Command::new(self.program);
        command.args(["--format", "json"]).args(words).args(["--admin", admin]);
        let done = command.kill_on_drop(true).output().await.context("cannot run rondel")?;
        let (took, said) = (begun.elapsed(), String::from_utf8_lossy(&done.stderr));
        ensure!(done.status.success(), "`rondel {}` failed: {said}", words.join(" "));
        println!("`rondel {}`: {} s", words[..2].join(" "), three_digits(took.as_secs_f64()));
        Ok((took, serde_json::from_slice(&done.stdout).context("the program says something else")?))
    }

    /// Times `cp` and `sync` of a file as large as all objects together.
    async fn copy_a_file(&self, objects: u64) -> anyhow::Result<Duration> {
        let [from, to] = ["plain", "plain-copy"].map(|name| self.cluster.dir.join(name));
        let mut file = File::create(&from)?;
        (0..objects).try_for_each(|number| file.write_all(&value_of(number)))?;
        file.sync_all()?;
        let begun = clock::now();
        for command in [Command::new("cp").arg(&from).arg(&to), Command::new("sync").arg(&to)] {
            ensure!(command.status().await?.success(), "the file can't be copied");
        }
        let took = begun.elapsed();
        std::fs::remove_file(from)?;
        std::fs::remove_file(to)?;
        Ok(took)
    }

    /// Takes full backups until the future is dropped or a backup fails.
    async fn copy_all_the_time(&self) -> anyhow::Error {
        loop {
            let words = self.create(&["--full", "--keep", "1s"]);
            if let Err(error) = self.timed::<BackupOutput>(&words, &self.cluster.admin).await {
                return error;
            }
        }
    }

    /// Returns the higher of the get and put p99.9 in ms, and the number of unanswered requests.
    async fn clients(&self, round: u64) -> anyhow::Result<(f64, u64)> {
        let load = Load {
            read_share: 0.5,
            rate: Some(RATE),
            warmup: WARMUP,
            seconds: self.seconds,
            keys: KEYS,
            seed: round,
            connections: CONNECTIONS,
            of: DataKind::Values,
        };
        let report = Run::start(self.program, &self.cluster.hosts, load)?.report().await?;
        let p99_9 = report.latencies().map(|latency| latency.p99_9).reduce(f64::max);
        Ok((p99_9.context("nothing was answered")?, report.faults().values().sum()))
    }
}

/// Incompressible bytes, so that compression does not affect the figures.
fn value_of(seed: u64) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(seed);
    std::iter::repeat_with(|| random.u8(..)).take(VALUE_BYTES as usize).collect()
}

/// The figures as Markdown.
struct Table {
    objects: u64,
    plain: Duration,
    full: Duration,
    restore: Duration,
    incremental: Duration,
    /// The objects changed before the incremental backup, and the rows in it.
    copied: (u64, u64),
    /// The p99.9 without and during a backup, in ms.
    late: Vec<[f64; 2]>,
    /// Requests that failed, or were due but never sent. The target requires zero.
    unanswered: u64,
}

impl fmt::Display for Table {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { objects, plain, full, restore, incremental, copied: (changed, rows), late, unanswered } =
            self;
        let bytes = *objects as f64 * f64::from(VALUE_BYTES);
        let [objects, changed, rows] = [*objects, *changed, *rows].map(|count| three_digits(count as f64));
        writeln!(out, "{NODES} nodes, {objects} objects of {VALUE_BYTES} random bytes, N = 3.\n")?;
        out.write_str("| what | s | MB/s | of a plain copy |\n|---|---:|---:|---:|\n")?;
        for (name, took) in
            [("`cp` and `sync`", plain), ("full backup", full), ("restore into an empty cluster", restore)]
        {
            let [seconds, speed] = [took.as_secs_f64(), bytes / took.as_secs_f64() / 1e6].map(three_digits);
            let share = three_digits(plain.as_secs_f64() / took.as_secs_f64());
            writeln!(out, "| {name} | {seconds} | {speed} | {share} x |")?;
        }
        let took = three_digits(incremental.as_secs_f64());
        writeln!(
            out,
            "\nAn incremental backup of {changed} changed objects takes {took} s, and has {rows} rows.\n"
        )?;
        let of = |figure: fn(&[f64; 2]) -> f64| Spread::of(late.iter().map(figure));
        let late = (of(|late| late[0]), of(|late| late[1]), of(|late| late[1] / late[0]));
        let (Some(alone), Some(beside), Some(times)) = late else { return Ok(()) };
        let met = if times.median <= BESIDE_AT_MOST && *unanswered == 0 { "met" } else { "**not met**" };
        writeln!(
            out,
            "At {RATE} requests per second, p99.9 is {alone} ms without a backup and {beside} ms during full backups, or\n\
             {times} times as high. Failed requests: {unanswered}."
        )?;
        writeln!(out, "Aim: at most {BESIDE_AT_MOST} x: {met}.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speeds_are_those_of_the_objects_bytes() {
        let [plain, full, restore] = [1, 4, 10].map(Duration::from_secs);
        let table = Table {
            objects: 1_000_000,
            plain,
            full,
            restore,
            incremental: plain,
            copied: (10_000, 10_002),
            late: vec![[4.0, 6.0], [5.0, 15.0], [4.0, 8.0]],
            unanswered: 0,
        };
        let text = table.to_string();
        assert!(text.contains("| full backup | 4.00 | 256 | 0.25 x |"), "{text}");
        assert!(text.contains("2.00 (1.50–3.00) times as high. Failed requests: 0."), "{text}");
        assert!(text.contains("\nAim: at most 2 x: met"), "{text}");
    }
}
