//! `rondel backup apply`: applies the plan of a rewind, or undoes it.

use super::{
    cluster,
    errors::rewind_failure,
    location::{self, KeyFile},
    plan::{PlanOutput, scope_of},
    selection::KeyList,
};
use crate::{
    commands::progress::Progress,
    failure::failure,
    output::{Output, Report, counted},
    targets::AdminHosts,
};
use clap::Args;
use rondel_admin::client::AdminError;
use rondel_backup::{
    ApplyEvent, ApplyReport, ClusterError, Directory, DirectoryError, RewindError, SavedPlan,
};
use serde::Serialize;
use std::{
    io::{self, Write},
    path::PathBuf,
};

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
    /// Show the plan again, and change nothing
    #[arg(long, conflicts_with = "undo")]
    dry_run: bool,
    /// List all keys of the plan
    #[arg(long, requires = "dry_run")]
    keys: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Serialize)]
struct ApplyOutput {
    to: String,
    undo: bool,
    applied: u64,
    /// The part of `applied` that this run has written.
    applied_now: u64,
    #[serde(flatten)]
    keys: KeyList,
}

impl Report for ApplyOutput {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match self.undo {
            true => write!(out, "undid the rewind of {}", counted(self.applied_now, "key"))?,
            false => write!(out, "rewound {} to {}", counted(self.applied_now, "key"), self.to)?,
        }
        match self.applied - self.applied_now {
            0 => writeln!(out)?,
            earlier => writeln!(out, "; earlier runs have done {}", counted(earlier, "key"))?,
        }

        let kept = [
            ("conflicts", "written since, and kept"),
            ("refused", "refused"),
            ("doubtful", "kept, although they may be damaged"),
            ("private", "public in the backup, and kept private"),
        ];
        for (kind, label) in kept.into_iter().filter(|(kind, _)| self.keys.count(kind) > 0) {
            self.keys.write(out, kind, label)?;
        }
        Ok(())
    }
}

pub(super) async fn run(flags: &Apply, output: Output) -> anyhow::Result<()> {
    match Directory::open(&flags.plan) {
        Ok(_) => {}
        Err(error @ DirectoryError::Read { .. }) => return Err(error.into()),
        Err(_) => return Err(rewind_failure(RewindError::NotAPlan(flags.plan.clone()))),
    }
    let directory = match flags.dry_run {
        true => location::open(&flags.plan, &flags.key_file, output)?,
        false => location::open_plan(&flags.plan, &flags.key_file)?,
    };
    let plan = SavedPlan::open(&directory).map_err(rewind_failure)?;
    if flags.dry_run {
        return Ok(output.report(&PlanOutput::read(&plan, &flags.plan, flags.keys)?)?);
    }

    let summary = plan.report();
    let verb = if flags.undo { "undoing" } else { "applying" };
    output.note(format!("{verb} a plan of {}\n{}", counted(summary.steps, "key"), scope_of(summary)));
    if summary.present.is_none() {
        summary.warnings.iter().for_each(|warning| output.warn(warning));
    }

    let progress = Progress::new("keys", Some(summary.steps), output.is_json());
    progress.show(0, 0);
    let mut keys = KeyList::new(&["conflicts", "refused", "doubtful", "private"], true);
    let show = |event: ApplyEvent<'_>| match event {
        ApplyEvent::Progress(count) => progress.show(count, count),
        ApplyEvent::Conflict(names) => keys.add("conflicts", names, None),
        ApplyEvent::Refused(names, reason) => keys.add("refused", names, Some(reason)),
        ApplyEvent::Doubtful(names, reason) => keys.add("doubtful", names, Some(reason)),
        ApplyEvent::StaysPrivate(names) => keys.add("private", names, None),
        ApplyEvent::Retrying(error) => {
            progress.suspend(|| output.note(format!("retrying: {}", cause_of(error))))
        }
        _ => {}
    };
    let report =
        rondel_backup::apply_rewind(&directory, &cluster(&flags.hosts, output), flags.undo, show).await;
    progress.finish();

    let report = report.map_err(rewind_failure)?;
    let ApplyReport { applied, applied_now, .. } = report;
    output.report_outcome(&ApplyOutput {
        to: report.target.clone(),
        undo: flags.undo,
        applied,
        applied_now,
        keys,
    })?;
    check_complete(&report)
}

/// The listener has answered before, so a missing response says nothing against its address.
fn cause_of(error: &ClusterError) -> String {
    match error {
        ClusterError::Transfer(AdminError::Protocol { address, .. }) => {
            format!("{address} has closed the connection")
        }
        other => other.to_string(),
    }
}

fn check_complete(report: &ApplyReport) -> anyhow::Result<()> {
    if report.refused > 0 {
        return Err(failure(
            format!("the cluster has refused {}", counted(report.refused, "key")),
            "fix the causes listed above, and make a new plan. `rondel backup restore` brings back a deleted bucket or table",
        ));
    }
    if report.conflicts > 0 {
        return Err(failure(
            format!(
                "a client or another rewind has written {} since; all others are done",
                counted(report.conflicts, "key")
            ),
            "check these keys: `rondel backup get` shows their values in any backup. If another rewind has written them, \
             undo it and make a new plan",
        ));
    }
    if report.doubtful > 0 {
        return Err(failure(
            format!("{} may still be damaged; all others are done", counted(report.doubtful, "key")),
            "check these keys, and repair them by hand",
        ));
    }
    if report.private > 0 {
        return Err(failure(
            format!("the rewind has kept {} private; all else is done", counted(report.private, "S3 object")),
            "if they should be public again, make a new plan with --revive-access",
        ));
    }
    check_readable(report.unreadable)
}

pub(super) fn check_readable(unreadable: u64) -> anyhow::Result<()> {
    match unreadable {
        0 => Ok(()),
        _ => Err(failure(
            format!("the plan leaves out {} that a backup could not read", counted(unreadable, "key")),
            "rewind them to another backup: `rondel backup list` shows which are complete",
        )),
    }
}
