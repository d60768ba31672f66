//! `rondel backup restore`: restores a backup, and shows its progress and result.

use super::{Restore, cluster, errors::restore_failure, location};
use crate::{
    commands::{kv::name, progress::Progress},
    failure::failure,
    output::{Output, Report},
};
use indicatif::HumanCount;
use rondel_admin::api::backup::Tally;
use rondel_backup::{Gap, RestoreEvent, RestoreOptions, RestoreReport};
use serde::Serialize;
use std::io::{self, Write};

/// The result of a restore.
#[derive(Serialize)]
struct RestoreOutput {
    copy: String,
    dry_run: bool,
    /// Bucket types, properties and users that the cluster did not have.
    settings: Vec<String>,
    /// Settings that the cluster has in another form, and keeps.
    differing_settings: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    gaps: Vec<Gap>,
    #[serde(flatten)]
    tally: Tally,
}

impl Report for RestoreOutput {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let back = if self.dry_run { "would be restored" } else { "restored" };
        writeln!(out, "the backup {}", self.copy)?;
        for name in &self.settings {
            writeln!(out, "  {back}: {name}")?;
        }
        for name in &self.differing_settings {
            writeln!(out, "  differs from the backup, and is left unchanged: {name}")?;
        }
        for gap in &self.gaps {
            writeln!(out, "  is not in the backup: {gap}")?;
        }
        let Tally { restored, stayed, deleted } = self.tally;
        writeln!(out, "  {back}: {}", HumanCount(restored))?;
        if stayed > 0 {
            writeln!(out, "  left unchanged: {}; --replace overwrites them", HumanCount(stayed))?;
        }
        if deleted > 0 {
            writeln!(out, "  deleted before the backup, or expired: {}", HumanCount(deleted))?;
        }
        Ok(())
    }
}

/// Restores the backup that the flags select. Fails after the report if the cluster refused any row, or if the
/// backup lacks part of a selected bucket that had data.
pub(super) async fn run(flags: &Restore, output: Output) -> anyhow::Result<()> {
    let directory = location::open(&flags.folder)?;
    let options = flags.options()?;
    let mut progress = None;
    let show = |event| match event {
        RestoreEvent::UploadStarted => progress = Some(Progress::new("rows", None, output.is_json())),
        // `Progress` redraws only at counts of 64 n + 1.
        RestoreEvent::Uploaded(rows) => {
            progress.iter().for_each(|progress| progress.set(rows - rows % 64 + 1, rows))
        }
        RestoreEvent::Refused(reason) => output.note(format!("not restored: {reason}")),
        _ => {}
    };
    let report = rondel_backup::restore(&directory, &cluster(&flags.hosts), &options, show).await;
    progress.iter().for_each(Progress::finish);
    let RestoreReport { name, settings, differing_settings, gaps, tally, refused, .. } =
        report.map_err(restore_failure)?;
    let gap = gaps.iter().find(|gap| gap.has_rows).cloned();
    output.report_outcome(&RestoreOutput {
        copy: name,
        dry_run: flags.dry_run,
        settings,
        differing_settings,
        gaps,
        tally,
    })?;
    if refused > 0 {
        let advice = "fix the causes listed above, and run the command again";
        return Err(failure(format!("{refused} objects and values could not be restored"), advice));
    }
    match gap {
        Some(gap) => Err(failure(
            format!("the backup lacks {gap}"),
            "restore that bucket from an earlier backup with --at: `rondel backup list` shows which have all of it",
        )),
        None => Ok(()),
    }
}

impl Restore {
    fn options(&self) -> anyhow::Result<RestoreOptions> {
        let mut options = RestoreOptions::default();
        options.at = self.at.clone();
        options.bucket_type = self.bucket_type.clone();
        options.bucket = self.bucket.as_deref().map(|bucket| name(bucket, self.bucket_base64)).transpose()?;
        options.key = self.key.as_deref().map(|key| name(key, self.key_base64)).transpose()?;
        options.replace = self.replace;
        options.skip_users = self.no_users;
        options.dry_run = self.dry_run;
        Ok(options)
    }
}
