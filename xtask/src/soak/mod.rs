//! The third tier of checks: everything that is too long for CI. It runs before a release, and after a change to how
//! data is written, replicated or deleted.
//!
//! The soak records each step that passes, so a run that is interrupted or bounded by `--minutes` resumes where it
//! stopped. A change to the sources starts it from the beginning.

mod progress;
mod steps;

use crate::{
    runner::{Runner, Step, now},
    seeds,
};
use anyhow::ensure;
use clap::Args;
use progress::Progress;
use std::time::Duration;
use xtask::cargo::target_dir;

/// Far longer than the longest step, `links`, takes with its build. A step that exceeds it hangs.
const STEP_TIMEOUT: Duration = Duration::from_hours(3);

/// How much of the soak to run.
#[derive(Args)]
pub(crate) struct Options {
    /// Stop after this many minutes. The step that is running then starts again in the next run
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    minutes: Option<u64>,
    /// Run only the steps whose names begin with this
    #[arg(long, value_name = "PREFIX")]
    only: Option<String>,
    /// Forget which steps have passed
    #[arg(long)]
    restart: bool,
    /// List the steps and whether each has passed, and run none
    #[arg(long, conflicts_with_all = ["minutes", "restart"])]
    list: bool,
}

/// Runs the steps that have not passed yet.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let deadline = options.minutes.map(|minutes| now() + Duration::from_mins(minutes));
    let mut progress = Progress::open(target_dir()?.join("soak-progress"), progress::source_version()?)?;
    if options.restart {
        progress.clear()?;
    }
    let next_seed = seeds::first()? + steps::SINGLE_SEEDS;
    let mut steps: Vec<Step> = steps::all(next_seed)?;
    let names: Vec<String> = steps.iter().map(|step| step.name().to_owned()).collect();
    if let Some(prefix) = &options.only {
        steps.retain(|step| step.name().starts_with(prefix));
        ensure!(!steps.is_empty(), "no step begins with `{prefix}`; `cargo xtask soak --list` names them");
    }
    if options.list {
        for name in steps.iter().map(Step::name) {
            println!("{name:<24} {}", if progress.has_passed(name) { "passed" } else { "to do" });
        }
        return Ok(());
    }

    steps.retain(|step| !progress.has_passed(step.name()));
    let mut runner = Runner::new()?;
    for (index, step) in steps.into_iter().enumerate() {
        let left = deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(now()));
        if left.is_zero() {
            break;
        }
        let name = step.name().to_owned();
        // The first step has had all the time. If it is cut off, it fails: no run with this limit would get past it.
        let may_resume = index > 0 && left < STEP_TIMEOUT;
        if runner.stage(vec![step], left.min(STEP_TIMEOUT))? {
            progress.record(&name)?;
        } else if may_resume && runner.report().discard_timed_out() {
            println!("\nthe time ran out during `{name}`");
            break;
        }
    }

    let report = runner.report();
    let remaining = names.iter().filter(|name| !progress.has_passed(name)).count();
    println!("\n{report}\n\n{} of {} steps have passed", names.len() - remaining, names.len());
    let failed: Vec<&str> = report.failed().collect();
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    if remaining > 0 {
        println!("the soak is not complete: `cargo xtask soak` resumes it");
        return Ok(());
    }
    seeds::set_first(next_seed)?;
    println!("the soak is clean. CI's seeds now begin at {next_seed}: commit {}", seeds::FIRST_SEED);
    Ok(())
}
