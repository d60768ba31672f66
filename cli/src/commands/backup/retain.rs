//! `rondel backup pin`, `unpin` and `remove`: keep or remove single backups.

use super::{
    errors::{directory_failure, remove_failure, restore_failure},
    location::{self, KeyFile},
};
use crate::output::{Output, Report};
use clap::Args;
use rondel_backup::{Directory, Moment};
use serde::Serialize;
use std::{
    io::{self, Write},
    path::PathBuf,
};

#[derive(Args, Debug)]
pub(crate) struct NamedBackups {
    /// The backup directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// The backups, by the names that `rondel backup list` shows
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    key_file: KeyFile,
}

#[derive(Args, Debug)]
pub(crate) struct Remove {
    #[command(flatten)]
    backups: NamedBackups,
    /// Also remove the backups that build on them
    #[arg(long)]
    dependents: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum RetentionOutput {
    Pinned(Vec<String>),
    Unpinned(Vec<String>),
    Removed(Vec<String>),
}

impl Report for RetentionOutput {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let (verb, names) = match self {
            Self::Pinned(names) => ("pinned", names),
            Self::Unpinned(names) => ("unpinned", names),
            Self::Removed(names) => ("removed", names),
        };
        names.iter().try_for_each(|name| writeln!(out, "{verb} {name}"))
    }
}

impl NamedBackups {
    /// Locks the directory against retention, and returns it with the backups' full names.
    async fn open(&self, output: Output) -> anyhow::Result<(Directory, Vec<String>)> {
        // Opening it for writing would create a misspelt directory.
        drop(location::open(&self.folder, &self.key_file, output)?);
        let directory = location::wait_for_writer(&self.folder, &self.key_file, output).await?;

        let mut names = Vec::new();
        for name in &self.names {
            let chosen = rondel_backup::choose(&directory, Some(&Moment::Named(name.clone())));
            names.push(chosen.map_err(restore_failure)?.name);
        }
        Ok((directory, names))
    }
}

pub(super) async fn set_pinned(flags: &NamedBackups, is_pinned: bool, output: Output) -> anyhow::Result<()> {
    let (directory, names) = flags.open(output).await?;
    for name in &names {
        directory.set_pinned(name, is_pinned).map_err(directory_failure)?;
    }

    let report = if is_pinned { RetentionOutput::Pinned(names) } else { RetentionOutput::Unpinned(names) };
    Ok(output.report(&report)?)
}

pub(super) async fn remove(flags: &Remove, output: Output) -> anyhow::Result<()> {
    let (directory, names) = flags.backups.open(output).await?;
    let removed = rondel_backup::remove(&directory, &names, flags.dependents).map_err(remove_failure)?;
    Ok(output.report(&RetentionOutput::Removed(removed))?)
}
