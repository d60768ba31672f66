//! `cargo xtask bench moves`: the speed of ownership handoff, and its effect on client latency.
//!
//! A fourth node joins three that hold data and leaves again, first without load and then under load. Finally one node
//! is killed.

use super::{Options as LoadOptions, Script, Step, book::Summary, play_for, rest};
use crate::bench::{
    build,
    client::{CONNECTIONS, DataKind, Load, Run, VALUE_BYTES},
    cluster::{Cluster, Plan, with_cluster},
    found, machine, metric,
    spread::three_digits,
};
use anyhow::Context;
use clap::Args;
use std::{fmt, fs, path::Path, time::Duration};
use xtask::{cargo::root, ends::Ends};

const NODES: u16 = 3;
/// Target: p99.9 during a change, relative to the steady state.
const TIMES_STEADY_AT_MOST: f64 = 2.0;
/// Target: the time limit for the fourth node to join, in seconds.
const JOIN_AT_MOST: f64 = 10.0;
/// The nodes' default transfer rate limit, which applies to the steps under load.
const DEFAULT_LIMIT_MIB: &str = "64";
const STEADY: &str = "nothing changes";

/// What to measure.
#[derive(Args, Debug, Clone)]
#[group(id = "moves")]
pub(crate) struct Options {
    /// How many objects there are
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    objects: u64,
    #[command(flatten)]
    load: LoadOptions,
}

/// Measures, and prints the table.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let program = options.load.program.as_deref().map_or_else(build, found)?;
    let parent = root()?.join("target/bench");
    fs::create_dir_all(&parent).with_context(|| format!("cannot make {}", parent.display()))?;
    let machine = machine::describe(&parent)?;
    let base_port = options.load.base_port;
    let plan = Plan { program: program.clone(), parent, nodes: NODES, base_port, settings: Vec::new() };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let figures = runtime.block_on(async {
        let mut ends = Ends::listen()?;
        with_cluster(&plan, &mut ends, async |cluster| measure(options, &program, cluster).await).await
    })?;
    let text = format!(
        "`cargo xtask bench moves --objects {}` on {}, commit {}.\n{machine}.\n{figures}",
        options.objects,
        machine::today(),
        machine::commit()?,
    );
    println!("\n{text}");

    Ok(())
}

async fn measure(options: &Options, program: &Path, cluster: Cluster) -> anyhow::Result<Figures> {
    let load = Load {
        read_share: 0.5,
        rate: None,
        warmup: 0,
        seconds: 1,
        keys: options.objects,
        seed: 0,
        connections: CONNECTIONS,
        of: DataKind::Values,
    };
    Run::start(program, &cluster.hosts, load)?.report().await.context("the objects can't be written")?;
    let mut idle = Script::new(program, &cluster.dir);
    idle.step("a node joins", join_unthrottled).await?;
    let moved_bytes = metric::total(&cluster.dir, "rondel_core_moved_bytes_total")?;
    anyhow::ensure!(moved_bytes > 0.0, "the join ended before any object was handed off");
    idle.step("a node leaves", async |it| leave(it, "node4").await).await?;
    idle.rondel(&["transfers", "--limit", DEFAULT_LIMIT_MIB]).await?;
    let (summary, steps) = play_for(&options.load, program, cluster.dir, async |it| {
        it.steady(STEADY, 20).await?;
        it.step("a node joins", join).await?;
        it.steady("", 5).await?;
        it.step("a node leaves", async |it| leave(it, "node5").await).await?;
        it.steady("", 5).await?;
        it.step("a node is killed", async |it| {
            it.kill("node3").await?;
            rest(18).await;
            Ok(())
        })
        .await
    })
    .await?;
    Ok(Figures { objects: options.objects, moved_bytes, idle: idle.steps, summary, steps })
}

async fn join(script: &mut Script) -> anyhow::Result<()> {
    script.rondel(&["dev", "add"]).await?;
    script.until_nothing_moves().await
}

async fn join_unthrottled(script: &mut Script) -> anyhow::Result<()> {
    script.rondel(&["dev", "add"]).await?;
    script.rondel(&["transfers", "--limit", "100000"]).await?;
    script.until_nothing_moves().await
}

async fn leave(script: &mut Script, node: &str) -> anyhow::Result<()> {
    script.change(&["cluster", "leave", node]).await?;
    script.until_gone(node).await?;
    script.until_nothing_moves().await
}

struct Figures {
    objects: u64,
    moved_bytes: f64,
    /// Steps without a load.
    idle: Vec<Step>,
    /// Steps under load, and what the clients saw.
    steps: Vec<Step>,
    summary: Summary,
}

impl Figures {
    /// The p99.9 of reads or of writes within a step, in milliseconds.
    fn p99_9(&self, step: &Step, reads: bool) -> f64 {
        let within = self.summary.timed.iter().filter(|timed| (step.began..step.ended).contains(&timed.at));
        let of_kind = within.filter(|timed| timed.is_read == reads);
        percentile(of_kind.map(|timed| timed.took).collect(), 999)
    }
}

/// A percentile, given in thousandths, in milliseconds.
pub(super) fn percentile(mut times: Vec<Duration>, thousandth: usize) -> f64 {
    times.sort_unstable();
    let index = (times.len() * thousandth / 1000).min(times.len().saturating_sub(1));
    times.get(index).map_or(0.0, |took| took.as_secs_f64() * 1000.0)
}

impl fmt::Display for Figures {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |step: &Step| (step.ended - step.began).as_secs_f64();
        let verdict = |is_met| if is_met { "met" } else { "**not met**" };
        let objects = three_digits(self.objects as f64);
        writeln!(out, "{NODES} nodes with {objects} objects of {VALUE_BYTES} bytes, N = 3.\n")?;
        if let Some(join) = self.idle.first() {
            let is_met = verdict(seconds(join) <= JOIN_AT_MOST);
            writeln!(out, "Aim: a fourth node joins within {JOIN_AT_MOST} s: {is_met}.")?;
            let mib = self.moved_bytes / f64::from(1 << 20);
            let [took, rate, mib] = [seconds(join), mib / seconds(join), mib].map(three_digits);
            write!(
                out,
                "Without load or rate limit, the node joins in {took} s, fetching {mib} MiB at {rate} MiB/s"
            )?;
            if let Some(leave) = self.idle.get(1) {
                write!(out, ", and leaves in {} s", three_digits(seconds(leave)))?;
            }
            out.write_str(". ")?;
        }
        out.write_str(
            "Under load:\n\n| while | s | gets' p99.9, ms | of steady | puts' p99.9, ms | of steady |\n",
        )?;
        out.write_str("|---|---:|---:|---:|---:|---:|\n")?;
        let Some(steady) = self.steps.first() else { return Ok(()) };
        let mut most = 0.0_f64;
        for step in self.steps.iter().filter(|step| !step.what.is_empty()) {
            write!(out, "| {} | {} ", step.what, three_digits(seconds(step)))?;
            for reads in [true, false] {
                let p99_9 = self.p99_9(step, reads);
                let multiple = p99_9 / self.p99_9(steady, reads);
                most = most.max(multiple);
                write!(out, "| {} | {multiple:.1} x ", three_digits(p99_9))?;
            }
            out.write_str("|\n")?;
        }
        let is_met = verdict(most <= TIMES_STEADY_AT_MOST);
        writeln!(out, "\nAim: at most {TIMES_STEADY_AT_MOST} x the steady value: {is_met}.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::elastic::book::RequestTiming;
    use std::time::Instant;

    #[test]
    fn a_change_is_compared_with_the_steady_time_of_the_same_run() {
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let step = |what: &str, from, to| Step { what: what.into(), began: at(from), ended: at(to) };
        let timed =
            |second, ms, is_read| RequestTiming { at: at(second), took: Duration::from_millis(ms), is_read };
        let timed = vec![timed(1, 10, true), timed(2, 20, false), timed(6, 20, true), timed(7, 80, false)];
        let figures = Figures {
            objects: 10,
            moved_bytes: f64::from(20 << 20),
            idle: vec![step("a node joins", 0, 4)],
            steps: vec![step(STEADY, 0, 5), step("a node joins", 5, 10)],
            summary: Summary { requests: 4, failed: vec![], timed, wrong: vec![] },
        };
        let text = figures.to_string();
        assert!(text.contains("20.0 MiB at 5.00 MiB/s") && text.contains("within 10 s: met"), "{text}");
        assert!(text.contains("| a node joins | 5.00 | 20.0 | 2.0 x | 80.0 | 4.0 x |"), "{text}");
        assert!(text.contains("value: **not met**"), "{text}");
    }
}
