//! Creates a backup of a running cluster: incremental if the newest backup can serve as its base, and full otherwise.
//!
//! The backup's time and its cursors come from the cluster, before any row is read.
//! The manifest is committed last, so a failed
//! attempt leaves only garbage, which the next attempt collects.

mod absorb;
mod base;
mod compare;
mod cursors;
mod download;
#[cfg(test)]
mod model;
mod receive;
mod s3;

pub(crate) use cursors::SavedCursors;

use crate::{
    Cluster, ClusterError, Summary,
    cluster::{BACKUPS_PATH, ORIGIN_PATH, SETTINGS_PATH, TOKENS_PATH},
    directory::{
        DataFile, Directory, DirectoryError, FORMAT, FORMAT_CHANGES, FORMAT_CONSISTENT, FORMAT_SKIPPED,
        FORMAT_TABLES, Manifest, SettingsFile, date_of, name_after, name_at,
    },
};
use base::Base;
use download::Download;
use hyper::StatusCode;
use receive::Downloaded;
use rondel_admin::api::backup::{BackupHistory, CompletedBackup, Members, OwnOrigin, Tokens};
use rondel_server::backup::{Cursors, Gap, Setting, Settings};
use std::time::Duration;

/// Widens the period in which members must have been reachable, to allow for rounding. A node that returned just before
/// the backup may therefore count as away.
const ROUNDING_MARGIN: Duration = Duration::from_secs(1);

/// The options of [`create`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct CreateOptions {
    /// Makes a full backup even if an incremental one is possible.
    pub full: bool,
    /// Removes older backups afterwards, except those on which newer ones build. By default all are kept.
    pub keep: Option<Duration>,
    /// Of the backups that are older than this, keeps only one for each hour. By default all are kept.
    pub thin: Option<Duration>,
    /// [Pins](Directory::set_pinned) the new backup.
    pub pin: bool,
    /// Does not tell the cluster of the backup, because it will not be kept.
    pub is_temporary: bool,
}

/// The progress of [`create`].
#[derive(Debug)]
#[non_exhaustive]
pub enum CreateEvent {
    /// The newest backup cannot serve as a base, so the new one will be full.
    CorruptBase {
        /// The name of the newest backup.
        name: String,
        /// Its defect.
        error: DirectoryError,
    },
    /// An attempt to download the rows begins, or the download of S3 versions, which count as rows, from zero.
    DownloadStarted,
    /// The download has this many rows. Sent for every row.
    Downloaded(u64),
    /// The current attempt has ended, successfully or not.
    DownloadEnded,
    /// The attempt failed, and the download restarts from the first row after a pause.
    Retrying(ClusterError),
    /// A request failed, and the download continues after a pause. Only consistent keys are read again.
    Resuming(ClusterError),
    /// The backup is complete, but the cluster could not be told, and still reports the age of the previous one.
    Unreported(ClusterError),
    /// The directory has no keys, so the backup holds the plain text of this many encrypted S3 versions.
    PlainText(u64),
    /// The newest backup, which has this name, is dated in the future. The new one will be full.
    FutureBase(String),
    /// The disk was full. This many expired backups were removed, and the backup starts over.
    MadeRoom(u64),
    /// The backup will be full, for this reason.
    Full(String),
    /// The cluster can't list the changes of some keys, so all of them are read and compared with the previous backup.
    Comparing {
        /// The kinds of keys.
        what: &'static str,
        /// The reason.
        why: String,
    },
}

/// The result of [`create`].
#[derive(Debug)]
#[non_exhaustive]
pub struct CreateReport {
    /// The name of the new backup.
    pub name: String,
    /// Its size and base.
    pub summary: Summary,
    /// The number of old backups that were removed, or the error that stopped their removal.
    pub removed: Result<u64, DirectoryError>,
}

/// No backup was created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CreateError {
    /// The directory cannot be read or written.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// A request failed. A download has been retried already.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A downloaded row cannot be written, typically because the disk is full.
    #[error("cannot save the cluster's data")]
    WriteRow(#[source] DirectoryError),
    /// No longer returned: a backup that is dated in the future does not prevent later ones.
    #[error("the backup {0} is dated in the future")]
    ClockBehind(String),
}

/// Adds a backup of `cluster` to `directory`, which must come from [`Directory::open_or_create`]. The backup has every write
/// that was acknowledged before it began, except writes that only unreachable nodes hold. If a bucket with a single
/// replica is affected, the summary has a [gap](Summary::gaps). Damaged keys are [skipped](Summary::skipped).
///
/// # Errors
/// [`CreateError`]. After an error or a cancellation, the earlier backups are unchanged, except that a full disk removes
/// the expired ones.
pub async fn create(
    directory: &Directory,
    cluster: &Cluster<'_>,
    options: &CreateOptions,
    mut on_event: impl FnMut(CreateEvent) + Send,
) -> Result<CreateReport, CreateError> {
    directory.check_keys()?;
    if directory.is_plan()? {
        return Err(DirectoryError::NotEmpty(directory.path().to_owned()).into());
    }

    let mut passed_ms = 0;
    let mut removed_early = 0;
    let (name, summary) = loop {
        let error =
            match Box::pin(add_backup(directory, cluster, options, &mut passed_ms, &mut on_event)).await {
                Err(CreateError::Directory(error) | CreateError::WriteRow(error)) if error.is_disk_full() => {
                    error
                }
                added => break added?,
            };

        let [keep_ms, thin_ms] = options.expiry_times(passed_ms);
        match directory.make_room(keep_ms, thin_ms)? {
            0 => return Err(CreateError::WriteRow(error)),
            removed => {
                removed_early += removed;
                on_event(CreateEvent::MadeRoom(removed));
            }
        }
    };
    if options.pin {
        directory.set_pinned(&name, true)?;
    }

    let [keep_ms, thin_ms] = options.expiry_times(passed_ms);
    let removed = directory.remove_before(keep_ms, thin_ms).map(|removed| removed + removed_early);
    Ok(CreateReport { name, summary: Summary { is_pinned: options.pin, ..summary }, removed })
}

impl CreateOptions {
    /// Returns the times before which backups expire and are thinned.
    fn expiry_times(&self, now_ms: u64) -> [u64; 2] {
        let age_ms = |age: Option<Duration>| age.and_then(|age| u64::try_from(age.as_millis()).ok());
        [self.keep, self.thin].map(|age| now_ms.saturating_sub(age_ms(age).unwrap_or(u64::MAX)))
    }
}

/// Makes one attempt, and returns the backup's name. Sets `passed_ms` to a time that has certainly passed.
async fn add_backup(
    directory: &Directory,
    cluster: &Cluster<'_>,
    options: &CreateOptions,
    passed_ms: &mut u64,
    mut on_event: impl FnMut(CreateEvent) + Send,
) -> Result<(String, Summary), CreateError> {
    let started = cluster.now();
    let (name, settings) = begin(directory, cluster).await?;
    let own = own_origin(cluster).await?;
    *passed_ms = own.as_ref().and_then(|own| own.passed_ms).unwrap_or(u64::MAX).min(settings.now_ms);
    let synced_ms = own.map(|own| own.origin.began_ms).filter(|synced_ms| *synced_ms < settings.now_ms);
    let token_bound = token_bound(cluster, &settings).await?;

    // The cursors come before any row. A write that the download misses is then listed by the next backup.
    let cursors = take_cursors(cluster).await?;
    let base = match &cursors {
        _ if options.full || directory.names()?.is_empty() => None,
        Ok(_) => base::find(directory, &settings, &mut on_event)?,
        Err(why) => {
            on_event(CreateEvent::Full((*why).into()));
            None
        }
    };
    let (base, mut rows) =
        download(directory, cluster, base.zip(cursors.as_ref().ok()), &mut on_event).await?;
    let chain = base.as_ref().map_or(&[][..], |base| &base.chain);

    let mut settings_file = settings_file(cluster, settings.clone(), rows.highest_token.is_some()).await?;
    let s3_base = s3::S3Base::load(directory, chain, rows.s3_keys.take())?;
    let s3 = s3::buckets(directory, cluster, &s3_base, &mut rows.skipped, &mut on_event).await?;
    // The sequencers of S3 events are made of fencing tokens.
    let s3_token_bound = match &s3 {
        Some(_) => Some(cluster.get::<Tokens>(TOKENS_PATH).await?.highest_token),
        None => None,
    };
    let earlier_token = chain.first().and_then(|base| base.highest_token);
    let highest_token =
        [rows.highest_token, token_bound, s3_token_bound, earlier_token].into_iter().max().flatten();
    let (s3, s3_format) = s3.unzip();

    let elapsed = cluster.now().saturating_duration_since(started);
    let members = cluster.members(elapsed + ROUNDING_MARGIN).await.ok();
    let saved = base.as_ref().map(|base| base.cursors.clone()).unwrap_or_default();
    settings_file.cursors = cursors.ok().map(|fresh| next_cursors(saved, fresh, members.as_ref(), &rows));
    settings_file.ended_ms = Some(settings.now_ms + u64::try_from(elapsed.as_millis()).unwrap_or(0));
    settings_file.has_stray_items = rows.has_stray_items();
    if let Some(earlier) = chain.first().filter(|_| rows.highest_token.is_none()) {
        settings_file.uses_transactions = directory.settings_file(earlier)?.uses_transactions;
    }

    let format = if base.is_some() { FORMAT_CHANGES } else { full_format(&rows, highest_token, s3_format) };
    let Downloaded { files, gaps, skipped, tables, .. } = rows;
    let mut gaps = gaps.unwrap_or_default();
    // Without a readable earlier backup, the rows of the reachable nodes are the only evidence.
    let _ = mark_known_rows(directory, &files, &mut gaps);
    let manifest = Manifest {
        format,
        cluster: settings.cluster.clone(),
        lineage: settings.lineage.clone(),
        began_ms: settings.now_ms,
        synced_ms,
        after: base.as_ref().map(|base| base.name.clone()),
        members: members.map(|members| members.members).unwrap_or_default(),
        away: None,
        // Written after the rows, because each download attempt collects the files that no manifest names.
        settings: directory.put_settings(&SettingsFile { tables, ..settings_file })?,
        files,
        gaps,
        highest_token,
        s3,
        skipped,
    };
    let manifest = absorb::absorb(directory, manifest, chain)?;
    directory.commit(&name, &manifest)?;

    let summary = Summary::of(&manifest);
    if !options.is_temporary
        && let Err(error) = report(cluster, &summary, settings.now_ms).await
    {
        on_event(CreateEvent::Unreported(error));
    }
    Ok((name, summary))
}

/// Returns new cursors, or why the cluster gives none.
async fn take_cursors(cluster: &Cluster<'_>) -> Result<Result<Cursors, &'static str>, ClusterError> {
    match cluster.get::<Option<Cursors>>("/v1/backup/cursors").await {
        Err(ClusterError::Refused { status: StatusCode::NOT_FOUND, .. }) => {
            Ok(Err("the node runs an earlier release"))
        }
        cursors => Ok(cursors?.ok_or("incremental backups wait for `rondel cluster finalize`")),
    }
}

/// Downloads the changes since a base if it can, and otherwise all rows. Returns the base in the first case.
async fn download(
    directory: &Directory,
    cluster: &Cluster<'_>,
    base: Option<(Base, &Cursors)>,
    on_event: &mut (impl FnMut(CreateEvent) + Send),
) -> Result<(Option<Base>, Downloaded), CreateError> {
    if let Some((base, fresh)) = base
        && let Some(rows) =
            Download::new(directory, cluster, on_event).changes(&base, base.cursors.since(fresh)).await?
    {
        return Ok((Some(base), rows));
    }
    Ok((None, Download::new(directory, cluster, on_event).all_rows().await?))
}

fn next_cursors(
    saved: SavedCursors,
    fresh: Cursors,
    members: Option<&Members>,
    rows: &Downloaded,
) -> SavedCursors {
    // Without an answer, any member may have been absent.
    let Some(Members { members, away }) = members else {
        let all = &fresh.members() | &rows.absent;
        return saved.next(fresh, &all, &all, rows.has_scanned);
    };
    let absent = if rows.has_scanned { away | &rows.absent } else { rows.absent.clone() };
    saved.next(fresh, members, &absent, rows.has_scanned)
}

/// Returns the earliest format that can hold a full backup, so that as many releases as possible read it.
fn full_format(rows: &Downloaded, highest_token: Option<u64>, s3_format: Option<u32>) -> u32 {
    let needs = [
        // A node of the first releases reports no gaps, and scans as it does for format 1.
        (rows.gaps.is_some(), if highest_token.is_some() { FORMAT_CONSISTENT } else { FORMAT }),
        (!rows.skipped.is_empty(), FORMAT_SKIPPED),
        (!rows.table_names.is_empty(), FORMAT_TABLES),
    ];
    needs
        .into_iter()
        .filter_map(|(applies, format)| applies.then_some(format))
        .chain(s3_format)
        .max()
        .unwrap_or(1)
}

/// Tells the cluster of a backup that lacks nothing, so that its nodes can report the backup's age.
async fn report(cluster: &Cluster<'_>, summary: &Summary, began_ms: u64) -> Result<(), ClusterError> {
    if !summary.skipped.is_empty() || summary.gaps.iter().any(|gap| gap.has_rows) {
        return Ok(());
    }

    let mut backup = CompletedBackup::default();
    backup.began_ms = began_ms;
    backup.incremental = summary.base.is_some();
    backup.rows = summary.rows;
    backup.bytes = summary.bytes;

    match cluster.post::<BackupHistory>(BACKUPS_PATH, &backup).await {
        // A node of an earlier release lacks the route.
        Ok(_) | Err(ClusterError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Asks for the origin of a backup that begins now. Early releases report none.
pub(crate) async fn own_origin(cluster: &Cluster<'_>) -> Result<Option<OwnOrigin>, ClusterError> {
    match cluster.get::<OwnOrigin>(ORIGIN_PATH).await {
        Err(ClusterError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
        origin => origin.map(Some),
    }
}

/// A bound on the fencing tokens of deleted keys; `None` if the cluster has no consistent bucket type.
async fn token_bound(cluster: &Cluster<'_>, settings: &Settings) -> Result<Option<u64>, ClusterError> {
    if !settings.sets.iter().any(Setting::is_consistent_type) {
        return Ok(None);
    }
    Ok(Some(cluster.get::<Tokens>(TOKENS_PATH).await?.highest_token))
}

/// Completes the settings after the download. A transaction among the rows may have written to a consistent bucket type
/// that was activated after `settings` were read, and a restore needs that type.
async fn settings_file(
    cluster: &Cluster<'_>,
    mut settings: Settings,
    has_consistent_keys: bool,
) -> Result<SettingsFile, ClusterError> {
    if !has_consistent_keys || !cluster.get::<Tokens>(TOKENS_PATH).await?.uses_transactions {
        return Ok(settings.into());
    }

    let later: Settings = cluster.get(SETTINGS_PATH).await?;
    for kind in later.sets.into_iter().filter(Setting::is_consistent_type) {
        match settings.sets.iter_mut().find(|set| set.service == kind.service && set.name == kind.name) {
            Some(set) => *set = kind,
            None => settings.sets.push(kind),
        }
    }
    Ok(SettingsFile { uses_transactions: true, ..settings.into() })
}

/// Sets [`Gap::has_rows`] where the `new` files have rows, perhaps from a range without a gap. So it does where the newest
/// backup without gaps has rows, which the unreachable nodes may hold alone.
fn mark_known_rows(directory: &Directory, new: &[DataFile], gaps: &mut [Gap]) -> Result<(), DirectoryError> {
    if gaps.is_empty() {
        return Ok(());
    }
    mark_rows_of(directory, new, gaps)?;

    let Some(name) = directory.newest_base()? else { return Ok(()) };
    directory.chain(&name)?.iter().try_for_each(|manifest| mark_rows_of(directory, &manifest.files, gaps))
}

fn mark_rows_of(directory: &Directory, files: &[DataFile], gaps: &mut [Gap]) -> Result<(), DirectoryError> {
    for file in files {
        if gaps.iter().all(|gap| gap.has_rows) {
            break;
        }
        for row in directory.rows(file)? {
            if let Some([bucket_type, bucket, _]) = row?.names() {
                gaps.iter_mut().for_each(|gap| {
                    gap.has_rows = gap.has_rows || gap.overlaps(Some(bucket_type), Some(bucket))
                });
            }
        }
    }
    Ok(())
}

/// Fetches the cluster's settings and time, and derives a name that sorts after all existing backups.
async fn begin(directory: &Directory, cluster: &Cluster<'_>) -> Result<(String, Settings), CreateError> {
    loop {
        let settings: Settings = cluster.get(SETTINGS_PATH).await?;
        let date = name_at(settings.now_ms);
        match directory.names()?.pop() {
            // Names have a resolution of one second.
            Some(newest) if date_of(&newest) == date => cluster.sleep(Duration::from_secs(1)).await,
            Some(newest) => return Ok((name_after(&newest, &date), settings)),
            None => return Ok((date, settings)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::tests::copy;
    use bytes::Bytes;
    use rondel_server::backup::{Holds, Row};

    #[test]
    fn a_gap_has_rows_if_an_earlier_backup_has_a_key_of_its_bucket() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open_or_create(dir.path()).unwrap();
        let row = Row {
            holds: Holds::Value,
            row: Bytes::from_static(b"\0\x07default\0\x05cachek"),
            item: Bytes::new(),
        };
        assert_eq!(row.told(), "default/cache/k");
        copy(&directory, 1, None, vec![row]);
        let gap = |bucket: &str| {
            let gap = serde_json::json!({ "bucket_type": "default", "bucket": bucket, "nodes": [], "has_rows": false });
            serde_json::from_value::<Gap>(gap).unwrap()
        };
        let mut gaps = [gap("cache"), gap("empty")];
        mark_known_rows(&directory, &[], &mut gaps).unwrap();
        assert_eq!(gaps.map(|gap| gap.has_rows), [true, false]);
    }
}
