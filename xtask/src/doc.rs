//! Builds the API documentation, treating broken links and missing pages as errors.

use clap::Args;
use std::process::Command;
use xtask::cargo::{cargo, run as run_cargo};

/// How to build it.
#[derive(Args)]
pub(crate) struct Options {
    /// Open it in a browser afterwards
    #[arg(long)]
    open: bool,
}

/// Builds the documentation.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let mut command = command(&["--workspace"])?;
    command.args(options.open.then_some("--open"));
    run_cargo(command)
}

/// The command that documents the packages that `selection` names.
pub(crate) fn command(selection: &[&str]) -> anyhow::Result<Command> {
    let mut command = cargo(["doc", "--no-deps", "--locked"])?;
    command.args(selection).env("RUSTDOCFLAGS", "-D warnings");
    Ok(command)
}
