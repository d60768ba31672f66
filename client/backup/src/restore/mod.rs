//! Restores a backup into a running cluster: first its settings, then each row in its newest version within the chain, and
//! then its S3 buckets.
//!
//! A restore is idempotent, so an interrupted one can be run again.

mod consistent;
mod merge;
mod s3;
mod select;
mod settings;
mod upload;

use crate::{
    Cluster, ClusterError,
    cluster::{ORIGIN_PATH, SETTINGS_PATH},
    directory::{Directory, DirectoryError, Manifest},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::StatusCode;
use merge::ChainMerge;
use rondel_admin::api::backup::{Members, Origin, Tally, Trial};
use rondel_server::backup::{Gap, Row, Setting, Settings};
use std::{pin::pin, time::Duration};
use upload::Batches;

/// The number of uploads in flight.
const CONCURRENCY: usize = 4;

/// The options of [`restore`]. The default restores all of the newest backup, and keeps the values that the cluster has.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// Restores the newest backup whose name is not greater than this one. [`name_at`](crate::name_at) turns a time into a
    /// name.
    pub at: Option<String>,
    /// Restores only the rows and settings of this bucket type. The type `s3` has all S3 buckets.
    pub bucket_type: Option<String>,
    /// Restores only the rows of this bucket, its own properties, and its type if the cluster lacks that. The type is
    /// `default` unless one is named. Without a type, `s3/NAME` selects an S3 bucket if the backup has it.
    pub bucket: Option<Bytes>,
    /// Restores only the rows with this key, and no properties of buckets.
    pub key: Option<Bytes>,
    /// Overwrites values that the cluster has.
    pub replace: bool,
    /// Leaves out users, groups and grants.
    pub skip_users: bool,
    /// Changes nothing, and reports what a restore would do.
    pub dry_run: bool,
}

/// The progress of [`restore`].
#[derive(Debug)]
#[non_exhaustive]
pub enum RestoreEvent {
    /// The settings are restored, and the upload of rows begins.
    UploadStarted,
    /// The cluster has processed this many rows so far. Sent after each batch.
    Uploaded(u64),
    /// The cluster refused a row, and the restore continues. The text has the row's name and the reason.
    Refused(String),
}

/// The result of [`restore`].
#[derive(Debug)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The name of the restored backup.
    pub name: String,
    /// The bucket types, properties and users that the cluster lacked.
    pub settings: Vec<String>,
    /// The selected settings that the cluster has in another form, and keeps.
    pub differing_settings: Vec<String>,
    /// The selected buckets that the backup has only in part.
    pub gaps: Vec<Gap>,
    /// The outcomes of the rows that the cluster accepted.
    pub tally: Tally,
    /// The number of rows that the cluster refused. The restore is incomplete unless it is 0.
    pub refused: usize,
}

/// A restore failed. The settings and rows that were restored before the error stay in the cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// A file of the backup is unreadable or corrupt.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// A request failed. An upload has been retried already.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The directory has no backup.
    #[error("the directory has no backup yet")]
    NoBackup,
    /// All backups are newer than [`RestoreOptions::at`].
    #[error("the oldest backup is {oldest}")]
    NoBackupThatOld {
        /// The name of the oldest backup.
        oldest: String,
    },
    /// The directory has backups of several clusters, and [`RestoreOptions::at`] does not choose one.
    #[error("{newest} is a backup of a different cluster than {previous} and earlier ones")]
    AmbiguousCluster {
        /// The name of the newest backup.
        newest: String,
        /// The name of the last backup of the previous cluster.
        previous: String,
    },
    /// The backup has nothing of the selected bucket type, bucket or key. The cluster is unchanged.
    #[error("the backup {name} has no {selection}")]
    NothingSelected {
        /// The name of the backup.
        name: String,
        /// The selection, as text.
        selection: String,
    },
    /// The named bucket type is strongly consistent in only one of the backup and the cluster. The cluster is unchanged.
    #[error(
        "the bucket type `{bucket_type}` is strongly consistent only in the {}, so its keys can't be restored here; \
         select the other types with --type",
        if *in_backup { "backup" } else { "cluster" }
    )]
    ConsistencyDiffers {
        /// The bucket type.
        bucket_type: String,
        /// Whether the backup's type is the consistent one.
        in_backup: bool,
    },
    /// The named listener runs a release without strongly consistent bucket types. The cluster is unchanged.
    #[error("{0} runs an earlier release, which can't restore strongly consistent bucket types")]
    ConsistencyUnsupported(String),
    /// This many references to unchanged values have no target in the chain. All other rows were uploaded.
    #[error("{0} values are missing from the backups that should contain them")]
    MissingValues(usize),
    /// The named listener runs a release without S3. The cluster is unchanged.
    #[error("{0} runs an earlier release, which can't restore S3 buckets")]
    S3Unsupported(String),
}

/// Restores a backup of `directory` into `cluster`.
///
/// # Errors
/// [`RestoreError`]. A row that the cluster refuses is not an error: see [`RestoreReport::refused`].
pub async fn restore(
    directory: &Directory,
    cluster: &Cluster<'_>,
    options: &RestoreOptions,
    mut on_event: impl FnMut(RestoreEvent),
) -> Result<RestoreReport, RestoreError> {
    let name = select::backup(directory, options.at.as_deref())?;
    let chain = directory.chain(&name)?;
    let sets = directory.settings(&chain[0])?.sets;
    // A corrupt file must not leave the cluster half restored.
    let has_s3 = s3::check(directory, options, &chain)?;
    let is_s3_only = has_s3 && options.selected_type().is_some();
    if !is_s3_only {
        chain.iter().try_for_each(|manifest| directory.check_files(manifest))?;
    }
    let overlaps =
        |gap: &&Gap| !is_s3_only && gap.overlaps(options.selected_type(), options.bucket.as_deref());
    let gaps: Vec<Gap> = chain[0].gaps.iter().filter(overlaps).cloned().collect();
    if let Some(selection) = options.selection().filter(|_| !has_s3)
        && !has_selection(directory, options, &chain, &sets)?
    {
        let selection = gaps.iter().fold(selection, |text, gap| format!("{text}; it lacks {gap}"));
        return Err(RestoreError::NothingSelected { name, selection });
    }
    let (settings, differing_settings) = (Vec::new(), Vec::new());
    let mut report =
        RestoreReport { name, settings, differing_settings, gaps, tally: Tally::default(), refused: 0 };
    // A node that can't restore S3 buckets is found before anything changes.
    if has_s3 {
        s3::enable(cluster, true).await?;
    }
    if !is_s3_only {
        let current: Settings = cluster.get(SETTINGS_PATH).await?;
        consistent::prepare(cluster, options, chain[0].highest_token, &sets, &current.sets).await?;
        let outcome = settings::restore(cluster, options, &sets, &current).await?;
        (report.settings, report.differing_settings) = (outcome.added, outcome.differing);
    }
    on_event(RestoreEvent::UploadStarted);
    if !is_s3_only {
        (report.tally, report.refused) =
            restore_rows(directory, cluster, options, &chain, &mut on_event).await?;
    }
    if has_s3 {
        s3::enable(cluster, options.dry_run).await?;
        s3::restore(directory, cluster, options, &chain, &mut report, &mut on_event).await?;
    }
    Ok(report)
}

/// Whether the backup has a row of the selection, or the properties of exactly the selected type or bucket.
fn has_selection(
    directory: &Directory,
    options: &RestoreOptions,
    chain: &[Manifest],
    sets: &[Setting],
) -> Result<bool, DirectoryError> {
    let is_exact = |set: &Setting| options.includes_setting(set) && set.bucket() == options.bucket;
    if options.key.is_none() && sets.iter().any(is_exact) {
        return Ok(true);
    }
    for file in chain.iter().flat_map(|manifest| &manifest.files) {
        for row in directory.rows(file)? {
            if options.includes_row(&row?) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Uploads the rows of a chain, and returns the tally of the accepted rows and the number of refused ones.
async fn restore_rows(
    directory: &Directory,
    cluster: &Cluster<'_>,
    options: &RestoreOptions,
    chain: &[Manifest],
    on_event: &mut impl FnMut(RestoreEvent),
) -> Result<(Tally, usize), RestoreError> {
    let keep_history = !is_own_backup(cluster, &chain[0]).await?;
    if keep_history && !options.dry_run {
        record_origin(cluster, &chain[0]).await?;
    }
    let mode = Trial { replace: options.replace, dry_run: options.dry_run, keep_history };
    let (mut tally, mut refused) = (Tally::default(), 0);
    let mut merge = ChainMerge::default();
    for (index, manifest) in chain.iter().enumerate() {
        merge.begin_backup(index, chain.len());
        for file in &manifest.files {
            let rows = directory.rows(file)?.filter_map(|row| match row {
                Ok(row) if !options.includes_row(&row) => None,
                Ok(row) => merge.filter(row).map(Ok),
                Err(error) => Some(Err(error)),
            });
            let uploads = stream::iter(Batches::new(rows))
                .map(|batch| async { Ok::<_, RestoreError>(upload::send(cluster, mode, batch?).await?) })
                .buffer_unordered(CONCURRENCY);
            let mut uploads = pin!(uploads);
            while let Some(taken) = uploads.try_next().await? {
                tally += taken.tally;
                refused += taken.refused.len();
                taken.refused.into_iter().for_each(|reason| on_event(RestoreEvent::Refused(reason)));
                on_event(RestoreEvent::Uploaded(tally.restored + tally.stayed + tally.deleted));
            }
        }
    }
    match merge.unresolved_references() {
        0 => Ok((tally, refused)),
        missing => Err(RestoreError::MissingValues(missing)),
    }
}

/// Tells the cluster whose backup it gets, so that it can refuse an unsafe link later.
async fn record_origin(cluster: &Cluster<'_>, manifest: &Manifest) -> Result<(), ClusterError> {
    let began_ms = manifest.synced_ms.unwrap_or(manifest.began_ms);
    let origin = Origin { lineage: manifest.lineage.clone(), began_ms };
    match cluster.post::<serde_json::Value>(ORIGIN_PATH, &origin).await {
        Err(ClusterError::Refused { address, status: StatusCode::NOT_FOUND, .. }) => {
            Err(ClusterError::EarlierRelease(address))
        }
        recorded => recorded.map(drop),
    }
}

/// Whether the backup was made of this cluster. If so, a key that the cluster lacks was deleted, and a replica may still
/// hold the tombstone that would supersede the backup's dots.
async fn is_own_backup(cluster: &Cluster<'_>, manifest: &Manifest) -> Result<bool, ClusterError> {
    let Settings { lineage, .. } = cluster.get(SETTINGS_PATH).await?;
    let Members { members, .. } = cluster.members(Duration::ZERO).await?;
    Ok(manifest.lineage == lineage || !manifest.members.is_disjoint(&members))
}

impl RestoreOptions {
    fn selected_type(&self) -> Option<&[u8]> {
        let implied = self.bucket.as_ref().map(|_| "default");
        self.bucket_type.as_deref().or(implied).map(str::as_bytes)
    }

    /// Describes what is selected; `None` if everything is.
    fn selection(&self) -> Option<String> {
        let names_s3 =
            self.bucket_type.is_none() && self.bucket.as_ref().is_some_and(|name| name.starts_with(b"s3/"));
        let parts = [
            ("key", self.key.as_deref()),
            ("bucket", self.bucket.as_deref()),
            ("bucket type", self.selected_type().filter(|_| !names_s3)),
        ];
        let named = parts.into_iter().filter_map(|(what, name)| {
            Some(format!("{what} `{}`", String::from_utf8_lossy(name?).escape_debug()))
        });
        named.reduce(|inner, outer| format!("{inner} in the {outer}"))
    }

    fn includes_row(&self, row: &Row) -> bool {
        let selected = [self.selected_type(), self.bucket.as_deref(), self.key.as_deref()];
        let Some(names) = row.names() else { return selected == [None; 3] };
        selected
            .into_iter()
            .zip(names)
            .all(|(selected, name)| selected.is_none_or(|selected| selected == name))
    }

    fn includes_setting(&self, setting: &Setting) -> bool {
        let Some(selected) = self.selected_type() else {
            return self.key.is_none() && !(self.skip_users && setting.is_of_users());
        };
        let includes_bucket = |bucket: Bytes| {
            self.key.is_none() && self.bucket.as_ref().is_none_or(|selected| *selected == bucket)
        };
        setting.bucket_type().is_some_and(|bucket_type| bucket_type == selected)
            && setting.bucket().is_none_or(includes_bucket)
    }
}
