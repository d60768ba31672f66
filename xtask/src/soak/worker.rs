//! The background process of the soak. It runs the steps that are due, and records each result at once.

use super::{
    Options,
    home::SoakHome,
    record::{SoakRecord, Verdict, short},
    steps::{self, StepSettings},
};
use crate::{
    runner::{Runner, Step, now},
    seeds,
};
use std::{collections::BTreeMap, time::Duration};

/// Far longer than the longest step, `links`, takes with its build on a busy machine. A step that exceeds it hangs.
const STEP_TIMEOUT: Duration = Duration::from_hours(6);

pub(super) fn run(home: &SoakHome, options: &Options) -> anyhow::Result<()> {
    let deadline = options.minutes.map(|minutes| now() + Duration::from_mins(minutes));
    let settings = StepSettings { schedules: home.schedules(), is_online: options.online };
    let steps = steps::all(&settings)?;
    let offline_skips = steps::needing_the_internet();

    let mut record = SoakRecord::load(&home.record())?;
    record.plan(steps.iter().map(|step| step.name().to_owned()).collect());
    record.save(&home.record())?;
    println!("\nthe soak begins a run on {}", short(&record.commit));

    let mut steps: BTreeMap<String, Step> =
        steps.into_iter().map(|step| (step.name().into(), step)).collect();
    let mut runner = Runner::with_logs_in(home.step_logs())?;
    for name in record.due(options.only.as_deref()) {
        let time_left = deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(now()));
        if time_left.is_zero() {
            break;
        }
        let Some(step) = steps.remove(&name) else { continue };

        if !options.online && offline_skips.contains(&name.as_str()) {
            println!("\n=== {name}\nnot run: it needs the internet, and --online");
            record.skip_offline(&name);
            record.save(&home.record())?;
            continue;
        }

        record.begun = Some(name.clone());
        record.save(&home.record())?;
        let has_passed = runner.stage(vec![step], time_left.min(STEP_TIMEOUT))?;
        if time_left < STEP_TIMEOUT && runner.report().discard_timed_out() {
            println!("\nthe time ran out during `{name}`");
            break;
        }
        record.set(&name, if has_passed { Verdict::Passed } else { Verdict::Failed });
        record.save(&home.record())?;
    }

    println!("\n{}\n\n{}", runner.report(), record.summary());
    if record.check_complete("seeds-").is_ok() {
        println!(
            "all seeds have passed: move CI to them by writing {} to {}",
            steps::first_seed()?,
            seeds::FIRST_SEED
        );
    }
    Ok(())
}
