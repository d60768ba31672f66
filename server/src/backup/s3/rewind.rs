//! Rewinds an S3 key by an ordinary put or delete, so a versioned bucket gains a version and object lock holds.

use super::{S3BackupError, S3Backups, VersionRecord};
use crate::backup::RewindOptions;
use rondel_buckets::RewindVerdict;
use rondel_s3::{Body, Bucket, Conditions, Error, Lock, RequestOptions, Version, WriteOptions};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The upper half of the request id of a rewound version. It tells that version from an equal one of a client.
const REWINDER: u64 = 0x7265_7764 << 32;

/// The change of an S3 key from its current object in one backup to that in another. `None` stands for no object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "the backup command builds it")]
pub struct S3Rewind {
    /// The key.
    pub key: String,
    /// The object that the key must still have.
    pub from: Option<VersionRecord>,
    /// The object whose data and attributes it gets.
    pub to: Option<VersionRecord>,
}

/// An S3 key compared with a step.
struct ObjectStep {
    verdict: RewindVerdict,
    bucket: Arc<Bucket>,
    current: Option<Version>,
    target: Option<VersionRecord>,
    /// Whether the step changes nothing, as when it would only shorten a retention.
    is_void: bool,
}

impl S3Backups {
    /// Returns whether the key was rewound, now or earlier. If not, a client has written it since, and it is unchanged.
    /// `data` is that of the target. Without [`RewindOptions::may_publish`], a private or absent object does not become public.
    ///
    /// # Errors
    /// [`S3BackupError`]. Trying again is harmless.
    pub async fn rewind(
        &self,
        bucket: &str,
        step: &S3Rewind,
        data: &mut dyn Body,
        options: RewindOptions,
    ) -> Result<bool, S3BackupError> {
        let ObjectStep { verdict, bucket, current, target, is_void } =
            self.read_step(bucket, step, options).await?;
        if verdict != RewindVerdict::Due {
            return Ok(verdict == RewindVerdict::Reached && (!options.is_first || is_void));
        }
        if options.is_in_doubt && step.from.is_none() {
            return Ok(false);
        }

        let conditions = conditions_for(current.as_ref());
        let written = match target {
            None => self.store.delete(&bucket, &step.key, None, conditions).await.map(drop),
            Some(target) => {
                let mut request = RequestOptions::default();
                request.encrypts = target.is_encrypted();
                request.lock = self.lock_of(&target);
                let store = self.store.with(request);

                // An undo's id must differ from that of its rewind, even in the same millisecond.
                let serial =
                    (options.at_ms << 1 | u64::from(options.undoes_ms.is_some())) & u64::from(u32::MAX);
                let write = WriteOptions { conditions, request: Some(REWINDER | serial) };
                store.put_record(&bucket, &step.key, target.to_stored(), data, write).await.map(drop)
            }
        };
        match written {
            Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(false),
            written => Ok(written.map(|()| true)?),
        }
    }

    /// Returns what [`S3Backups::rewind`] would find, and changes nothing.
    pub(crate) async fn check_rewind(
        &self,
        bucket: &str,
        step: &S3Rewind,
        options: RewindOptions,
    ) -> Result<RewindVerdict, S3BackupError> {
        Ok(self.read_step(bucket, step, options).await?.verdict)
    }

    async fn read_step(
        &self,
        bucket: &str,
        S3Rewind { key, from, to }: &S3Rewind,
        options: RewindOptions,
    ) -> Result<ObjectStep, S3BackupError> {
        let bucket = self.store.bucket(bucket).await?;
        let current = match self.store.version(&bucket, key, None).await {
            Err(Error::NoSuchKey) => None,
            found => Some(found?).filter(|version| version.object.is_some()),
        };
        let held = match &current {
            Some(version) => {
                let record = self.store.record(&bucket, key, version).await?;
                Some(VersionRecord::new(key, record, version.state()))
            }
            None => None,
        };

        let mut target = to.clone();
        if let Some(target) = target.as_mut().filter(|_| !options.may_publish) {
            target.narrow_acl_to(held.as_ref());
        }

        let now_ms = self.cluster.env().unix_ms();
        let holds = |record: &Option<VersionRecord>| match (&held, record) {
            (Some(held), Some(record)) => held.has_content_of(record, now_ms),
            (held, record) => held.is_none() && record.is_none(),
        };
        let has_version = held.as_ref().map(|held| held.serial) == from.as_ref().map(|from| from.serial);
        let is_rewound =
            current.as_ref().and_then(Version::request).is_some_and(|id| id >> 32 == REWINDER >> 32);

        let verdict = if holds(&target) {
            RewindVerdict::Reached
        } else if holds(from) && (has_version || is_rewound) {
            target.iter().try_for_each(|target| self.check_target(&bucket, target, held.as_ref()))?;
            RewindVerdict::Due
        } else {
            RewindVerdict::Changed
        };
        Ok(ObjectStep { verdict, is_void: holds(from), bucket, current, target })
    }

    fn check_target(
        &self,
        bucket: &Bucket,
        target: &VersionRecord,
        held: Option<&VersionRecord>,
    ) -> Result<(), S3BackupError> {
        let tests_tags =
            bucket.documents.values().any(|text| text.to_ascii_lowercase().contains("existingobjecttag"));
        if tests_tags && target.tags != held.map_or(&[][..], |held| &held.tags) {
            return Err(S3BackupError::Refused(
                "the bucket's policy tests tags, and its tags have changed".into(),
            ));
        }
        if self.lock_of(target) != Lock::default() && !bucket.settings().has_object_lock {
            return Err(S3BackupError::Refused("the bucket has object lock only in the backup".into()));
        }
        Ok(())
    }

    /// Returns a version's lock without a retention that has ended.
    fn lock_of(&self, record: &VersionRecord) -> Lock {
        let mut lock = record.state().lock;
        lock.retention.take_if(|retention| retention.until_ms <= self.cluster.env().unix_ms());
        lock
    }
}

/// Returns the conditions under which the key still has this object, or none.
fn conditions_for(current: Option<&Version>) -> Conditions {
    match current.and_then(|version| Some((version, version.object.as_ref()?))) {
        Some((version, object)) => Conditions {
            if_match: Some(object.etag.clone()),
            modified_s: Some(version.modified_ms / 1000),
            ..Conditions::default()
        },
        None => Conditions { if_none_match: Some("*".into()), ..Conditions::default() },
    }
}
