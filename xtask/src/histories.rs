//! Builds and runs `xtask/netns/histories`, which checks what applications see while real nodes suffer faults.
//!
//! `xtask_history::calls` has the rules, and the Python package describes the clients and faults.

use crate::test_build::{self, Artifacts};
use clap::Args;
use std::{
    path::{Path, PathBuf},
    process::Command,
};
use xtask::cargo::{root, run as show_and_run};

/// The example of `xtask-history` that drives the Rust client and checks the histories.
const HELPER: &str = "histories";

/// What to run, and for how long.
#[derive(Args)]
pub(crate) struct Options {
    /// How long faults begin. Every kind of fault occurs at least once
    #[arg(long, default_value_t = 300)]
    seconds: u32,
    /// Chooses the faults and calls, but not their timing. Default: a random one
    #[arg(long)]
    seed: Option<u64>,
    /// Test this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// Builds what the run needs, and runs it.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let build = || -> anyhow::Result<Command> {
        let mut command = test_build::cargo_build()?;
        command.args(["--example", HELPER]).args(options.program.is_none().then_some("--bin=rondel"));
        Ok(command)
    };
    show_and_run(build()?)?;
    let built = Artifacts::of(build()?)?;

    let program = match &options.program {
        Some(program) => program,
        None => built.program("rondel")?,
    };
    let mut command = command(&built, program, options.seconds)?;
    command.args(options.seed.map(|seed| format!("--seed={seed}")));
    show_and_run(command)
}

/// The command that tests `program` with a random seed.
pub(crate) fn command(built: &Artifacts, program: &Path, seconds: u32) -> anyhow::Result<Command> {
    let mut command = Command::new(root()?.join("xtask/netns/histories/check"));
    command.arg("--program").arg(program).arg("--helper").arg(built.program(HELPER)?);
    command.arg(format!("--seconds={seconds}"));
    Ok(command)
}
