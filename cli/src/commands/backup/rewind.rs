//! `rondel backup rewind`: plans a rewind.

use super::{
    apply::check_readable,
    cluster, create,
    errors::{directory_failure, restore_failure, rewind_failure},
    location::{self, KeyFile},
    moment::MomentFlag,
    plan::PlanOutput,
    selection::RewindSelectionFlags,
};
use crate::{
    failure::{Kind, failure, kind},
    output::{Output, message},
    rt,
    targets::AdminHosts,
};
use clap::Args;
use rondel_backup::{CreateOptions, Directory, Moment, PlanOptions, RewindError, RewindRequest, Selection};
use std::{fs, path::PathBuf};
use tempfile::TempDir;

#[derive(Args, Debug)]
pub(crate) struct Rewind {
    /// The backup directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    #[command(flatten)]
    key_file: KeyFile,
    /// The state to return to: the name of a backup, a time (ISO 8601, UTC unless it has an offset), or an age such as 10m
    #[arg(long, value_name = "TIME", value_parser = MomentFlag::parse)]
    to: MomentFlag,
    /// Rewind only the keys that changed up to this time, and keep later writes [default: now]
    #[arg(long, value_name = "TIME", value_parser = MomentFlag::parse)]
    until: Option<MomentFlag>,
    #[command(flatten)]
    selection: RewindSelectionFlags,
    /// Make the S3 objects public again that are public in the backup
    #[arg(long)]
    revive_access: bool,
    /// Save the plan in this new local directory, for `rondel backup apply`
    #[arg(long, value_name = "PLAN")]
    plan: PathBuf,
    /// List all keys of the plan
    #[arg(long)]
    keys: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// The backup that ends the window.
struct PresentBackup {
    name: String,
    /// Its directory, if it is kept only for this plan.
    temporary: Option<(Directory, TempDir)>,
}

pub(super) async fn plan(flags: &Rewind, output: Output) -> anyhow::Result<()> {
    let selections = flags.selection.read()?;
    flags.to.explain("--to", output);
    flags.until().inspect(|until| _ = until.explain("--until", output));
    flags.check_window()?;
    if Directory::open(&flags.plan)
        .is_ok_and(|plan| rondel_backup::list(&plan).map_or(true, |all| !all.is_empty()))
    {
        return Err(rewind_failure(RewindError::PlanExists(flags.plan.clone())));
    }

    let is_new = fs::symlink_metadata(&flags.plan).is_err();
    let plan = location::open_plan(&flags.plan, &flags.key_file)?;
    let report = match flags.save_plan(selections, &plan, output).await {
        Ok(report) => report,
        Err(error) => {
            if is_new {
                // The cause of the failure matters more than a leftover directory.
                let _ = fs::remove_dir_all(&flags.plan);
            }
            return Err(error);
        }
    };

    output.report_outcome(&report)?;
    check_readable(report.keys.count("unreadable"))
}

impl Rewind {
    fn until(&self) -> Option<&MomentFlag> {
        self.until.as_ref().filter(|until| !until.is_now())
    }

    fn check_window(&self) -> anyhow::Result<()> {
        let Some(to_ms) = self.to.unix_ms() else { return Ok(()) };
        let what = if self.until().and_then(MomentFlag::unix_ms).is_some_and(|until_ms| to_ms >= until_ms) {
            "--to is not before --until"
        } else if to_ms >= rt::unix_ms() || self.to.is_now() {
            "--to is in the future"
        } else {
            return Ok(());
        };
        Err(failure(what, "give --to a time before the mistake. Times without an offset are in UTC"))
    }

    async fn save_plan(
        &self,
        mut selections: Vec<Selection>,
        plan: &Directory,
        output: Output,
    ) -> anyhow::Result<PlanOutput> {
        let cluster = cluster(&self.hosts, output);
        let directory = location::open(&self.folder, &self.key_file, output)?;
        let checked = rondel_backup::check_rewind(&directory, &cluster, &selections, &self.to.moment).await;
        let is_own_directory = checked.map_err(rewind_failure)?;

        // The directory stays open, so that retention removes no backup meanwhile.
        let present = match self.backup_after_window(&directory)? {
            Some(name) => PresentBackup { name, temporary: None },
            None => self.back_up(is_own_directory, output).await?,
        };

        output.hint("comparing the backups, and checking the keys in the cluster");
        let request = RewindRequest {
            selection: selections.remove(0),
            to: self.to.moment.clone(),
            present: present.name,
            until_ms: self.until().and_then(MomentFlag::unix_ms),
        };
        let mut options = PlanOptions::default();
        options.more_selections = selections;
        options.revive_access = self.revive_access;
        options.present_directory = present.temporary.as_ref().map(|(directory, _)| directory);
        let saved = rondel_backup::plan_rewind_with(&directory, &cluster, &request, &options, plan).await;

        let mut report = PlanOutput::read(&saved.map_err(rewind_failure)?, &self.plan, self.keys)?;
        report.is_new = true;
        Ok(report)
    }

    fn backup_after_window(&self, directory: &Directory) -> anyhow::Result<Option<String>> {
        match self.until().map(|until| &until.moment) {
            None => Ok(None),
            Some(until @ Moment::Time(_)) => {
                rondel_backup::first_backup_after(directory, until).map_err(directory_failure)
            }
            named => Ok(Some(rondel_backup::choose(directory, named).map_err(restore_failure)?.name)),
        }
    }

    /// Takes a backup of the present state: in the backup directory if that is possible, and otherwise within the plan.
    async fn back_up(&self, is_own_directory: bool, output: Output) -> anyhow::Result<PresentBackup> {
        let mut options = CreateOptions::default();
        let obstacle = if is_own_directory {
            output.hint("taking a backup of the present state");
            let taken = async {
                let directory = location::wait_for_writer(&self.folder, &self.key_file, output).await?;
                create::take(&directory, &self.hosts, &options, output).await
            };
            match taken.await {
                Ok(created) => return Ok(PresentBackup { name: created.into_name(), temporary: None }),
                Err(error) if kind(&error) == Kind::Unavailable => return Err(error),
                Err(error) => message(&error),
            }
        } else {
            "its newest backup is of another cluster".to_owned()
        };

        output.warn(format!(
            "taking a temporary full backup in {}, as {} takes none: {obstacle}",
            self.plan.display(),
            self.folder.display()
        ));
        let folder = tempfile::Builder::new().prefix("present-").tempdir_in(&self.plan)?;
        let directory = location::open_plan(folder.path(), &self.key_file)?;
        options.is_temporary = true;
        let created = create::take(&directory, &self.hosts, &options, output).await?;
        Ok(PresentBackup { name: created.into_name(), temporary: Some((directory, folder)) })
    }
}
