//! Restores S3 buckets and versions. Buckets are matched by name, and their owners by id or, if the record allows it, by name.
//!
//! A restore never removes a version, except the null version that it replaces. It never weakens a lock. Unless
//! it is asked to [revive access](S3Backups::revive_access), it overwrites no setting of a bucket that exists.

use super::{BucketRecord, S3BackupError, S3Backups, VersionRecord};
use crate::links::{has_type, part_name};
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, future::join_all, stream};
use rondel_access::S3_TYPE;
use rondel_core::node::ChangeError;
use rondel_s3::{Body, Bucket, Error, Lock, Owner, RequestOptions, Settings, Versioning};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The document that marks a bucket between its creation and the change that gives it the backup's settings. A repeated
/// restore that finds it finishes the bucket.
pub(super) const UNFINISHED: &str = "restoring";
/// The number of keys that are restored at once.
pub(super) const KEYS_AT_ONCE: usize = 32;

/// What a restore did with a bucket or table, or would do in a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::exhaustive_enums, reason = "a restore must account for every outcome")]
pub enum BucketOutcome {
    /// The bucket was created.
    Created,
    /// The bucket exists with the backup's settings.
    Equal,
    /// The bucket exists with other settings, and keeps them.
    Differs,
    /// No version may be restored into the bucket, for this reason.
    Refused(String),
}

/// What a restore did with a version, or would do in a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::exhaustive_enums, reason = "a restore must account for every outcome")]
pub enum VersionOutcome {
    /// The version is absent or damaged, and its data is needed.
    Missing,
    /// The version was written, or its tags, ACL and lock were.
    Restored,
    /// The key has the version intact, keeps another null version, or keeps the object that this delete marker would hide.
    Stays,
    /// The version can't be restored, for this reason.
    Refused(String),
}

impl S3Backups {
    /// Returns a handle that restores the backup with this id: see [`RequestOptions::backup_id`].
    #[must_use]
    pub fn restoring(&self, backup_id: u64) -> Self {
        let mut options = RequestOptions::default();
        options.backup_id = Some(backup_id);
        Self { store: self.store.with(options), ..self.clone() }
    }

    /// Enables S3 in the cluster, unless it is enabled or this is a dry run.
    ///
    /// # Errors
    /// As [`rondel_s3::Store::enable`]. `Refused` also if the cluster has a bucket type named `s3`.
    pub async fn enable(&self, dry_run: bool) -> Result<(), ChangeError> {
        if !self.store.is_enabled() && has_type(&self.cluster, &part_name(S3_TYPE, None)) {
            return Err(ChangeError::Refused(
                "the cluster has a bucket type `s3`, so it can't have S3 buckets; select the other types with --type"
                    .to_owned(),
            ));
        }
        if dry_run { Ok(()) } else { self.store.enable().await }
    }

    /// Whether this node has a master key, which the restore of encrypted buckets and versions needs.
    #[must_use]
    pub fn has_master_key(&self) -> bool {
        !self.store.key_status().held.is_empty()
    }

    /// Raises the cluster's format, which must precede the restore of an [extended](super) record.
    ///
    /// # Errors
    /// [`S3BackupError`], as when a member runs an earlier release.
    pub async fn exclude_earlier_releases(&self) -> Result<(), S3BackupError> {
        Ok(self.store.exclude_earlier_releases().await?)
    }

    /// Creates a bucket with its settings, unless one of that name exists. A bucket of another owner is refused without
    /// `replace`, because that user could read the restored objects.
    ///
    /// # Errors
    /// [`S3BackupError`].
    pub async fn restore_bucket(
        &self,
        record: &BucketRecord,
        replace: bool,
        dry_run: bool,
    ) -> Result<BucketOutcome, S3BackupError> {
        if dry_run && !self.store.is_enabled() {
            return Ok(BucketOutcome::Created);
        }
        let record = &self.with_local_owner(record);
        let owner = record.owner();
        let bucket = match self.find_bucket(&record.name).await? {
            Some(bucket) if bucket.documents.contains_key(UNFINISHED) && bucket.owner == owner => {
                Some(bucket)
            }
            Some(bucket) => return Ok(compare(&bucket, record, replace)),
            None => None,
        };
        if dry_run {
            return Ok(BucketOutcome::Created);
        }
        let bucket = match bucket {
            Some(bucket) => bucket,
            None => {
                let documents = [(UNFINISHED.to_owned(), String::new())].into();
                match self.store.create_bucket(&record.name, owner, documents).await {
                    Err(error @ Error::BucketExists(_)) => {
                        return Err(S3BackupError::Unavailable(error.to_string()));
                    }
                    created => created?,
                }
            }
        };
        let finish = |bucket: &mut Bucket| {
            (bucket.created_ms, bucket.versioning) = (record.created_ms, record.versioning());
            (bucket.lifecycle, bucket.documents) = (record.lifecycle(), record.documents.clone());
            bucket.documents.remove(UNFINISHED);
        };
        self.store.update_bucket(&bucket, finish).await?;
        Ok(BucketOutcome::Created)
    }

    /// Adds the backup's notification and replication rules to a bucket that lacks only these.
    ///
    /// # Errors
    /// [`S3BackupError`].
    pub async fn restore_targets(
        &self,
        record: &BucketRecord,
        dry_run: bool,
    ) -> Result<BucketOutcome, S3BackupError> {
        let record = &self.with_local_owner(record);
        let mut without_targets = record.clone();
        without_targets.remove_targets();
        let add_targets = |bucket: &mut Bucket| {
            if compare(bucket, &without_targets, false) == BucketOutcome::Equal {
                bucket.documents.clone_from(&record.documents);
            }
        };

        let bucket = self.store.bucket(&record.name).await?;
        if compare(&bucket, &without_targets, false) != BucketOutcome::Equal {
            return Ok(BucketOutcome::Differs);
        }
        if !dry_run {
            self.store.update_bucket(&bucket, add_targets).await?;
        }
        Ok(BucketOutcome::Equal)
    }

    /// Returns for each version whether its data is needed. Unless this is a dry run, the versions that the bucket has get
    /// the backup's later locks, and with `replace` its tags and ACLs.
    ///
    /// # Errors
    /// [`S3BackupError`].
    pub async fn match_versions(
        &self,
        bucket: &str,
        records: &[VersionRecord],
        replace: bool,
        dry_run: bool,
    ) -> Result<Vec<VersionOutcome>, S3BackupError> {
        let (bucket, mut outcomes) = (self.store.bucket(bucket).await?, Vec::new());
        for batch in records.chunks(KEYS_AT_ONCE) {
            let keys = batch.chunk_by(|one, other| one.key == other.key);
            let matches = join_all(keys.map(|records| self.match_key(&bucket, records, replace, dry_run)));
            for matched in matches.await {
                outcomes.extend(matched?);
            }
        }
        Ok(outcomes)
    }

    /// Restores versions whose data is in memory. The adjacent versions of a key are written in order.
    ///
    /// # Errors
    /// [`S3BackupError`]; some versions may have been restored.
    pub async fn restore_versions(
        &self,
        bucket: &str,
        versions: &[(VersionRecord, Bytes)],
        replace: bool,
    ) -> Result<Vec<VersionOutcome>, S3BackupError> {
        let (bucket, mut outcomes) = (self.store.bucket(bucket).await?, Vec::new());
        let keys = versions.chunk_by(|(one, _), (other, _)| one.key == other.key);
        let writes: Vec<_> =
            keys.map(|versions| self.write_key(&bucket, versions, replace).boxed()).collect();
        let mut writes = stream::iter(writes).buffered(KEYS_AT_ONCE);
        while let Some(written) = writes.next().await {
            outcomes.extend(written?);
        }
        Ok(outcomes)
    }

    /// Restores a version of any size, in bounded memory.
    ///
    /// # Errors
    /// [`S3BackupError`].
    pub async fn restore_version(
        &self,
        bucket: &str,
        record: &VersionRecord,
        data: &mut dyn Body,
        replace: bool,
    ) -> Result<VersionOutcome, S3BackupError> {
        let bucket = self.store.bucket(bucket).await?;
        refusal_as_outcome(self.write(&bucket, record, data, replace).await)
    }

    /// Returns a record whose owner is this cluster's user of that name, unless the record requires the owner's id.
    pub(super) fn with_local_owner(&self, record: &BucketRecord) -> BucketRecord {
        let mut record = record.clone();
        // Users keep their ids in a restore, so an absent owner gets the bucket if it is restored later.
        if let Some(id) = crate::backup::user_id(&self.cluster, &record.owner).filter(|_| !record.is_orphaned)
        {
            record.set_owner(Owner { name: record.owner.clone(), id });
        }
        record
    }

    /// Matches the versions of a key in turn, because concurrent changes of one page would conflict.
    async fn match_key(
        &self,
        bucket: &Bucket,
        records: &[VersionRecord],
        replace: bool,
        dry_run: bool,
    ) -> Result<Vec<VersionOutcome>, S3BackupError> {
        let mut outcomes = Vec::new();
        let mut newest_missing_object = None;
        for record in records {
            let mut outcome = refusal_as_outcome(self.match_version(bucket, record, replace, dry_run).await)?;
            let serial = Some(record.serial);

            // A real restore decides on a marker when it writes it, after the objects that precede it.
            if outcome == VersionOutcome::Missing && dry_run && !replace && serial > newest_missing_object {
                if !record.is_delete_marker() {
                    newest_missing_object = serial;
                } else if self.store.would_hide(bucket, &record.key, &record.to_stored()).await? {
                    outcome = VersionOutcome::Stays;
                }
            }
            outcomes.push(outcome);
        }
        Ok(outcomes)
    }

    async fn match_version(
        &self,
        bucket: &Bucket,
        record: &VersionRecord,
        replace: bool,
        dry_run: bool,
    ) -> Result<VersionOutcome, Error> {
        check_bucket(bucket, record)?;
        if self.store.would_restore(bucket, &record.key, &record.to_stored(), replace).await? {
            return Ok(VersionOutcome::Missing);
        }
        let state = record.state();
        let revives_acl = self.revives_acls && record.is_public;
        if !replace && !revives_acl && state.lock == Lock::default() {
            return Ok(VersionOutcome::Stays);
        }

        let held = self.store.version_by_serial(bucket, &record.key, record.serial.0).await?;
        let Some(held) = held else {
            let keeps_other_null = record.is_null && !replace;
            return Ok(if keeps_other_null { VersionOutcome::Stays } else { VersionOutcome::Missing });
        };
        let attributes = held.object.as_ref().map(|object| &object.attributes);
        let is_annotated = attributes.is_some_and(|held| {
            replace && held.tags != record.tags
                || (replace || revives_acl) && held.is_public != record.is_public
        });
        let lacks_lock = self.store.would_restore_lock(bucket, &record.key, &held, state, replace).await?;

        if lacks_lock && !dry_run {
            self.store.restore_lock(bucket, &record.key, &held, state, replace).await?;
        }
        if is_annotated && !dry_run {
            let tags = replace.then(|| record.tags.clone());
            self.store.annotate(bucket, &record.key, Some(held.id()), tags, Some(record.is_public)).await?;
        }
        Ok(if lacks_lock || is_annotated { VersionOutcome::Restored } else { VersionOutcome::Stays })
    }

    async fn write_key(
        &self,
        bucket: &Bucket,
        versions: &[(VersionRecord, Bytes)],
        replace: bool,
    ) -> Result<Vec<VersionOutcome>, S3BackupError> {
        let mut outcomes = Vec::new();
        for (record, data) in versions {
            let mut data = stream::iter([Ok(data.clone())]);
            outcomes.push(refusal_as_outcome(self.write(bucket, record, &mut data, replace).await)?);
        }
        Ok(outcomes)
    }

    async fn write(
        &self,
        bucket: &Bucket,
        record: &VersionRecord,
        data: &mut dyn Body,
        replace: bool,
    ) -> Result<VersionOutcome, Error> {
        check_bucket(bucket, record)?;
        let is_written = self
            .store
            .restore_with(bucket, &record.key, record.to_stored(), record.state(), data, replace)
            .await?;
        Ok(if is_written { VersionOutcome::Restored } else { VersionOutcome::Stays })
    }
}

fn compare(bucket: &Bucket, record: &BucketRecord, replace: bool) -> BucketOutcome {
    let has_owner = bucket.owner.id == record.owner_id;
    if !has_owner && !replace {
        return BucketOutcome::Refused(format!(
            "the bucket belongs to `{}` here, and to {}`{}` in the backup; --replace with --bucket s3/{} restores into it all the same",
            bucket.owner.name.escape_debug(),
            if bucket.owner.name == record.owner { "another user named " } else { "" },
            record.owner.escape_debug(),
            bucket.name,
        ));
    }
    let has_settings = bucket.versioning == record.versioning()
        && bucket.lifecycle == record.lifecycle()
        && without_epoch(&bucket.documents) == without_epoch(&record.documents);
    if has_owner && has_settings { BucketOutcome::Equal } else { BucketOutcome::Differs }
}

/// Returns a bucket's documents without the count of its former destinations, which is no setting of a user.
fn without_epoch(documents: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut settings = Settings::of(documents);
    settings.destination_epoch = 0;

    let mut documents = documents.clone();
    settings.store(&mut documents);
    documents
}

/// Refuses a version that the bucket can't hold, because it lacks versioning or object lock.
fn check_bucket(bucket: &Bucket, record: &VersionRecord) -> Result<(), Error> {
    if bucket.versioning == Versioning::Off && (!record.is_null || record.is_delete_marker()) {
        return Err(Error::Invalid(
            "the bucket is versioned only in the backup: enable its versioning".into(),
        ));
    }
    if record.state().lock != Lock::default() && !bucket.settings().has_object_lock {
        return Err(Error::Invalid(
            "the bucket has object lock only in the backup: enable its object lock".into(),
        ));
    }
    Ok(())
}

fn refusal_as_outcome(result: Result<VersionOutcome, Error>) -> Result<VersionOutcome, S3BackupError> {
    match result.map_err(S3BackupError::from) {
        Err(S3BackupError::Refused(reason)) => Ok(VersionOutcome::Refused(reason)),
        other => other,
    }
}
