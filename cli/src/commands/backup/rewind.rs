//! `rondel backup rewind` and `rondel backup apply`: plan a rewind, and apply or undo it.

use super::{
    cluster, create,
    errors::{directory_failure, restore_failure, rewind_failure},
    location::{self, KeyFile},
    selection::{KeyList, SelectionFlags},
};
use crate::{
    commands::{progress::Progress, times::backup_moment},
    failure::failure,
    output::{Output, Report, counted},
    rt,
    targets::AdminHosts,
};
use clap::{ArgGroup, Args};
use indicatif::HumanCount;
use rondel_backup::{
    ApplyEvent, CreateOptions, Directory, Moment, PlannedChange, RewindError, RewindRequest,
};
use serde::Serialize;
use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("what").args(["bucket_type", "bucket"]).required(true).multiple(true)))]
pub(crate) struct Rewind {
    /// The backup directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    #[command(flatten)]
    key_file: KeyFile,
    /// The state to return to: the name of a backup, a time (ISO 8601, UTC unless it has an offset), or an age such as 10m
    #[arg(long, value_name = "TIME", value_parser = backup_moment)]
    to: Moment,
    /// Rewind only the keys that changed up to this time, and keep later writes [default: now]
    #[arg(long, value_name = "TIME", value_parser = backup_moment)]
    until: Option<Moment>,
    #[command(flatten)]
    selection: SelectionFlags,
    /// Save the plan in this new local directory, for `rondel backup apply`
    #[arg(long, value_name = "PLAN")]
    plan: PathBuf,
    /// List all keys of the plan
    #[arg(long)]
    keys: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Apply {
    /// The directory that `rondel backup rewind --plan` has written
    #[arg(value_name = "PLAN")]
    plan: PathBuf,
    #[command(flatten)]
    key_file: KeyFile,
    /// Reverse what the plan has changed, for the keys that still hold its result
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Serialize)]
struct PlanOutput {
    plan: String,
    /// The backup with the state that is replaced.
    from: String,
    to: String,
    unchanged: u64,
    #[serde(flatten)]
    keys: KeyList,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl Report for PlanOutput {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "the plan {} rewinds from {} to {}", self.plan, self.from, self.to)?;
        for change in ["revert", "recreate", "delete"] {
            self.keys.write(out, change, change)?;
        }
        for (change, label) in [("keep", "keep, as written outside the window"), ("unreadable", "unreadable")]
        {
            if self.keys.count(change) > 0 {
                self.keys.write(out, change, label)?;
            }
        }
        writeln!(out, "  unchanged: {}", HumanCount(self.unchanged))?;
        self.warnings.iter().try_for_each(|warning| writeln!(out, "  warning: {warning}"))?;
        writeln!(out, "no key has changed yet: run `rondel backup apply {}`", self.plan)
    }
}

pub(super) async fn plan(flags: &Rewind, output: Output) -> anyhow::Result<()> {
    let selection = flags.selection.read()?;
    let until_ms = match flags.until {
        Some(Moment::Time(until_ms)) => Some(until_ms),
        _ => None,
    };
    if let Moment::Time(to_ms) = flags.to
        && to_ms >= until_ms.unwrap_or_else(rt::unix_ms)
    {
        let what = if until_ms.is_some() { "--to is not before --until" } else { "--to is in the future" };
        return Err(failure(what, "give --to a time before the mistake. Times without an offset are in UTC"));
    }
    if Directory::open(&flags.plan)
        .is_ok_and(|plan| rondel_backup::list(&plan).map_or(true, |all| !all.is_empty()))
    {
        return Err(rewind_failure(RewindError::PlanExists(flags.plan.clone())));
    }
    let plan = location::open_plan(&flags.plan, &flags.key_file)?;
    let present = present_backup(flags, output).await?;

    let request = RewindRequest { selection, to: flags.to.clone(), present, until_ms };
    let mut keys = KeyList::new(&["revert", "recreate", "delete", "keep", "unreadable"], flags.keys);
    let list = |names: [&[u8]; 3], change| {
        let change = match change {
            PlannedChange::Revert => "revert",
            PlannedChange::Recreate => "recreate",
            PlannedChange::Delete => "delete",
            PlannedChange::Keep => "keep",
            PlannedChange::Unreadable => "unreadable",
        };
        keys.add(change, names, None);
    };

    let directory = location::open(&flags.folder, &flags.key_file, output)?;
    let report =
        rondel_backup::plan_rewind(&directory, &cluster(&flags.hosts, output), &request, &plan, list).await;
    let report = report.map_err(rewind_failure)?;

    let unreadable = keys.count("unreadable");
    output.report_outcome(&PlanOutput {
        plan: flags.plan.display().to_string(),
        from: request.present,
        to: report.target,
        unchanged: report.unchanged,
        keys,
        warnings: report.warnings,
    })?;
    check_readable(unreadable)
}

/// Returns the name of the backup that ends the window. Takes one if there is none.
async fn present_backup(flags: &Rewind, output: Output) -> anyhow::Result<String> {
    let directory = location::open(&flags.folder, &flags.key_file, output)?;
    rondel_backup::choose(&directory, Some(&flags.to)).map_err(restore_failure)?;
    let after = flags.until.as_ref().map(|until| rondel_backup::first_backup_after(&directory, until));
    if let Some(name) = after.transpose().map_err(directory_failure)?.flatten() {
        return Ok(name);
    }
    drop(directory);

    output.hint("taking a backup of the present state");
    let directory = location::wait_for_writer(&flags.folder, &flags.key_file, output).await?;
    create::take(&directory, &flags.hosts, &CreateOptions::default(), output)
        .await
        .map(create::CreateReport::into_name)
}

#[derive(Serialize)]
struct ApplyOutput {
    to: String,
    undo: bool,
    applied: u64,
    #[serde(flatten)]
    keys: KeyList,
}

impl Report for ApplyOutput {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match self.undo {
            true => writeln!(out, "undid the rewind of {}", counted(self.applied, "key"))?,
            false => writeln!(out, "rewound {} to {}", counted(self.applied, "key"), self.to)?,
        }
        for (change, label) in [("conflicts", "written since, and kept"), ("refused", "refused")] {
            if self.keys.count(change) > 0 {
                self.keys.write(out, change, label)?;
            }
        }
        Ok(())
    }
}

pub(super) async fn apply(flags: &Apply, output: Output) -> anyhow::Result<()> {
    let plan = open_existing(&flags.plan, &flags.key_file)?;
    let progress = Progress::new("keys", None, output.is_json());
    let mut keys = KeyList::new(&["conflicts", "refused"], true);
    let show = |event: ApplyEvent<'_>| match event {
        // `Progress` redraws only at counts of 64 n + 1.
        ApplyEvent::Progress(count) => progress.set(count - count % 64 + 1, count),
        ApplyEvent::Conflict(names) => keys.add("conflicts", names, None),
        ApplyEvent::Refused(names, reason) => keys.add("refused", names, Some(reason)),
        ApplyEvent::Retrying(error) => output.note(format!("retrying: {error}")),
        _ => {}
    };

    let report = rondel_backup::apply_rewind(&plan, &cluster(&flags.hosts, output), flags.undo, show).await;
    progress.finish();
    let report = report.map_err(rewind_failure)?;
    output.report_outcome(&ApplyOutput {
        to: report.target,
        undo: flags.undo,
        applied: report.applied,
        keys,
    })?;

    if report.refused > 0 {
        let what = format!("the cluster has refused {}", counted(report.refused, "key"));
        return Err(failure(what, "fix the causes listed above, and run the command again"));
    }
    if report.conflicts > 0 {
        return Err(failure(
            format!(
                "a client or another rewind has written {} since; all others are done",
                counted(report.conflicts, "key")
            ),
            "check these keys: `rondel backup get` shows their values in any backup",
        ));
    }
    check_readable(report.unreadable)
}

fn open_existing(plan: &Path, key_file: &KeyFile) -> anyhow::Result<Directory> {
    match Directory::open(plan) {
        Ok(_) => location::open_plan(plan, key_file),
        Err(_) => Err(rewind_failure(RewindError::NotAPlan(plan.to_owned()))),
    }
}

fn check_readable(unreadable: u64) -> anyhow::Result<()> {
    match unreadable {
        0 => Ok(()),
        _ => Err(failure(
            format!("the plan leaves out {} that a backup could not read", counted(unreadable, "key")),
            "rewind them to another backup: `rondel backup list` shows which are complete",
        )),
    }
}
