//! The destination's side of replication. Deliveries may repeat, and arrive in any order.

use crate::{
    Body, Bucket, Error, RequestOptions, Store, VersionId, VersionRecord, VersionState, Versioning,
    head::HeadKey, restore::RestoreMode,
};
use rondel_core::proto::boxed;

impl Store {
    /// Adds a version of another bucket, with its id, time, ETag and lock. Without a retention it gets this bucket's default.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the bucket lacks versioning, or lacks object lock for a locked version. Those of
    /// [`Store::restore`].
    #[boxed]
    pub async fn put_replica(
        &self,
        bucket: &Bucket,
        key: &str,
        mut record: VersionRecord,
        state: VersionState,
        body: &mut dyn Body,
    ) -> Result<(), Error> {
        require_versioning(bucket)?;
        let head = HeadKey::new(bucket.id, key)?;

        // The destination keeps a null version of its own, and the source's gets its serial as an id.
        record.is_null =
            record.is_null && self.read_head(&head).await?.version(Some(VersionId::Null)).is_none();
        record.attributes.is_public = false;
        let mut initial = VersionState { is_replica: true, ..state };
        if record.etag.is_some() {
            initial.lock = self.initial_lock(&bucket.settings(), state.lock).await?;
        }

        let mode = RestoreMode { replaces: false, is_repair: false };
        let is_stored = self.write_record(bucket, &head, record.clone(), initial, body, mode).await?
            || self.update_replica(bucket, key, &record, state).await?;
        if is_stored { Ok(()) } else { Err(Error::Replaced) }
    }

    /// Gives a replica the tags and lock of its source, unless its own are of a later revision. Returns `false` if the key
    /// lacks the version. A retention in compliance mode is never shortened.
    ///
    /// # Errors
    /// As [`Store::put_replica`].
    #[boxed]
    pub async fn update_replica(
        &self,
        bucket: &Bucket,
        key: &str,
        record: &VersionRecord,
        state: VersionState,
    ) -> Result<bool, Error> {
        require_versioning(bucket)?;

        // A source without a retention must not remove the destination's default.
        let bypasses_governance =
            state.lock.retention.is_some() || bucket.settings().default_retention.is_none();
        let store = self.with(RequestOptions { bypasses_governance, ..RequestOptions::default() });
        store.update_state(bucket, key, record, state, true).await
    }
}

fn require_versioning(bucket: &Bucket) -> Result<(), Error> {
    match bucket.versioning {
        Versioning::Enabled => Ok(()),
        _ => Err(Error::Invalid("the destination of replication must have versioning enabled".into())),
    }
}
