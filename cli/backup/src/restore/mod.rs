//! Restores a backup into a running cluster: first its settings and tables, then each row in its newest version within the chain, and
//! then its S3 buckets.
//!
//! A restore is idempotent, so an interrupted one can be run again.
//!
//! It removes no key, and leaves alone one that has the backup's content already.

mod bucket_names;
mod consistent;
mod credentials;
mod delegations;
mod later;
mod later_versions;
mod namesakes;
mod owners;
mod receipts;
mod rows;
pub(crate) mod s3;
mod s3_access;
pub(crate) mod select;
mod settings;
mod tables;
pub(crate) mod upload;

use crate::{
    Cluster, ClusterError, Moment, choose,
    cluster::SETTINGS_PATH,
    directory::{ChainRows, Directory, DirectoryError, Manifest, SettingsFile},
};
use bytes::Bytes;
use rondel_admin::api::backup::{Members, Tally};
use rondel_server::backup::{Gap, Row, Setting, Settings, Skipped};
use std::{collections::BTreeMap, time::Duration};

/// More than the name of any bucket has. A row key has no room for much more.
const NAME_BYTES_MAX: usize = 1 << 14;

/// The options of [`restore`]. The default restores all of the newest backup, and keeps the values that the cluster has.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// Restores the newest backup whose date is not later than that of this name. [`name_at`](crate::name_at) turns a time into a
    /// name.
    pub at: Option<String>,
    /// Restores the newest backup that has no write after this time, in milliseconds since 1970. It overrides `at`.
    pub ended_by_ms: Option<u64>,
    /// Restores the selected `bucket` under this name in its bucket type, without its access settings, rules, locks,
    /// hooks, stream and TTL attribute.
    pub into: Option<Bytes>,
    /// Restores only the rows and settings of this bucket type. The type `s3` has all S3 buckets, and `dynamodb` all tables.
    pub bucket_type: Option<String>,
    /// Restores only the rows of this bucket, its own properties, and its type if the cluster lacks that. The type is
    /// `default` unless one is named. Without a type, `s3/NAME` selects an S3 bucket if the backup has it, `dynamodb/NAME`
    /// a table, and `TYPE/NAME` a bucket of that type.
    pub bucket: Option<Bytes>,
    /// Restores only the rows with this key, and no properties of buckets. The key of a table's item is in DynamoDB's JSON.
    pub key: Option<Bytes>,
    /// Overwrites the values of the cluster that differ.
    pub replace: bool,
    /// Leaves out users, groups and grants.
    pub skip_users: bool,
    /// Restores users, groups and access keys as the backup has them, even if they were removed afterwards.
    pub revive_users: bool,
    /// Restores the policies, ACLs, public access blocks and rules of S3 buckets, and post-commit hooks, as the backup has them,
    /// even if they were withdrawn afterwards. It overwrites the first three in existing buckets.
    pub revive_access: bool,
    /// Restores objects into an existing S3 bucket even if its policy allows anonymous clients more than in the backup.
    pub publish: bool,
    /// Changes nothing, and reports what a restore would do.
    pub dry_run: bool,
    /// Restores the notification and replication rules of S3 buckets. In the cluster that was backed up, removed rules
    /// return. Another cluster then sends to the same targets as the original.
    pub s3_targets: bool,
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
#[derive(Debug, Default)]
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
    /// The selected keys that the backup has skipped as damaged, each with the last backup before the damage, if any. An
    /// incremental backup may have restored an earlier value.
    pub skipped: BTreeMap<Skipped, Option<String>>,
    /// The users, groups and access keys that were left out because they were revoked after the backup.
    pub revoked: Vec<String>,
    /// The other access that was left out because it was withdrawn after the backup, each with the way to restore it.
    pub held_back: Vec<String>,
    /// Further messages for the operator.
    pub warnings: Vec<String>,
    /// The outcomes of the rows that the cluster accepted.
    pub tally: Tally,
    /// The number of rows that the cluster refused. The restore is incomplete unless it is 0.
    pub refused: usize,
    /// The S3 buckets and tables that the cluster refused, including empty ones. The restore is incomplete if there are any.
    pub refused_buckets: Vec<String>,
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
    /// No backup has the [given name](Moment::Named). Retention may have removed it.
    #[error("there is no backup {name}")]
    NoSuchBackup {
        /// The name.
        name: String,
        /// The last backup before it.
        earlier: Option<String>,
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
    /// The named listener runs a release without S3, or without a feature that the buckets use. The cluster is unchanged.
    #[error("{0} runs an earlier release, which can't restore S3 buckets like these")]
    S3Unsupported(String),
    /// The named listener runs a release without tables.
    #[error("{0} runs an earlier release, which can't restore DynamoDB tables")]
    TablesUnsupported(String),
    /// The named backup has a gap at the selected key, or has skipped it as damaged.
    #[error("the backup {0} could not read this key")]
    UnreadableKey(String),
    /// The directory holds the plan of a rewind.
    #[error("the directory holds the plan of a rewind, and no backup")]
    IsPlan,
    /// [`RestoreOptions::into`] is given without a bucket, or names no other bucket of its type.
    #[error("a copy needs one selected bucket, and another name in the same bucket type")]
    InvalidCopy,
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
    let at = options.ended_by_ms.map(Moment::Time).or_else(|| options.at.clone().map(Moment::Backup));
    let crate::ChosenBackup { name, warning } = choose(directory, at.as_ref())?;
    let chain = directory.chain(&name)?;
    let SettingsFile { settings: Settings { sets, .. }, uses_transactions, tables, plan, .. } =
        directory.settings_file(&chain[0])?;
    if plan.is_some() {
        return Err(RestoreError::IsPlan);
    }
    let options = options.resolve_type(directory, &chain, &sets)?;
    let options = &options.resolve_table(tables.iter().map(|table| &*table.name));
    let has_table = options.key.is_none() && tables.iter().any(|table| options.includes_table(table));
    // A corrupt file must not leave the cluster half restored.
    let s3_needs = s3::check(directory, options, &chain)?;
    let has_s3 = s3_needs.is_some();
    let is_s3_only = has_s3 && options.selected_type().is_some();
    if !is_s3_only {
        chain.iter().try_for_each(|manifest| directory.check_files(manifest))?;
    }
    let overlaps =
        |gap: &&Gap| !is_s3_only && gap.overlaps(options.selected_type(), options.bucket.as_deref());
    let gaps: Vec<Gap> = chain[0].gaps.iter().filter(overlaps).cloned().collect();
    let skipped = selected_skipped(directory, options, &chain[0])?;
    if let Some(selection) = options.selection().filter(|_| !has_s3 && !has_table && skipped.is_empty())
        && !has_selection(directory, options, &chain, &sets)?
    {
        let selection = gaps.iter().fold(selection, |text, gap| format!("{text}; it lacks {gap}"));
        let selection = selection + &options.namesakes(directory, &chain, &tables);
        return Err(RestoreError::NothingSelected { name, selection });
    }
    let options = &options.resolve_copy(has_s3)?;
    let mut report =
        RestoreReport { name, gaps, skipped, warnings: Vec::from_iter(warning), ..RestoreReport::default() };
    // A node that can't restore S3 buckets is found before anything changes.
    if let Some(needs) = s3_needs {
        s3::enable(cluster, needs, true).await?;
    }

    let current: Settings = cluster.get(SETTINGS_PATH).await?;
    let Members { members, .. } = cluster.members(Duration::ZERO).await?;
    let is_in_place = chain[0].lineage == current.lineage || !chain[0].members.is_disjoint(&members);
    let later = later::backups_after(directory, &report.name, &chain[0])?;
    let restore =
        Restore { directory, cluster, options, chain: &chain, sets: &sets, current, later, is_in_place };
    let mut has_raised_tokens = false;
    if is_s3_only {
        on_event(RestoreEvent::UploadStarted);
    } else {
        restore.check_tables(&tables).await?;
        has_raised_tokens = restore.raise_tokens(&mut report).await?;
        let added = restore.restore_settings(&tables, &mut report).await?;
        let tables = restore.restore_tables(&tables, &added, &mut report, &mut on_event).await?;
        on_event(RestoreEvent::UploadStarted);
        restore.restore_rows(&added, &tables, &mut report, &mut on_event).await?;
        if uses_transactions {
            restore.warn_of_partial_transactions(&mut report)?;
        }
    }
    if let Some(needs) = s3_needs {
        s3::enable(cluster, needs, options.dry_run).await?;
        if !has_raised_tokens {
            restore.raise_sequencers(&mut report).await?;
        }
        s3::restore(&restore, &mut report, &mut on_event).await?;
    }
    if !options.dry_run && !report.settings.is_empty() {
        restore.warn_of_paused_work(&mut report).await;
    }
    Ok(report)
}

/// The source and the target of a restore of settings and rows.
struct Restore<'a> {
    directory: &'a Directory,
    cluster: &'a Cluster<'a>,
    options: &'a RestoreOptions,
    /// The backup and its bases, newest first.
    chain: &'a [Manifest],
    /// The backup's settings.
    sets: &'a [Setting],
    /// The cluster's settings before the restore.
    current: Settings,
    later: Vec<later::LaterBackup>,
    /// Whether the backup was made of this cluster. If so, a key that the cluster lacks was deleted, and a replica may still
    /// hold the tombstone that would supersede the backup's dots.
    is_in_place: bool,
}

/// Whether the backup has a row of the selection, or the properties of exactly the selected type or bucket.
pub(crate) fn has_selection(
    directory: &Directory,
    options: &RestoreOptions,
    chain: &[Manifest],
    sets: &[Setting],
) -> Result<bool, DirectoryError> {
    let is_exact = |set: &Setting| options.includes_setting(set) && set.bucket() == options.bucket;
    if options.key.is_none() && sets.iter().any(is_exact) {
        return Ok(true);
    }
    Ok(ChainRows::new(directory, chain, |row| options.includes_row(row)).next().transpose()?.is_some())
}

/// Returns [`RestoreReport::skipped`].
fn selected_skipped(
    directory: &Directory,
    options: &RestoreOptions,
    backup: &Manifest,
) -> Result<BTreeMap<Skipped, Option<String>>, DirectoryError> {
    let mut left: Vec<&Skipped> = backup.skipped.iter().filter(|key| options.includes_skipped(key)).collect();
    let mut skipped: BTreeMap<_, _> = left.iter().map(|&key| (key.clone(), None)).collect();

    let is_earlier = |other: &Manifest| other.began_ms < backup.began_ms && other.is_of_same_cluster(backup);
    let mut earlier = directory.readable_manifests()?.filter(|(_, manifest)| is_earlier(manifest));
    while !left.is_empty()
        && let Some((name, manifest)) = earlier.next()
    {
        let read = left.extract_if(.., |key| manifest.has_read(key));
        skipped.extend(read.map(|key| (key.clone(), Some(name.clone()))));
    }
    Ok(skipped)
}

impl RestoreOptions {
    pub(crate) fn selected_type(&self) -> Option<&[u8]> {
        let implied = self.bucket.as_ref().map(|_| "default");
        self.bucket_type.as_deref().or(implied).map(str::as_bytes)
    }

    /// Removes from the name of a copy the prefix of an S3 bucket or table, which the selection implies.
    fn resolve_copy(&self, is_of_s3: bool) -> Result<Self, RestoreError> {
        let Some(into) = &self.into else { return Ok(self.clone()) };
        let bucket = self.bucket.as_ref().ok_or(RestoreError::InvalidCopy)?;
        let prefix: &[u8] = match self.bucket_type.as_deref() {
            _ if is_of_s3 => b"s3/",
            Some(tables::DYNAMODB_TYPE) => b"dynamodb/",
            _ => b"",
        };

        let [into, bucket] = [into, bucket].map(|name| name.strip_prefix(prefix).unwrap_or(name));
        if into.is_empty() || into == bucket || into.len() > NAME_BYTES_MAX {
            return Err(RestoreError::InvalidCopy);
        }
        Ok(Self { into: Some(Bytes::copy_from_slice(into)), ..self.clone() })
    }

    /// Describes what is selected; `None` if everything is.
    pub(crate) fn selection(&self) -> Option<String> {
        let has_prefix = |name: &Bytes| name.starts_with(b"s3/") || name.starts_with(b"dynamodb/");
        let names_type = self.bucket_type.is_none() && self.bucket.as_ref().is_some_and(has_prefix);
        let parts = [
            ("key", self.key.as_deref()),
            ("bucket", self.bucket.as_deref()),
            ("bucket type", self.selected_type().filter(|_| !names_type)),
        ];
        let named = parts.into_iter().filter_map(|(what, name)| {
            Some(format!("{what} `{}`", String::from_utf8_lossy(name?).escape_debug()))
        });
        named.reduce(|inner, outer| format!("{inner} in the {outer}"))
    }

    fn includes_users(&self) -> bool {
        !self.skip_users && self.selected_type().is_none() && self.key.is_none()
    }

    pub(crate) fn includes_skipped(&self, skipped: &Skipped) -> bool {
        let [bucket_type, bucket, key] = skipped.names();
        let is_in_s3_bucket = bucket_type == s3::S3_TYPE && self.includes_s3_bucket(&skipped.bucket);
        is_in_s3_bucket && self.key.as_ref().is_none_or(|selected| *selected == key)
            || self.includes_names(Some([&bucket_type, &bucket, &key]))
    }

    pub(crate) fn includes_row(&self, row: &Row) -> bool {
        self.includes_names(row.names())
    }

    /// Whether a bucket type, bucket and key are selected. `None` stands for a malformed row key.
    fn includes_names(&self, names: Option<[&[u8]; 3]>) -> bool {
        let selected = [self.selected_type(), self.bucket.as_deref(), self.key.as_deref()];
        let Some(names) = names else { return selected == [None; 3] };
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
