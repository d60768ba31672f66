//! Rewinds an S3 key by an ordinary put or delete, so a versioned bucket gains a version and object lock holds.

use super::{S3BackupError, S3Backups, VersionRecord};
use crate::backup::RewindOptions;
use rondel_s3::{Body, Conditions, Error, RequestOptions, Version, VersionState, WriteOptions};
use serde::{Deserialize, Serialize};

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

impl S3Backups {
    /// Returns whether the key was rewound, now or earlier. If not, a client has written it since, and it is unchanged.
    /// `data` is that of the target. The object is public afterwards only if it was so both in the target and before.
    ///
    /// # Errors
    /// [`S3BackupError`]. Trying again is harmless.
    pub async fn rewind(
        &self,
        bucket: &str,
        S3Rewind { key, from, to }: &S3Rewind,
        data: &mut dyn Body,
        options: RewindOptions,
    ) -> Result<bool, S3BackupError> {
        let bucket = self.store.bucket(bucket).await?;
        let current = match self.store.version(&bucket, key, None).await {
            Err(Error::NoSuchKey) => None,
            found => Some(found?).filter(|version| version.object.is_some()),
        };
        let held = match &current {
            Some(version) => Some(VersionRecord::new(
                key,
                self.store.record(&bucket, key, version).await?,
                VersionState::default(),
            )),
            None => None,
        };

        let written_since_ms = options.undoes_ms.unwrap_or(options.at_ms);
        let holds = |record: &Option<VersionRecord>| match (&held, record) {
            (Some(held), Some(record)) => held.is_copy_of(record, written_since_ms),
            (held, record) => held.is_none() && record.is_none(),
        };
        let has_version = held.as_ref().map(|held| held.serial) == from.as_ref().map(|from| from.serial);
        if holds(to) {
            return Ok(!options.is_first);
        }
        if !holds(from)
            || options.undoes_ms.is_none() && !has_version
            || options.is_in_doubt && from.is_none()
        {
            return Ok(false);
        }

        let conditions = conditions_for(current.as_ref());
        let written = match to {
            None => self.store.delete(&bucket, key, None, conditions).await.map(drop),
            Some(to) => {
                let tests_tags = bucket
                    .documents
                    .values()
                    .any(|text| text.to_ascii_lowercase().contains("existingobjecttag"));
                if tests_tags && to.tags != held.as_ref().map_or(&[][..], |held| &held.tags) {
                    return Err(S3BackupError::Refused(
                        "the bucket's policy tests tags, and its tags have changed".into(),
                    ));
                }

                let mut attributes = to.to_stored().attributes;
                attributes.is_public &= held.as_ref().is_some_and(|held| held.is_public);
                attributes.checksum.take_if(|checksum| checksum.is_composite);
                let mut request = RequestOptions::default();
                request.encrypts = to.is_encrypted();

                let store = self.store.with(request);
                match store
                    .stage(&bucket, key, to.size, data, WriteOptions { conditions, request: None })
                    .await
                {
                    Ok(staged) => store.commit(staged, attributes).await.map(drop),
                    Err(error) => Err(error),
                }
            }
        };
        match written {
            Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(false),
            written => Ok(written.map(|()| true)?),
        }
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
