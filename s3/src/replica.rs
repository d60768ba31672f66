//! The destination's side of replication. Deliveries may repeat, and arrive in any order.
//!
//! Tags and locks therefore each travel with a revision. A replica records which parts of its lock came from the
//! source, and replication lifts only those, or an update of the tags would lift the destination's own legal hold. A
//! replica makes no replication entry, which prevents loops.

mod effects;
mod verification;

pub use effects::{MirroredDelete, ReplicaEffects};
pub(crate) use verification::VerifiedPrefixes;

use crate::{
    Body, Bucket, CurrentRecord, Error, Settings, Store, VersionId, VersionRecord, VersionState, Versioning,
    head::{Command, Context, Head, HeadKey, ReplicationStep, StateUpdate},
    object::RemoteLock,
    restore::RestoreMode,
};
use rondel_core::proto::boxed;

impl Store {
    /// Adds a version of another bucket, with its id, time, ETag and lock. Without a retention it gets this bucket's default.
    ///
    /// If the key has the version with damaged data, this repairs it. The key adopts the [record](VersionState::current) if that
    /// is later than its own. Without a record, a delete marker that is a replica in the other bucket too is ignored if it would
    /// hide the current object: this bucket has probably sent it, and has removed it since.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the bucket lacks versioning, or lacks object lock for a locked version. Those of
    /// [`Store::restore`]. [`Error::exceeds_retention_limit`].
    #[boxed]
    pub async fn put_replica(
        &self,
        bucket: &Bucket,
        key: &str,
        mut record: VersionRecord,
        mut state: VersionState,
        body: &mut dyn Body,
    ) -> Result<(), Error> {
        require_versioning(bucket)?;
        let head = HeadKey::new(bucket.id, key)?;

        let before = self.read_head(&head).await?;
        state.current = self.admit_record(bucket, &before, state.current).await?;
        let is_returning = state.is_replica && state.current.is_none();
        if is_returning && before.version(None).is_some_and(|latest| record.hides(latest)) {
            return Ok(());
        }

        let held = self.find_by_serial(&head, &before, record.serial).await?;
        self.check_retention(state.lock.retention, held.as_ref())?;
        let is_repair = match &held {
            Some(held) => self.is_damaged(bucket, key, held, &record).await?,
            None => false,
        };

        // The destination keeps a null version of its own, and the source's gets its serial as an id.
        record.is_null = record.is_null && before.version(Some(VersionId::Null)).is_none();
        record.attributes.is_public = false;
        let mut initial = VersionState { is_replica: true, ..state };
        initial.is_encrypted |= held.is_some_and(|held| held.state().is_encrypted);
        if record.etag.is_some() {
            initial.lock = self.initial_lock(&bucket.settings(), state.lock).await?;
        }

        let remote_lock = RemoteLock {
            revision: state.revision,
            has_retention: state.lock.retention.is_some(),
            has_legal_hold: state.lock.has_legal_hold,
            second_retention: None,
        };
        let step = ReplicationStep::Receive(state.current);
        let mode = RestoreMode { replaces: false, is_repair, remote_lock, request: None, step };
        let is_written = self.write_record(bucket, &head, record.clone(), initial, body, mode).await?;
        let is_stored = is_written && !is_repair || self.update_state(bucket, key, &record, state).await?;
        if is_stored { Ok(()) } else { Err(Error::Replaced) }
    }

    /// Gives a replica the tags and lock of its source, unless it has later ones. It weakens neither a retention in
    /// compliance mode, nor a lock that this cluster has placed.
    ///
    /// Returns `false` if the key lacks the version, or has it with damaged data. The data is not read if `state` is new.
    ///
    /// # Errors
    /// As [`Store::put_replica`].
    #[boxed]
    pub async fn update_replica(
        &self,
        bucket: &Bucket,
        key: &str,
        record: &VersionRecord,
        mut state: VersionState,
    ) -> Result<bool, Error> {
        require_versioning(bucket)?;
        // The source learns of a refusal before it sends the data.
        state.lock.admitted(&bucket.settings())?;

        let head = HeadKey::new(bucket.id, key)?;
        let before = self.read_head(&head).await?;
        let held = self.find_by_serial(&head, &before, record.serial).await?;
        self.check_retention(state.lock.retention, held.as_ref())?;

        let Some(held) = held else { return Ok(false) };
        state.current = self.admit_record(bucket, &before, state.current).await?;
        if !self.update_state(bucket, key, record, state).await? {
            return Ok(false);
        }

        let is_new_state = state.revision > held.extension.remote_lock.revision;
        Ok(is_new_state || !self.is_damaged(bucket, key, &held, record).await?)
    }

    /// Gives a key the current record of another bucket, unless it has a later one.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the bucket lacks versioning, or a member runs an earlier release. [`Error::Unavailable`].
    #[boxed]
    pub async fn mirror_record(
        &self,
        bucket: &Bucket,
        key: &str,
        record: CurrentRecord,
    ) -> Result<(), Error> {
        require_versioning(bucket)?;
        let head = HeadKey::new(bucket.id, key)?;
        let record = self.admit_record(bucket, &self.read_head(&head).await?, Some(record)).await?;

        let context = self.context(&bucket.settings(), key).await?;
        let step = ReplicationStep::Receive(record);
        self.execute(&head, Command::nothing(), Context { step, ..context }).await.map(drop)
    }

    /// Prepares the cluster for a replica, and returns the record that the key may adopt.
    async fn admit_record(
        &self,
        bucket: &Bucket,
        head: &Head,
        offered: Option<CurrentRecord>,
    ) -> Result<Option<CurrentRecord>, Error> {
        let Some(offered) = offered else {
            // The first replica rules out a downgrade anyway.
            if !self.has_excluded_earlier_releases() {
                self.prefer_records().await;
            }
            return Ok(None);
        };
        self.require_records().await?;

        // This bucket has sent the marker. If that was before it mirrored deletes, it may have undone it without a record.
        let since_ms = bucket.settings().mirrors_deletes_since_ms.unwrap_or(u64::MAX);
        let may_be_undone = !offered.is_object
            && offered.is_replica
            && !offered.is_revised()
            && offered.modified_ms < since_ms
            && head.record.is_none()
            && head.version(None).is_some_and(|live| live.object.is_some() && live.serial < offered.serial);
        Ok((!may_be_undone).then_some(CurrentRecord { is_replica: !offered.is_replica, ..offered }))
    }

    /// Returns whether the key has the version.
    async fn update_state(
        &self,
        bucket: &Bucket,
        key: &str,
        record: &VersionRecord,
        state: VersionState,
    ) -> Result<bool, Error> {
        let settings = bucket.settings();
        let update = state_update(&settings, record, state)?;

        let context =
            Context { step: ReplicationStep::Receive(state.current), ..self.context(&settings, key).await? };
        match self.execute(&HeadKey::new(bucket.id, key)?, Command::Update(update), context).await {
            Err(Error::NoSuchVersion) => Ok(false),
            updated => updated.map(|_| true),
        }
    }
}

fn state_update(
    settings: &Settings,
    record: &VersionRecord,
    state: VersionState,
) -> Result<StateUpdate, Error> {
    Ok(StateUpdate {
        serial: record.serial,
        tags: record.attributes.tags.clone(),
        lock: state.lock.admitted(settings)?,
        revision: state.revision,
        tags_revision: state.tags_revision,
        is_replicated: true,
    })
}

fn require_versioning(bucket: &Bucket) -> Result<(), Error> {
    match bucket.versioning {
        Versioning::Enabled => Ok(()),
        _ => Err(Error::Invalid("the destination of replication must have versioning enabled".into())),
    }
}
