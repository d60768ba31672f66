//! `rondel backup restore`: restores a backup, and shows its progress and result.

use super::{Restore, cluster, errors::restore_failure, location};
use crate::{
    commands::{kv::name, progress::Progress},
    failure::failure,
    output::{Output, Report, counted},
};
use indicatif::HumanCount;
use rondel_admin::api::backup::Tally;
use rondel_backup::{
    Directory, Gap, Moment, RestoreEvent, RestoreOptions, RestoreReport, Selection, Skipped,
};
use serde::Serialize;
use std::io::{self, Write};

/// The result of a restore.
#[derive(Serialize)]
struct RestoreOutput {
    copy: String,
    dry_run: bool,
    #[serde(skip)]
    replace: bool,
    /// Bucket types, properties and users that the cluster did not have.
    settings: Vec<String>,
    /// Settings that the cluster has in another form, and keeps.
    differing_settings: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    gaps: Vec<Gap>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skipped: Vec<SkippedKey>,
    /// Users, groups and access keys that were revoked after the backup.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    revoked: Vec<String>,
    /// Other access that was withdrawn after the backup.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    held_back: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    #[serde(flatten)]
    tally: Tally,
}

/// A selected key that was damaged during the backup.
#[derive(Serialize)]
struct SkippedKey {
    #[serde(flatten)]
    key: Skipped,
    /// The last backup before the damage.
    last_good_copy: Option<String>,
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
        for SkippedKey { key, last_good_copy } in &self.skipped {
            let earlier = last_good_copy
                .as_ref()
                .map_or("no backup precedes the damage".to_owned(), |name| format!("try --at {name}"));
            writeln!(out, "  was damaged during the backup: {key}; {earlier}")?;
        }
        for name in &self.revoked {
            writeln!(out, "  stays revoked: {name}; --revive-users restores it")?;
        }
        for access in &self.held_back {
            writeln!(out, "  held back: {access}")?;
        }
        for warning in &self.warnings {
            writeln!(out, "  warning: {warning}")?;
        }

        let Tally { restored, stayed, deleted } = self.tally;
        writeln!(out, "  {back}: {}", HumanCount(restored))?;
        if stayed > 0 {
            let hint = match self.replace {
                true => "the cluster has these values or versions, and any newer S3 versions stay on top",
                false => "--replace overwrites them",
            };
            writeln!(out, "  left unchanged: {}; {hint}", HumanCount(stayed))?;
        }
        if deleted > 0 {
            writeln!(out, "  deleted before the backup, or expired: {}", HumanCount(deleted))?;
        }
        Ok(())
    }
}

/// Restores the backup that the flags select. Fails after the report if the cluster refused a row or bucket, or if the
/// backup has skipped a selected key or lacks part of a selected bucket that had data.
pub(super) async fn run(flags: &Restore, output: Output) -> anyhow::Result<()> {
    let directory = location::open(&flags.folder, &flags.keys, output)?;
    let options = flags.options(&directory, output)?;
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
    let report = rondel_backup::restore(&directory, &cluster(&flags.hosts, output), &options, show).await;
    progress.iter().for_each(Progress::finish);
    let RestoreReport {
        name,
        settings,
        differing_settings,
        gaps,
        skipped,
        revoked,
        held_back,
        warnings,
        tally,
        refused,
        refused_buckets,
        ..
    } = report.map_err(restore_failure)?;
    if flags.into.is_some() && tally.stayed > 0 {
        output.warn("the copy's bucket had keys already, and now mixes them with the backup's; name a new one with --into");
    }
    let gap = gaps.iter().find(|gap| gap.has_rows).cloned();
    let damaged = skipped.len() as u64;
    output.report_outcome(&RestoreOutput {
        copy: name,
        dry_run: flags.dry_run,
        replace: flags.replace,
        settings,
        differing_settings,
        gaps,
        skipped: skipped
            .into_iter()
            .map(|(key, last_good_copy)| SkippedKey { key, last_good_copy })
            .collect(),
        revoked,
        held_back,
        warnings,
        tally,
    })?;

    let advice = "fix the causes listed above, and run the command again";
    if refused > 0 {
        return Err(failure(format!("{refused} objects and values could not be restored"), advice));
    }
    if !refused_buckets.is_empty() {
        return Err(failure(format!("{} could not be restored", refused_buckets.join(", ")), advice));
    }
    if damaged > 0 {
        return Err(failure(
            format!(
                "the backup has skipped {}, which may be absent or outdated",
                counted(damaged, "damaged object")
            ),
            "restore each from an earlier backup, with --at, --type, --bucket and --key. All other data is restored",
        ));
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
    fn options(&self, directory: &Directory, output: Output) -> anyhow::Result<RestoreOptions> {
        let mut options = RestoreOptions::default();
        match self.at.as_ref().map(|at| at.explain("--at", output)) {
            None => {}
            Some(Moment::Time(at_ms)) => options.ended_by_ms = Some(*at_ms),
            named => {
                options.at = Some(rondel_backup::choose(directory, named).map_err(restore_failure)?.name)
            }
        }
        let Selection { bucket_type, bucket, key, .. } = self.selection.read()?;
        options.bucket_type = bucket_type;
        options.bucket = bucket;
        options.key = key;
        options.into = self.into.as_deref().map(|bucket| name(bucket, false)).transpose()?;
        options.replace = self.replace;
        options.skip_users = self.no_users;
        options.revive_users = self.revive_users;
        options.revive_access = self.revive_access;
        options.publish = self.publish;
        options.s3_targets = self.s3_targets;
        options.dry_run = self.dry_run;
        Ok(options)
    }
}
