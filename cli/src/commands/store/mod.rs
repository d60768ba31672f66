//! `rondel store`: offline inspection and repair of a stopped node's files, and full merges on running nodes.

mod accept_loss;
mod log;
mod merge;
mod missed_deletes;
mod verify;

use crate::{failure::Advise, output::Output, rt};
use anyhow::Context;
use clap::{Args, Subcommand};
use rondel_core::{
    env::{Disk, Env},
    store::inspect::{InspectError, Inspection},
};
use std::{path::PathBuf, sync::Arc};

/// What to do with it.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Show the write-ahead log records that startup would replay, oldest first
    Log(log::Options),
    /// Verify the checksums of the store and the state files, and fail if one is wrong
    Verify(verify::Options),
    /// Accept the loss of data that no other member has: treat it as never written
    AcceptLoss(accept_loss::Options),
    /// Remove deleted and overwritten values from the disks of running nodes now
    Merge(merge::Options),
}

/// Which store.
#[derive(Args, Debug)]
pub(crate) struct Target {
    /// The data directory of a stopped node
    directory: PathBuf,
}

/// Runs the command.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    match command {
        Command::Log(options) => log::run(&options, output),
        Command::Verify(options) => verify::run(&options, output),
        Command::AcceptLoss(options) => accept_loss::run(&options, output),
        Command::Merge(options) => merge::run(&options, output),
    }
}

impl Target {
    /// Opens and locks the store, so that no node can start on it meanwhile.
    fn open(&self) -> anyhow::Result<Inspection> {
        let (disk, directory) = self.locate()?;
        advised(Inspection::open(disk, &directory))
    }

    /// Returns the disk and the absolute path of the directory.
    fn locate(&self) -> anyhow::Result<(Arc<dyn Disk>, PathBuf)> {
        let directory =
            std::path::absolute(&self.directory).context("cannot determine the working directory")?;
        let disk = rt::single_threaded()?.block_on(async { Env::production().disk() });
        Ok((disk, directory))
    }
}

/// Adds advice to the error.
fn advised<T>(result: Result<T, InspectError>) -> anyhow::Result<T> {
    let advice = match &result {
        Ok(_) => "",
        Err(InspectError::NoStore { .. }) => {
            "name the directory that the node's configuration has as node.dir"
        }
        Err(InspectError::InUse { .. }) => "stop the node before inspecting its store",
        Err(InspectError::NoLog { .. }) => "`rondel store verify` verifies its checksums",
        Err(InspectError::Unusable(_)) => "a node would fail to start with the same error",
        Err(InspectError::Io { .. }) => "check that this user may read and write the files",
    };
    result.advise(|| advice.into())
}
