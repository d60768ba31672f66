//! Deterministic simulation of the key-value store and CRDTs under faults: one traced seed, or a sweep over many seeds.
//!
//! A run executes production code in virtual time, under the faults that its seed draws ([`plan`]). [`pairs`] overlaps two
//! faults for minutes, and [`combined`] drives every other kind of run. A failing seed prints its faults and the command
//! that reproduces it. It then runs again to verify that the simulator is deterministic.

mod combined;
mod history;
mod log;
mod operator;
mod pairs;
mod plan;
mod replay;
mod ring;
mod run;
mod scale;
mod shrink;
mod sweep;
mod tally;
mod theme;

use anyhow::{Context, bail, ensure};
use clap::Args;
use plan::Plan;
use replay::{Replay, trace_line};
use run::Report;
use std::{
    fs, panic,
    path::{Path, PathBuf},
};

/// A sweep stops after this many failures.
const FAILURES_MAX: usize = 5;
/// A sweep of this many seeds with wrong clocks must judge every property of time.
const JUDGING_RUNS_MIN: u64 = 20;
/// A sweep of this many combined seeds must judge the latency of every kind of request, and during every event.
const LATENCY_RUNS_MIN: u64 = 40;

/// What to simulate.
#[derive(Args)]
pub(crate) struct Options {
    /// Run one seed, and print what happened
    #[arg(long, conflicts_with = "runs")]
    seed: Option<u64>,
    /// Write every event of that seed to a file
    #[arg(long, requires = "seed", conflicts_with = "runs")]
    log: Option<PathBuf>,
    /// Play the schedule in this file instead of the one that the seed draws
    #[arg(long, requires = "seed", conflicts_with_all = ["runs", "actions", "data"])]
    schedule: Option<PathBuf>,
    /// Leave out parts of the schedule for as long as the seed fails in the same way
    #[arg(long, requires = "seed", conflicts_with = "runs")]
    shrink: bool,
    /// Print every operation of the clients
    #[arg(long, requires = "seed", conflicts_with = "runs")]
    operations: bool,
    /// How many seeds to run
    #[arg(long)]
    runs: Option<u64>,
    /// Run the last seed in a second process too, and fail unless both traces are the same
    #[arg(long, requires = "runs", conflicts_with_all = ["seconds", "seed"])]
    replay: bool,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Start no new run after this many seconds
    #[arg(long)]
    seconds: Option<u64>,
    /// Each run overlaps two kinds of fault for minutes
    #[arg(long)]
    pairs: bool,
    /// In each run there are several clusters, with links between them
    #[arg(long, conflicts_with = "pairs")]
    links: bool,
    /// Each run draws some faults, commands and kinds of data of the whole product, and overlaps them
    #[arg(long, alias = "recovery", conflicts_with_all = ["pairs", "links"])]
    combined: bool,
    #[command(flatten)]
    selection: combined::Selection,
    /// List the pairs of actions and data that never overlapped
    #[arg(long, requires = "combined", conflicts_with = "seed")]
    reach: bool,
    /// Each run checks that registers are linearizable
    #[arg(long, conflicts_with_all = ["pairs", "links", "combined"])]
    strong: bool,
    /// Each run moves, splits and restarts vnodes that own their state
    #[arg(long, conflicts_with_all = ["pairs", "links", "combined", "strong"])]
    vnodes: bool,
    /// Each run leaves a cluster to discovery, rebalancing and replacement, under deaths, namesakes and power cuts
    #[arg(long, conflicts_with_all = ["pairs", "links", "combined", "strong", "vnodes"])]
    automation: bool,
    /// Measure each node's traffic in clusters of several sizes, and fail unless it is flat
    #[arg(long, conflicts_with_all = ["seed", "runs", "pairs", "links", "combined", "strong", "vnodes", "automation"])]
    scale: bool,
    #[command(flatten)]
    sizes: scale::Sizes,
    /// Start no new run after this many failures
    #[arg(long, default_value_t = FAILURES_MAX)]
    failures: usize,
    /// Replaced by `cargo xtask mutants NAME`
    #[arg(long, hide = true)]
    mutant: Option<String>,
    /// Replaced by `cargo xtask mutants`
    #[arg(long, hide = true)]
    mutants: bool,
    /// Write the schedule of each failed seed to a file in this folder, for `--schedule`
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

impl Options {
    /// Returns the plan of a seed.
    fn draw(&self, seed: u64) -> anyhow::Result<Plan> {
        Ok(match (self.pairs, self.links, self.combined) {
            (true, ..) => pairs::draw(seed),
            (_, true, _) => combined::draw_links(seed),
            (.., true) => combined::draw(seed, &self.selection)?,
            _ if self.strong => combined::draw_registers(seed),
            _ if self.vnodes => combined::draw_vnodes(seed),
            _ if self.automation => combined::draw_automation(seed),
            _ => Plan::draw(seed),
        })
    }

    /// The flag that selects this kind of run, without its dashes.
    fn kind(&self) -> Option<&'static str> {
        match (self.pairs, self.links, self.combined) {
            (true, ..) => Some("pairs"),
            (_, true, _) => Some("links"),
            (.., true) => Some("combined"),
            _ if self.strong => Some("strong"),
            _ if self.vnodes => Some("vnodes"),
            _ if self.automation => Some("automation"),
            _ => None,
        }
    }

    /// The flags that, with a seed, define a run.
    fn flags(&self) -> Vec<String> {
        let mut flags = Vec::from_iter(self.kind().map(|kind| format!("--{kind}")));
        flags.extend(self.selection.flags());
        flags.extend(self.schedule.iter().map(|path| format!("--schedule={}", path.display())));
        flags
    }
}

/// Runs one seed or a sweep.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    if options.mutants || options.mutant.is_some() {
        bail!("mutants are patches in xtask/mutants: run `cargo xtask mutants [NAME]...` instead");
    }
    if options.scale {
        return scale::run(&options.sizes);
    }
    if options.seed.is_none() {
        // Library panics on corrupt files are caught, and any other panic appears in the run's report.
        panic::set_hook(Box::new(|_| ()));
    }
    match options.seed {
        Some(seed) => one(options, seed),
        None => many(options),
    }
}

fn one(options: &Options, seed: u64) -> anyhow::Result<()> {
    let mut plan = options.draw(seed)?;
    if let Some(path) = &options.schedule {
        let text = fs::read_to_string(path).with_context(|| format!("can't read {}", path.display()))?;
        plan = plan.with_schedule(&text)?;

        let log = options.log.as_deref().and_then(|log| log.canonicalize().ok());
        ensure!(log != Some(path.canonicalize()?), "the log would overwrite the schedule {}", path.display());
    }
    let writer = options.log.as_deref().map(log::to_file).transpose()?;
    println!("{plan}\n{}", plan.schedule_text());
    let timed = sweep::timed(&plan, writer);
    if options.operations {
        timed.report.course.operations.iter().for_each(|operation| println!("{operation}"));
        for (key, history) in &timed.report.course.register_histories {
            history.iter().for_each(|operation| println!("key {key}: {operation}"));
        }
    }
    println!("{}", timed.summary());
    println!("{}", trace_line(&timed.report.trace_hash));
    if options.strong {
        println!("{}", timed.report.course.register_outcomes);
    }
    if options.combined {
        print_table(&timed.report.course.judged);
        print_table(&timed.report.course.latency_counts);
        print_table(&timed.report.course.time_counts);
        println!("{}", timed.report.course.attempts);
        let mut reach = combined::SweepReach::default();
        reach.add(seed, &timed.report.course.reach);
        println!("{reach}");
    }
    for [one, other] in &timed.report.course.met {
        println!("{one} and {other} have overlapped");
    }
    if timed.report.violations.is_empty() {
        return Ok(());
    }
    println!();
    explain(&plan, &timed.report, options)?;
    if options.shrink {
        println!("\nshrinking: each attempt is a whole run");
        let (plan, report) = shrink::shrink(plan, timed.report, |plan| {
            println!("  it still fails with {} lines", plan.schedule_text().lines().count());
            options.keep.as_ref().map_or(Ok(()), |folder| keep(plan, options.kind(), folder).map(drop))
        })?;
        println!("\nit still fails with only this schedule:\n{}", plan.schedule_text());
        report.violations.iter().take(8).for_each(|violation| println!("  {violation}"));
    }
    bail!("seed {seed} fails")
}

fn many(options: &Options) -> anyhow::Result<()> {
    let runs = options.runs.unwrap_or(match options.seconds {
        Some(_) => u64::MAX,
        None => 100,
    });
    let limits = sweep::Limits {
        from: options.from,
        runs,
        seconds: options.seconds,
        failures_max: options.failures,
        draw: &|seed| options.draw(seed),
    };
    let last_seed = options.from.wrapping_add(runs.saturating_sub(1));
    let replay = options.replay.then(|| Replay::start(last_seed, &options.flags())).transpose()?;
    let swept = sweep::sweep(&limits, &print_progress)?;
    let replayed = replay.map_or(Ok(()), |replay| replay.finish(swept.last_trace_hash.as_ref()));

    println!("{swept}");
    if options.strong {
        println!("{}", swept.register_outcomes);
    }
    if options.combined {
        print_table(&swept.judged);
        print_table(&swept.latency_counts);
        print_table(&swept.time_counts);
        println!("{}", swept.attempts);
        println!("{}", swept.reach);
        swept.reach.gaps().filter(|_| options.reach).for_each(|gap| println!("{gap}"));
        println!("{}", swept.density());
    }
    swept.costs().for_each(|cost| println!("{cost}"));
    if !swept.met.is_empty() {
        println!("{}", swept.met);
    }
    for (plan, report) in &swept.failed {
        println!("\n{plan}\n{}", plan.schedule_text());
        explain(plan, report, options)?;
        let again = run::run(plan, None);
        if again.trace_hash != report.trace_hash {
            println!("  and it took another course the second time: the simulation is not deterministic");
        }
    }
    if !swept.failed.is_empty() {
        bail!("{} of {} seeds fail", swept.failed.len(), swept.runs);
    }

    let must_judge_all = options.selection.has_wrong_clocks() && swept.runs >= JUDGING_RUNS_MIN;
    if let Some(check) = swept.time_counts.unjudged().filter(|_| must_judge_all) {
        bail!("the oracle of wrong clocks has not judged {check}");
    }

    let must_judge_all = options.combined && swept.runs >= LATENCY_RUNS_MIN;
    if let Some(check) = swept.latency_counts.unjudged().filter(|_| must_judge_all) {
        bail!("the oracle of latency has not judged {check}");
    }
    replayed
}

/// Prints a table, unless it has only its header.
/// Names the failed seeds, so that they can be examined while a long sweep goes on.
fn print_progress(swept: &sweep::SweepReport) {
    let seeds = Vec::from_iter(swept.failed.iter().map(|(plan, _)| plan.seed));
    if seeds.is_empty() { println!("{swept}") } else { println!("{swept}; failed: {seeds:?}") }
}

fn print_table(table: &impl ToString) {
    let text = table.to_string();
    if text.contains('\n') {
        println!("{text}");
    }
}

/// Writes a plan's faults to `KIND-SEED.txt` in `folder`, and returns the file's path.
fn keep(plan: &Plan, kind: Option<&str>, folder: &Path) -> anyhow::Result<PathBuf> {
    let path = folder.join(format!("{}-{}.txt", kind.unwrap_or("single"), plan.seed));
    let written = fs::create_dir_all(folder).and_then(|()| fs::write(&path, plan.schedule_text()));
    written.with_context(|| format!("can't write {}", path.display()))?;
    Ok(path)
}

fn explain(plan: &Plan, report: &Report, options: &Options) -> anyhow::Result<()> {
    let first: Vec<_> = report.violations.iter().take(8).collect();
    first.iter().for_each(|violation| println!("  {violation}"));
    if report.violations.len() > first.len() {
        println!("  … and {} more", report.violations.len() - first.len());
    }
    println!("  {}", trace_line(&report.trace_hash));
    let flags = options.flags().iter().fold(String::new(), |text, flag| text + " " + flag);
    println!("  again: cargo xtask sim{flags} --seed {} --log FILE", plan.seed);

    if let Some(folder) = &options.keep {
        let path = keep(plan, options.kind(), folder)?;
        println!("  its schedule is in {}", path.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_schedule_reads_back_as_the_faults_of_its_seed() {
        let folder = tempfile::tempdir().unwrap();
        for (plan, kind, name) in [
            (Plan::draw(7), None, "single-7.txt"),
            (pairs::draw(8), Some("pairs"), "pairs-8.txt"),
            (combined::draw_links(9), Some("links"), "links-9.txt"),
            (combined::draw(11, &<_>::default()).unwrap(), Some("combined"), "combined-11.txt"),
            (combined::draw_registers(10), Some("strong"), "strong-10.txt"),
        ] {
            let path = keep(&plan, kind, &folder.path().join("kept")).unwrap();
            assert!(path.ends_with(name), "{}", path.display());
            let replayed = plan.clone().with_schedule(&fs::read_to_string(path).unwrap()).unwrap();
            assert_eq!((replayed.schedule_text(), replayed.schedule), (plan.schedule_text(), plan.schedule));
        }
    }
}
