//! The destination's side of replication. Deliveries may repeat, and arrive in any order.

use crate::{
    Body, Bucket, Error, Store, VersionId, VersionRecord, VersionState, Versioning,
    head::{Command, HeadKey, StateUpdate},
    object::RemoteLock,
    restore::RestoreMode,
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

        let remote_lock = RemoteLock {
            revision: state.revision,
            has_retention: state.lock.retention.is_some(),
            has_legal_hold: state.lock.has_legal_hold,
            second_retention: None,
        };
        let mode = RestoreMode { replaces: false, is_repair: false, remote_lock };
        let is_stored = self.write_record(bucket, &head, record.clone(), initial, body, mode).await?
            || self.update_replica(bucket, key, &record, state).await?;
        if is_stored { Ok(()) } else { Err(Error::Replaced) }
    }

    /// Gives a replica the tags and lock of its source, unless it has later ones. Returns `false` if the key
    /// lacks the version. It weakens neither a retention in compliance mode, nor a lock that this cluster has placed.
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
        let settings = bucket.settings();
        let update = StateUpdate {
            serial: record.serial,
            tags: record.attributes.tags.clone(),
            lock: state.lock.admitted(&settings)?,
            revision: state.revision,
            tags_revision: state.tags_revision,
            is_replicated: true,
        };

        let context = self.context(&settings, key).await?;
        match self.execute(&HeadKey::new(bucket.id, key)?, Command::Update(update), context).await {
            Err(Error::NoSuchVersion) => Ok(false),
            updated => updated.map(|_| true),
        }
    }
}

fn require_versioning(bucket: &Bucket) -> Result<(), Error> {
    match bucket.versioning {
        Versioning::Enabled => Ok(()),
        _ => Err(Error::Invalid("the destination of replication must have versioning enabled".into())),
    }
}
