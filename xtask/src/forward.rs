//! Runs the tasks of the packages `xtask-sim` and `xtask-bench`, which are built only when they are needed.

use crate::test_build::{self, Artifacts, Scope};
use anyhow::Context;
use clap::Args;
use std::{
    env,
    ffi::OsString,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
};
use xtask::cargo::{cargo, root, run};

/// Arguments that the task's own program parses, `--help` included.
#[derive(Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ForwardedArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<OsString>,
}

impl ForwardedArgs {
    pub(crate) fn words(&self) -> &[OsString] {
        &self.words
    }
}

/// Runs a task of `xtask-sim`, compiled as part of the test build.
pub(crate) fn to_sim(task: &str, arguments: &ForwardedArgs) -> anyhow::Result<()> {
    let mut command = Command::new(build_sim(None)?);
    command.arg(task);
    replace_process(command, arguments)
}

/// Builds `xtask-sim` as part of the test build, and returns its path.
pub(crate) fn build_sim(workspace_wrapper: Option<&Path>) -> anyhow::Result<PathBuf> {
    // Cargo builds a package's program for its integration tests. Selecting the package alone would change the
    // features of its dependencies, and compile them a second time.
    let build = || -> anyhow::Result<Command> {
        let mut command = test_build::cargo_test(Scope::FirstTier)?;
        command.args(["--test", "messages", "--no-run"]);
        command.envs(workspace_wrapper.map(|wrapper| ("RUSTC_WORKSPACE_WRAPPER", wrapper)));
        Ok(command)
    };
    run(build()?)?;
    Ok(Artifacts::of(build()?)?.program("xtask-sim")?.to_owned())
}

/// Runs a task of `xtask-bench`.
pub(crate) fn to_bench(task: &str, arguments: &ForwardedArgs) -> anyhow::Result<()> {
    replace_process(bench_command(task)?, arguments)
}

/// The command that builds `xtask-bench` and runs one of its tasks.
pub(crate) fn bench_command(task: &str) -> anyhow::Result<Command> {
    cargo(["run", "--locked", "--package", "xtask-bench", "--", task])
}

/// The command that runs a task of this program in a process of its own.
pub(crate) fn own_command(task: &str) -> anyhow::Result<Command> {
    let mut command = Command::new(env::current_exe().context("cannot find this program")?);
    command.arg(task).current_dir(root()?);
    Ok(command)
}

/// Becomes the command, so that signals reach the task and its exit code is this program's.
fn replace_process(mut command: Command, arguments: &ForwardedArgs) -> anyhow::Result<()> {
    let error = command.args(&arguments.words).current_dir(env::current_dir()?).exec();
    Err(error).with_context(|| format!("cannot start {}", command.get_program().display()))
}
