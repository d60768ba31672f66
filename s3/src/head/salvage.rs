//! Adds the versions of a head that an accepted loss has dropped to the key's current head.
//!
//! A version is added only if all its chunks exist, and after the sweep was paused. Later locks return too, but the
//! outbox does not, so a replicated bucket needs a resync. A version from before a rotation needs the earlier master
//! key.

use super::{Command, Context, Failure, Head, HeadKey, ReplicationStep, Scope, StateUpdate, VERSIONS_MAX};
use crate::{CurrentRecord, Error, Store, Version, chunk::ChunkKey};
use rondel_core::register::{LostWrite, RegisterError, SalvageOutcome};

impl Store {
    /// Restores the lost versions whose chunks all exist, so that a readable object is never replaced by a damaged one.
    pub(super) async fn salvage_head(&self, lost: LostWrite<Head>) -> Result<SalvageOutcome, RegisterError> {
        if lost.value.deleted_bucket.is_some() {
            return Ok(SalvageOutcome::Superseded);
        }
        let Some(key) = HeadKey::decode(&lost.key) else { return Ok(SalvageOutcome::Unreadable) };
        let current = lost.current.as_ref().map(|current| current.value.clone()).unwrap_or_default();
        if !current.fits_first_schema() || !lost.value.fits_first_schema() {
            return self.salvage_by_commands(&key, &lost.value).await.map_err(|_| RegisterError::Unavailable);
        }

        // Earlier releases may be members, and know only compare-and-set.
        let mut head = current.clone();
        let mut is_complete = true;
        for version in &lost.value.versions {
            if current.supersedes(version) {
                continue;
            }
            let has_data =
                self.has_all_chunks(&key, version).await.map_err(|_| RegisterError::Unavailable)?;
            if has_data && head.versions.len() < VERSIONS_MAX {
                head.uploads.retain(|upload| Some(upload.id) != version.upload());
                head.insert_version(version.clone(), self.env().unix_ms());
            } else {
                tracing::warn!(key = key.key(), version = %version.id(), has_data, "cannot salvage an S3 version");
                is_complete = false;
            }
        }

        let outcome =
            if head == current { SalvageOutcome::Superseded } else { lost.replace_with(&head).await? };
        Ok(if is_complete { outcome } else { SalvageOutcome::Unreadable })
    }

    /// Adds the lost versions one by one. Each command is conditional on the head that it finds.
    async fn salvage_by_commands(&self, key: &HeadKey, lost: &Head) -> Result<SalvageOutcome, Error> {
        // A head that has gone back may list pages that have been collected since.
        self.forget_lost_pages(key).await?;

        let record = lost.record.map(|stored| stored.record);
        let mut outcomes = self.salvage_versions(key, lost.versions.clone(), record).await?;
        for page in &lost.pages {
            match self.live_versions(key, page).await {
                Err(Error::Replaced | Error::MissingData(_)) => outcomes.push(SalvageOutcome::Unreadable),
                versions => outcomes.extend(self.salvage_versions(key, versions?, record).await?),
            }
        }

        let mut by_precedence = [SalvageOutcome::Unreadable, SalvageOutcome::Restored].into_iter();
        Ok(by_precedence.find(|outcome| outcomes.contains(outcome)).unwrap_or(SalvageOutcome::Superseded))
    }

    async fn salvage_versions(
        &self,
        key: &HeadKey,
        versions: Vec<Version>,
        record: Option<CurrentRecord>,
    ) -> Result<Vec<SalvageOutcome>, Error> {
        let current = self.read_head(key).await?;
        let mut outcomes = Vec::new();
        for version in versions {
            match self.find_by_serial(key, &current, version.serial).await? {
                Some(held) if held.extension.revision >= version.extension.revision => continue,
                None if current.supersedes(&version) => continue,
                None if !self.has_all_chunks(key, &version).await? => {
                    tracing::warn!(key = key.key(), version = %version.id(), "cannot salvage an S3 version");
                    outcomes.push(SalvageOutcome::Unreadable);
                    continue;
                }
                _ => {}
            }

            let context = Context { step: ReplicationStep::Receive(record), ..Context::default() };
            match self.execute(key, Command::Salvage(version), context).await {
                Ok(_) => outcomes.push(SalvageOutcome::Restored),
                Err(error) if error.is_locked() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(outcomes)
    }

    async fn has_all_chunks(&self, key: &HeadKey, version: &Version) -> Result<bool, Error> {
        let Some((object, upload)) = version.object.as_ref().zip(version.upload()) else { return Ok(true) };
        let pieces = match self.pieces(key, &object.content).await {
            Err(Error::Replaced | Error::MissingData(_)) => return Ok(false),
            pieces => pieces?,
        };

        for piece in pieces {
            for index in 0..piece.chunks() {
                // All owners are asked, since a tombstone on any of them wins.
                let at = ChunkKey { bucket: key.bucket(), upload, piece: piece.id, index };
                if self.read_chunk_from_all(at).await?.is_none() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

impl Head {
    pub(super) fn salvage_version(&mut self, lost: Version, scope: &Scope<'_>) -> Result<(), Failure> {
        if self.version_by_serial(lost.serial).is_some() {
            let update = StateUpdate {
                serial: lost.serial,
                tags: lost.object.map(|object| object.attributes.tags).unwrap_or_default(),
                lock: lost.extension.lock,
                revision: lost.extension.revision,
                tags_revision: lost.extension.tags_revision,
                is_replicated: false,
            };
            return self.update_state(update, scope.context);
        }

        if !self.supersedes(&lost) {
            self.add(lost, scope.now_ms)?;
        }
        Ok(())
    }

    /// Whether this head has the `lost` version, has released its data, or has a null version that must stay.
    fn supersedes(&self, lost: &Version) -> bool {
        let outranks = |held: &Version| {
            held.is_null && lost.is_null && (held.serial > lost.serial || lost.object.is_none())
        };
        self.versions.iter().any(|held| held.serial == lost.serial || outranks(held))
            || self.garbage.iter().any(|entry| entry.is_released && Some(entry.upload) == lost.upload())
    }
}
