//! `rondel backup`: online backup and restore of a cluster, using a backup directory.

mod apply;
mod create;
mod errors;
mod inspect;
mod key;
mod location;
mod moment;
mod plan;
mod restore;
mod retain;
mod rewind;
mod selection;
mod table_import;

pub(crate) use table_import::TableImport;

use crate::{
    admin_client,
    commands::times::{retention, seconds},
    failure::{Kind, failure, failure_of},
    output::{Output, Report, Table, counted, message},
    rt,
    targets::AdminHosts,
};
use clap::{Args, Subcommand};
use errors::{DiscoveryError, directory_failure};
use indicatif::{HumanBytes, HumanCount};
use location::KeyFile;
use moment::MomentFlag;
use rondel_backup::{Cluster, Directory, DirectoryError, Endpoints, Gap, SavedPlan, Skipped, Summary};
use selection::SelectionFlags;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, Write},
    path::{Path, PathBuf},
};

/// What to do with copies.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Create a backup: a full one at first, then incremental ones
    Create(Create),
    /// List the backups in a directory
    #[command(visible_alias = "ls")]
    List(Of),
    /// Read all backups and check their integrity
    Verify(Of),
    /// Restore what a backup has and the cluster lacks: objects, CRDTs, S3 buckets, tables, bucket types and users
    Restore(Restore),
    /// Show which keys differ between two backups
    Diff(inspect::Diff),
    /// Print the value that a key has in a backup
    Get(inspect::Get),
    /// Plan to return a bucket, type or table to a backup, or to undo its changes in a window
    Rewind(rewind::Rewind),
    /// Apply the plan of a rewind, resume it, or undo it
    Apply(apply::Apply),
    /// Keep backups from being thinned out or expiring
    Pin(retain::NamedBackups),
    /// Let pinned backups expire again
    Unpin(retain::NamedBackups),
    /// Remove backups from a directory
    Remove(retain::Remove),
    /// Generate the keys that encrypt backups
    #[command(subcommand)]
    Key(key::Command),
}

#[derive(Args, Debug)]
pub(crate) struct Of {
    /// The backup directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    #[command(flatten)]
    keys: KeyFile,
}

#[derive(Args, Debug)]
pub(crate) struct Create {
    /// The backup directory, which only its owner can read, or s3://BUCKET/PREFIX at AWS_ENDPOINT_URL
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    #[command(flatten)]
    keys: KeyFile,
    /// Keep running, and create a backup at this interval: 10s, 1h
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    every: Option<u64>,
    /// Remove backups older than this, with a unit: 12h, 30d. Those that later backups depend on are kept
    #[arg(long, value_name = "TIME", value_parser = retention)]
    keep: Option<u64>,
    /// Of the backups older than this, keep only one for each hour: 6h
    #[arg(long, value_name = "TIME", value_parser = retention)]
    thin: Option<u64>,
    /// Create a full backup instead of an incremental one
    #[arg(long)]
    full: bool,
    /// Keep this backup from being thinned out or expiring, until `rondel backup unpin`
    #[arg(long, conflicts_with = "every")]
    pin: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Restore {
    /// The backup directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    #[command(flatten)]
    keys: KeyFile,
    /// The backup to restore: its name, an age such as 10m, or a time (ISO 8601, UTC unless it has an offset) by which it
    /// had ended [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = MomentFlag::parse)]
    at: Option<MomentFlag>,
    #[command(flatten)]
    selection: SelectionFlags,
    /// Restore the bucket or table as a copy under this name, and leave the original alone
    #[arg(long, value_name = "BUCKET", requires = "bucket")]
    into: Option<OsString>,
    /// Also overwrite the keys that have other values in the cluster, which are otherwise kept
    #[arg(long)]
    replace: bool,
    /// Do not restore users, groups and grants
    #[arg(long)]
    no_users: bool,
    /// Also restore users, groups and access keys that were removed after the backup
    #[arg(long, conflicts_with_all = ["no_users", "bucket_type", "bucket"])]
    revive_users: bool,
    /// Also restore S3 policies, ACLs, public access blocks and rules, and post-commit hooks, that were withdrawn after the backup
    #[arg(long)]
    revive_access: bool,
    /// Restore objects into an S3 bucket even if it has become public since the backup
    #[arg(long)]
    publish: bool,
    /// Also restore the notification and replication rules of S3 buckets. They are otherwise left out, because they may
    /// have been removed on purpose, and a test cluster would send to the targets of production
    #[arg(long)]
    s3_targets: bool,
    /// Report what would be restored, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// Runs a `rondel backup` subcommand.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    match command {
        Command::Create(options) => rt::single_threaded()?.block_on(create::run(&options, output)),
        Command::Restore(options) => rt::single_threaded()?.block_on(restore::run(&options, output)),
        Command::Diff(flags) => inspect::diff(&flags, output),
        Command::Get(flags) => inspect::get(&flags, output),
        Command::Rewind(flags) => rt::single_threaded()?.block_on(rewind::plan(&flags, output)),
        Command::Apply(flags) => rt::single_threaded()?.block_on(apply::run(&flags, output)),
        Command::Pin(flags) => rt::single_threaded()?.block_on(retain::set_pinned(&flags, true, output)),
        Command::Unpin(flags) => rt::single_threaded()?.block_on(retain::set_pinned(&flags, false, output)),
        Command::Remove(flags) => rt::single_threaded()?.block_on(retain::remove(&flags, output)),
        Command::List(Of { folder, keys }) => {
            let directory = location::open(&folder, &keys, output)?;
            match SavedPlan::open(&directory) {
                Ok(saved) if !output.is_json() => {
                    Ok(output.report(&plan::PlanOutput::read(&saved, &folder, false)?)?)
                }
                _ => Ok(output.report(&list(&directory).map_err(directory_failure)?)?),
            }
        }
        Command::Verify(Of { folder, keys }) => verify(&folder, &keys, output),
        Command::Key(command) => rt::single_threaded()?.block_on(async { key::run(command, output) }),
    }
}

/// The cluster that the flags name. Its addresses and the user's credentials are read again for each request.
fn cluster(hosts: &AdminHosts, output: Output) -> Cluster<'_> {
    let waiter = output.rate_limit_waiter();
    Cluster::new(move || {
        let addresses = hosts.resolve().map_err(DiscoveryError)?;
        let client = admin_client::from_environment().map_err(DiscoveryError)?;
        Ok(Endpoints { client: client.with_rate_limit_waiter(Some(waiter.clone())), addresses })
    })
}

/// The backups in a directory, oldest first.
#[derive(Serialize)]
struct Copies {
    copies: Vec<BackupEntry>,
}

/// One backup in the output of `list` and `create`.
#[derive(Serialize)]
struct BackupEntry {
    name: String,
    cluster: String,
    /// Its base, or `None` for a full backup.
    after: Option<String>,
    rows: u64,
    bytes: u64,
    /// The buckets with a single replica that it has only in part.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    gaps: Vec<Gap>,
    /// The damaged keys that it could not read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skipped: Vec<Skipped>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pinned: bool,
    /// The error if the manifest is unreadable. The other fields are then meaningless.
    #[serde(skip_serializing_if = "Option::is_none")]
    damaged: Option<String>,
}

impl BackupEntry {
    fn new(
        name: String,
        Summary { cluster, base, rows, bytes, gaps, skipped, is_pinned, .. }: Summary,
    ) -> Self {
        Self { name, cluster, after: base, rows, bytes, gaps, skipped, pinned: is_pinned, damaged: None }
    }

    fn damaged(name: String, error: DirectoryError) -> Self {
        let damaged = Some(message(&error.into()));
        Self {
            name,
            cluster: String::new(),
            after: None,
            rows: 0,
            bytes: 0,
            gaps: Vec::new(),
            skipped: Vec::new(),
            pinned: false,
            damaged,
        }
    }
}

/// The clauses that name what a backup lacks, and whether it is pinned.
fn except(BackupEntry { gaps, skipped, pinned, .. }: &BackupEntry) -> String {
    let damaged = (!skipped.is_empty()).then(|| counted(skipped.len() as u64, "damaged object"));
    let lacking = gaps.iter().map(Gap::to_string).chain(damaged).map(|part| format!(", except {part}"));
    lacking.chain(pinned.then(|| ", pinned".to_owned())).collect()
}

fn list(directory: &Directory) -> Result<Copies, DirectoryError> {
    let backups = rondel_backup::list(directory)?;
    let copies = backups.into_iter().map(|(name, summary)| match summary {
        Ok(summary) => BackupEntry::new(name, summary),
        Err(error) => BackupEntry::damaged(name, error),
    });
    Ok(Copies { copies: copies.collect() })
}

impl Report for Copies {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.copies.is_empty() {
            return writeln!(out, "there are no backups");
        }
        let mut table = Table::new(["BACKUP", "CLUSTER", "KIND", "ROWS", "SIZE"]);
        for copy in &self.copies {
            if let Some(why) = &copy.damaged {
                table.row([copy.name.clone(), String::new(), why.clone(), String::new(), String::new()]);
                continue;
            }
            let has =
                copy.after.as_ref().map_or("full".to_owned(), |after| format!("incremental since {after}"));
            let has = has + &except(copy);
            let (rows, size) = (HumanCount(copy.rows).to_string(), HumanBytes(copy.bytes).to_string());
            table.row([copy.name.clone(), copy.cluster.clone(), has, rows, size]);
        }
        table.write(out)
    }
}

/// The result of verifying a backup directory.
#[derive(Serialize)]
struct VerifyReport {
    copies: u64,
    /// By backup: why it can't be restored.
    damaged: BTreeMap<String, String>,
    /// By backup: what it has lacked since it was made.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    gaps: BTreeMap<String, Vec<Gap>>,
    /// By backup: the damaged keys that it could not read.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    skipped: BTreeMap<String, Vec<Skipped>>,
}

impl Report for VerifyReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        for (copy, why) in &self.damaged {
            writeln!(out, "{copy} is corrupt: {why}")?;
        }
        for (copy, gaps) in &self.gaps {
            gaps.iter().try_for_each(|gap| writeln!(out, "{copy} lacks {gap}"))?;
        }
        for (copy, skipped) in &self.skipped {
            skipped.iter().try_for_each(|key| writeln!(out, "{copy} has skipped a damaged object: {key}"))?;
        }
        match (self.copies, self.damaged.len()) {
            (copies, 0) => writeln!(out, "all backups are intact: {}", HumanCount(copies)),
            (copies, damaged) => writeln!(out, "{damaged} of {copies} backups can't be restored completely"),
        }
    }
}

fn verify(folder: &Path, keys: &KeyFile, output: Output) -> anyhow::Result<()> {
    let report = rondel_backup::verify(&location::open(folder, keys, output)?).map_err(directory_failure)?;
    if report.backups == 0 && report.corrupt.is_empty() {
        let what = format!("{} has no backup to verify", folder.display());
        return Err(failure_of(Kind::NotFound, what, "make one with `rondel backup create`"));
    }
    let damaged = report.corrupt.into_iter().map(|(name, error)| (name, message(&error.into()))).collect();
    let verified =
        VerifyReport { copies: report.backups, damaged, gaps: report.gaps, skipped: report.skipped };
    output.report_outcome(&verified)?;
    if verified.damaged.is_empty() {
        return Ok(());
    }
    Err(failure(
        "some backups are corrupt",
        "create a new one with `rondel backup create DIR --full`, on another disk",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verify_fails_in_a_folder_where_no_backup_was_completed() {
        let folder = tempfile::tempdir().unwrap();
        drop(Directory::open_or_create(folder.path()).unwrap());
        let error =
            verify(folder.path(), &KeyFile::default(), Output::new(crate::output::Format::Json)).unwrap_err();
        assert_eq!(crate::failure::kind(&error), Kind::NotFound, "{error}");
    }
}
