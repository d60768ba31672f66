//! The gate. Every step runs on every machine in the same way, cheapest first; the first that fails ends the run.

use crate::{doc, outside, sim, test, tidy};
use xtask::{cargo::{cargo, root, run_within}, ends::Ends};
use std::{path::Path, process::Command, time::Duration};

/// Seeds that the gate simulates. A thousand and the planted mistakes are run by hand.
const SIM_RUNS: u64 = 200;
/// Those in which two troubles meet: each takes several times as long.
const PAIR_RUNS: u64 = 200;
/// Those with several clusters.
const LINK_RUNS: u64 = 40;

/// Far more than any step takes on two busy processors where nothing is built yet: past this it hangs.
const STEP_MAX: Duration = Duration::from_mins(60);

/// With less than this free, a step that failed probably did so for want of room: a program under test takes 150 MB.
const SPARE_BYTES: u64 = 1 << 30;

/// Runs every check.
pub(crate) fn run() -> anyhow::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(steps())
}

async fn steps() -> anyhow::Result<()> {
    let mut ends = Ends::listen()?;
    let root = root()?;
    let mut step = async |mut command: Command| {
        // It would take as much room again as all else that is built here.
        command.env("CARGO_INCREMENTAL", "0");
        let done = run_within(command, STEP_MAX, &mut ends).await;
        done.map_err(|error| blame_a_full_disk(error, &root))
    };
    step(cargo(["fmt", "--all", "--check"])?).await?;
    println!("\n$ cargo xtask tidy");
    tidy::run()?;
    step(cargo(["clippy", "--workspace", "--all-targets", "--locked", "--", "-D", "warnings"])?).await?;
    step(doc::command(&doc::Options::default())?).await?;
    step(outside::packaging()?).await?;
    step(test::command(&test::Options::default())?).await?;
    step(sim::command(&sim::Options::of_runs(SIM_RUNS))?).await?;
    step(sim::command(&sim::Options::of_pairs(PAIR_RUNS))?).await?;
    step(sim::command(&sim::Options::of_links(LINK_RUNS))?).await?;
    println!("\nall checks passed");
    Ok(())
}

/// Says so if the disk is full. What fails then names anything else: to the linker it is a "bus error".
fn blame_a_full_disk(error: anyhow::Error, folder: &Path) -> anyhow::Error {
    match fs4::available_space(folder) {
        Ok(free) if free < SPARE_BYTES => error.context(format!(
            "the disk of {} has only {} MB left, and the checks need 15 GB where nothing is built yet",
            folder.display(),
            free / 1_000_000
        )),
        _ => error,
    }
}
