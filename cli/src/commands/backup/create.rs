//! `rondel backup create`: takes one backup, or one in each period, and shows its progress and result.

use super::{
    BackupEntry, Create, cluster,
    errors::{create_failure, directory_failure},
    except, location,
};
use crate::{
    commands::progress::Progress,
    failure::{Kind, failure, failure_of},
    output::{Output, Report, counted, message},
    rt,
    targets::AdminHosts,
};
use indicatif::HumanBytes;
use rondel_backup::{CreateEvent, CreateOptions, Directory, DirectoryCache};
use serde::Serialize;
use std::{
    future,
    io::{self, Write},
    path::Path,
    time::Duration,
};

/// The result of a backup.
#[derive(Serialize)]
pub(super) struct CreateReport {
    #[serde(flatten)]
    copy: BackupEntry,
    /// The number of old backups that were removed.
    removed: u64,
    /// The error that stopped the removal of old backups, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    not_removed: Option<String>,
    /// Why the backup is full, or has read unchanged keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
}

impl CreateReport {
    pub(super) fn into_name(self) -> String {
        self.copy.name
    }

    /// The notes stay off standard output, from which scripts take the backup's name.
    fn print(&self, output: Output) -> io::Result<()> {
        output.report_outcome(self)?;
        self.notes.iter().for_each(|note| output.hint(format!("  {note}")));
        Ok(())
    }

    /// Fails if old backups should be removed and can't be, since the disk would fill unnoticed.
    fn check_retention(&self, options: &CreateOptions) -> anyhow::Result<()> {
        match self.not_removed.as_ref().filter(|_| options.keep.or(options.thin).is_some()) {
            None => Ok(()),
            Some(why) => Err(failure(
                format!("the backup {} is complete, but retention has failed: {why}", self.copy.name),
                "check the owner and mode of that file, or remove a corrupt backup with `rondel backup remove`",
            )),
        }
    }

    /// Fails if the backup has skipped a damaged object, or lacks part of a bucket that has data.
    fn check_complete(&self) -> anyhow::Result<()> {
        if !self.copy.skipped.is_empty() {
            let damaged = counted(self.copy.skipped.len() as u64, "damaged object");
            return Err(failure(
                format!("the backup {} has skipped {damaged}", self.copy.name),
                "follow the advice of `rondel doctor`, and then restore or delete the damaged objects. This backup is kept, and has all others",
            ));
        }

        let Some(gap) = self.copy.gaps.iter().find(|gap| gap.has_rows) else { return Ok(()) };
        Err(failure_of(
            Kind::Unavailable,
            format!("the backup {} lacks {gap}", self.copy.name),
            "start the nodes that are down, and make another backup. This one is kept, and has all other buckets",
        ))
    }
}

impl Report for CreateReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let BackupEntry { name, after, rows, bytes, skipped, .. } = &self.copy;
        let what = after.as_ref().map_or("full".to_owned(), |after| format!("incremental since {after}"));
        let what = what + &except(&self.copy);
        writeln!(out, "{name}: {what}, {} in {}", counted(*rows, "row"), HumanBytes(*bytes))?;
        skipped.iter().try_for_each(|key| writeln!(out, "  damaged or too large, and skipped: {key}"))?;
        if let Some(why) = &self.not_removed {
            return writeln!(out, "no old backup was removed: {why}");
        }
        match self.removed {
            0 => Ok(()),
            1 => writeln!(out, "removed 1 old backup"),
            more => writeln!(out, "removed {more} old backups"),
        }
    }
}

/// Takes one backup, or periodic backups until interrupted.
pub(super) async fn run(options: &Create, output: Output) -> anyhow::Result<()> {
    let mut wanted = CreateOptions::default();
    wanted.full = options.full;
    wanted.pin = options.pin;
    wanted.keep = options.keep.map(Duration::from_secs);
    wanted.thin = options.thin.map(Duration::from_secs);

    let open = || location::wait_for_writer(&options.folder, &options.keys, output);
    let directory = open().await?;
    let Some(every) = options.every else {
        let created = tokio::select! {
            biased;
            error = interruption(&options.folder) => return Err(error),
            created = take(&directory, &options.hosts, &wanted, output) => created?,
        };
        created.print(output)?;
        created.check_complete()?;
        return created.check_retention(&wanted);
    };

    // A wrong key file is a mistake in the command, which no later attempt overcomes.
    directory.check_keys().map_err(directory_failure)?;
    drop(directory);

    let cache = DirectoryCache::default();
    let mut ends = rt::Ends::listen()?;
    loop {
        let due = rt::now() + Duration::from_secs(every);
        // The lock is free between backups, so that a manual one can come in between.
        let created =
            async { take(&open().await?.with_cache(cache.clone()), &options.hosts, &wanted, output).await };
        let taken = async {
            match created.await {
                Ok(created) => {
                    created.print(output)?;
                    let checks = [created.check_complete(), created.check_retention(&wanted)];
                    checks.into_iter().filter_map(Result::err).for_each(|error| output.error(&error));
                }
                Err(error) => output.error(&error.context("no backup was created")),
            }
            rt::sleep(due.saturating_duration_since(rt::now()).max(3 * location::LOCK_POLL)).await;
            anyhow::Ok(())
        };
        tokio::select! {
            biased;
            () = ends.next() => return Ok(()),
            taken = taken => taken?,
        }
    }
}

/// Waits for a signal, if the directory is in a bucket. Unlike a file lock, its lease would outlive a killed process.
async fn interruption(folder: &Path) -> anyhow::Error {
    if location::s3_url(folder).is_none() {
        return future::pending().await;
    }
    match rt::Ends::listen() {
        Ok(mut ends) => ends.next().await,
        Err(error) => return error.into(),
    }
    failure("interrupted: no backup was created", "run the command again")
}

/// Takes one backup.
pub(super) async fn take(
    directory: &Directory,
    hosts: &AdminHosts,
    options: &CreateOptions,
    output: Output,
) -> anyhow::Result<CreateReport> {
    let mut notes = Vec::new();
    let reasons = &mut notes;
    let mut progress = None;
    let show = move |event| match event {
        CreateEvent::CorruptBase { name, error } => {
            output.note(format!("creating a full backup, as {name} is corrupt: {}", message(&error.into())));
        }
        CreateEvent::FutureBase(name) => {
            output.warn(format!(
                "creating a full backup, as {name} is dated in the future; check that the nodes' clocks are right now"
            ));
        }
        CreateEvent::MadeRoom(removed) => {
            output.warn(format!(
                "the disk was full: removed {}, and starting over",
                counted(removed, "old backup")
            ));
        }
        CreateEvent::Full(why) => reasons.push(format!("it is full, because {why}")),
        CreateEvent::Comparing { what, why } => {
            reasons.push(format!("it has compared all {what}, because {why}"))
        }
        CreateEvent::DownloadStarted => progress = Some(Progress::new("rows", None, output.is_json())),
        CreateEvent::Downloaded(rows) => progress.iter().for_each(|progress| progress.set(rows, rows)),
        CreateEvent::DownloadEnded => progress.iter().for_each(Progress::finish),
        CreateEvent::Retrying(error) => output.note(format!("starting over: {}", message(&error.into()))),
        CreateEvent::Resuming(error) => output.note(format!("retrying: {}", message(&error.into()))),
        CreateEvent::Unreported(error) => {
            output.note(format!(
                "the cluster's monitoring does not know of this backup: {}",
                message(&error.into())
            ));
        }
        CreateEvent::PlainText(versions) => output.warn(format!(
            "this backup has {} in plain text; encrypt backups with --key-file, in a new directory",
            counted(versions, "encrypted S3 object")
        )),
        _ => {}
    };
    let report = rondel_backup::create(directory, &cluster(hosts, output), options, show).await;
    let report = report.map_err(create_failure)?;
    let (removed, not_removed) = match report.removed {
        Ok(removed) => (removed, None),
        Err(error) => (0, Some(message(&error.into()))),
    };
    Ok(CreateReport { copy: BackupEntry::new(report.name, report.summary), removed, not_removed, notes })
}
