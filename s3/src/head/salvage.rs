//! Adds the versions of a head that an accepted loss has dropped to the key's current head.

use super::{Head, HeadKey, VERSIONS_MAX};
use crate::{Error, Store, Version, chunk::ChunkKey};
use rondel_core::register::{LostWrite, RegisterError, SalvageOutcome};

impl Store {
    /// Restores the lost versions whose chunks all exist, so that a readable object is never replaced by a damaged one.
    pub(super) async fn salvage_head(&self, lost: LostWrite<Head>) -> Result<SalvageOutcome, RegisterError> {
        let Some(key) = HeadKey::decode(&lost.key) else { return Ok(SalvageOutcome::Unreadable) };
        let current = lost.current.as_ref().map(|current| current.value.clone()).unwrap_or_default();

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
    /// Whether this head has the `lost` version, has released its data, or has a null version that must stay.
    fn supersedes(&self, lost: &Version) -> bool {
        let outranks = |held: &Version| {
            held.is_null && lost.is_null && (held.serial > lost.serial || lost.object.is_none())
        };
        self.versions.iter().any(|held| held.serial == lost.serial || outranks(held))
            || self.garbage.iter().any(|entry| entry.is_released && Some(entry.upload) == lost.upload())
    }
}
