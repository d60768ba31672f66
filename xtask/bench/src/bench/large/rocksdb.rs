//! RocksDB's `db_bench` on the same sizes. It has no network, keeps no versions, and does not sync its log.

use super::{
    Options,
    costs::{CostReport, SCANNED_MAX},
    memory::MemoryLimit,
};
use crate::bench::process::Usage;
use anyhow::{Context as _, ensure};
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike as _,
};
use std::{path::Path, process::Stdio, time::Duration};
use tokio::process::Command;

/// As in Rondel's objects, 86 of a value's 100 bytes are random.
const FLAGS: &str = "--key_size=16 --value_size=100 --compression_type=lz4 --compression_ratio=0.86 \
    --bloom_bits=10 --cache_size=8388608 --histogram=1";
const GETS_MAX: u64 = 200_000;
/// About as many as Rondel does in ten minutes.
const OVERWRITES_MAX: u64 = 10_000_000;

pub(super) fn check_installed() -> anyhow::Result<()> {
    let version = std::process::Command::new("db_bench").arg("--version").output();
    version.map(drop).context("cannot run db_bench: install rocksdb-tools, or leave it out of --parts")
}

pub(super) async fn run(options: &Options, parent: &Path, memory: &MemoryLimit) -> anyhow::Result<()> {
    for &objects in &options.objects {
        let folder = tempfile::Builder::new().prefix("rocksdb-").tempdir_in(parent)?;
        let dir = folder.path();
        let database = Database { dir, memory, report: CostReport { store: "RocksDB", objects } };

        // Without the flush, the next process would pay for the recovery of the log.
        database.cost("load", "filluniquerandom,flush,waitforcompaction", objects).await?;
        database.report.disk("after the load", dir);

        database.cost("get", "readrandom", objects.min(GETS_MAX)).await?;
        memory.cold(dir, database.cost("cold get", "readrandom", objects.min(GETS_MAX))).await?;
        memory.cold(dir, database.cost("scanned row", "readseq", objects.min(SCANNED_MAX))).await?;

        let overwrite =
            database.cost("overwrite", "overwrite,flush,waitforcompaction", objects.min(OVERWRITES_MAX));
        let output = memory.cold(dir, overwrite).await?;
        let longest = output.split_whitespace().skip_while(|word| *word != "Max:").nth(1);
        let longest_us: f64 = longest.context("db_bench has printed no histogram")?.parse()?;
        database.report.line(&format!("longest write: {:.1} ms", longest_us / 1000.0));
        database.report.disk("after the overwrites", dir);
    }
    Ok(())
}

struct Database<'a> {
    dir: &'a Path,
    memory: &'a MemoryLimit,
    report: CostReport,
}

impl Database<'_> {
    /// Runs `count` operations in a process of their own, prints their cost, and returns the output.
    async fn cost(&self, name: &str, benchmarks: &str, count: u64) -> anyhow::Result<String> {
        let mut command = Command::new("db_bench");
        command.args(FLAGS.split(' ')).arg("--db").arg(self.dir).args([
            format!("--benchmarks={benchmarks}"),
            format!("--use_existing_db={}", !benchmarks.starts_with("fill")),
            format!("--num={}", self.report.objects),
            format!("--reads={count}"),
            format!("--writes={count}"),
        ]);

        let before = children_usage()?;
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
        self.memory.confine(child.id().context("db_bench has ended at once")?)?;
        let output = child.wait_with_output().await?;
        ensure!(output.status.success(), "db_bench failed: {}", String::from_utf8_lossy(&output.stderr));

        self.report.per_operation(name, count, [before, children_usage()?]);
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// The usage of the children that have ended. Linux adds their I/O to that of this process, which does little.
fn children_usage() -> anyhow::Result<Usage> {
    let children = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let cpu_us = (children.user_time() + children.system_time()).num_microseconds();
    Ok(Usage { cpu: Duration::from_micros(cpu_us.try_into()?), ..Usage::of(std::process::id())? })
}
