//! Versions as a backup records them, and their restore.
//!
//! A restore adds no delete marker above a live object, unless it may replace. Its own object records the backup's id
//! until the marker covers it. Otherwise a second attempt would take that object for live, and the deleted key would
//! return.

use crate::{
    Attributes, Body, Bucket, Error, Lock, Object, ObjectPart, PARTS_MAX, PUT_BYTES_MAX, Store, Version,
    VersionId, VersionState, WriteOptions,
    encryption::{DataKey, WrappedKey},
    head::{Change, Command, Head, HeadKey, ReplicationStep, SavedLock, Source, v1},
    multipart::multipart_etag,
    object::{Content, Extension, RemoteLock},
    write::{BodyReader, PutGuard},
};
use rondel_core::proto::boxed;

/// A restore does not verify a larger version, because reading it could outlast the client's request. It rewrites such a
/// version if it may replace, and otherwise leaves it.
const VERIFIED_BYTES_MAX: u64 = 4 << 30;
/// The end of the year 9000. Later times could overflow the serials and dates of the versions that follow.
pub(crate) const TIME_MAX_MS: u64 = 221_876_928_000_000;

#[derive(Clone)]
pub(crate) struct RestoreMode {
    /// Whether the version replaces another null version, or in a repair the held attributes.
    pub(crate) replaces: bool,
    /// Whether the key has the version with damaged data.
    pub(crate) is_repair: bool,
    pub(crate) remote_lock: RemoteLock,
    /// See [`Version::request`].
    pub(crate) request: Option<u64>,
    pub(crate) step: ReplicationStep,
}

/// Everything about a version except its key, its data and its [state](VersionState).
/// It does not depend on the cluster that stored it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionRecord {
    /// See [`Version::serial`].
    pub serial: u128,
    /// Whether it is the null version.
    pub is_null: bool,
    /// The time of the write, in Unix milliseconds.
    pub modified_ms: u64,
    /// The ETag, or `None` for a delete marker.
    pub etag: Option<String>,
    /// The size in bytes.
    pub size: u64,
    /// The metadata.
    pub attributes: Attributes,
    /// The parts, if a multipart upload has created the object.
    pub parts: Vec<ObjectPart>,
}

/// The fields of a [`VersionRecord`] that describe its object.
struct SavedObject {
    size: u64,
    etag: String,
    attributes: Attributes,
    parts: Vec<ObjectPart>,
}

impl VersionRecord {
    /// Whether this is a delete marker that would hide the object `latest`.
    pub(crate) fn hides(&self, latest: &Version) -> bool {
        self.etag.is_none() && latest.object.is_some() && latest.serial < self.serial
    }
}

impl Store {
    /// Describes a version for a backup.
    ///
    /// # Errors
    /// As [`Store::read`].
    pub async fn record(
        &self,
        bucket: &Bucket,
        key: &str,
        version: &Version,
    ) -> Result<VersionRecord, Error> {
        let object = version.object.as_ref();
        Ok(VersionRecord {
            serial: version.serial,
            is_null: version.is_null,
            modified_ms: version.modified_ms,
            etag: object.map(|object| object.etag.clone()),
            size: object.map_or(0, |object| object.size),
            attributes: object.map(|object| object.attributes.clone()).unwrap_or_default(),
            parts: self.object_parts(bucket, key, version).await?,
        })
    }

    /// Returns whether [`Store::restore`] would write this version. If the key has the version, this reads its data.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn would_restore(
        &self,
        bucket: &Bucket,
        key: &str,
        record: &VersionRecord,
        replaces: bool,
    ) -> Result<bool, Error> {
        let head_key = HeadKey::new(bucket.id, key)?;
        let head = self.read_head(&head_key).await?;
        match self.find_by_serial(&head_key, &head, record.serial).await {
            Ok(Some(held)) => return Ok(self.needs_repair(bucket, key, &held, replaces).await),
            Ok(None) | Err(Error::MissingData(_)) => {}
            Err(error) => return Err(error),
        }

        let Some(null) = head.version(Some(VersionId::Null)).filter(|_| record.is_null) else {
            return Ok(true);
        };
        Ok(replaces && !self.context(&bucket.settings(), key).await?.protects(null))
    }

    /// Returns whether a restore without `replaces` would now skip this delete marker, because it hides a live object.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn would_hide(
        &self,
        bucket: &Bucket,
        key: &str,
        record: &VersionRecord,
    ) -> Result<bool, Error> {
        let head = self.read_head(&HeadKey::new(bucket.id, key)?).await?;
        Ok(self.live_object(&head).is_some_and(|live| record.hides(live)))
    }

    /// Writes a version of a backup into new chunks, with its id, time and ETag. Returns `false` if the key has the version
    /// with intact data. Unless `replaces` is set, it also skips a null version if the key has another, and a delete marker that
    /// [would hide](Store::would_hide) an object. A retry is harmless.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the body does not match the ETag, or those of [`Store::stage`].
    pub async fn restore(
        &self,
        bucket: &Bucket,
        key: &str,
        record: VersionRecord,
        body: &mut dyn Body,
        replaces: bool,
    ) -> Result<bool, Error> {
        self.restore_with(bucket, key, record, VersionState::default(), body, replaces).await
    }

    /// As [`Store::restore`], with the version's lock. The data is encrypted if it was, or if the bucket requires that.
    /// A restore replaces no locked version, and gives up the key's [lost versions](Store::forget_lost_versions) if this is one.
    ///
    /// # Errors
    /// As [`Store::restore`].
    #[boxed]
    pub async fn restore_with(
        &self,
        bucket: &Bucket,
        key: &str,
        record: VersionRecord,
        mut state: VersionState,
        body: &mut dyn Body,
        replaces: bool,
    ) -> Result<bool, Error> {
        let head = HeadKey::new(bucket.id, key)?;
        let before = self.read_head(&head).await?;
        let live = self.live_object(&before);
        if !replaces && live.is_some_and(|live| record.hides(live)) {
            return Ok(false);
        }

        // A restore writes a key's newest object before the markers above it. The backup's id tells that object from a live
        // one, also after an interruption. An object that covers a live one must stay visible in its place.
        let may_hide = live.is_none() || replaces;
        let mut mode = RestoreMode {
            replaces,
            is_repair: false,
            remote_lock: RemoteLock::default(),
            request: self.options().backup_id.filter(|_| may_hide),
            step: ReplicationStep::Restore { saved: state.current, replaces, may_hide },
        };
        if state.current.is_some() {
            self.require_records().await?;
        }

        match self.find_by_serial(&head, &before, record.serial).await {
            Ok(Some(held)) => {
                self.restore_lock(bucket, key, &held, state, replaces).await?;
                mode.is_repair = self.needs_repair(bucket, key, &held, replaces).await;
                state.is_encrypted |= held.state().is_encrypted;
            }
            Ok(None) => {}
            Err(Error::MissingData(_)) => _ = self.forget_lost_pages(&head).await?,
            Err(error) => return Err(error),
        }

        self.write_record(bucket, &head, record, state, body, mode).await
    }

    /// Returns whether [`Store::restore_lock`] would change this version.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn would_restore_lock(
        &self,
        bucket: &Bucket,
        key: &str,
        held: &Version,
        state: VersionState,
        replaces: bool,
    ) -> Result<bool, Error> {
        let context = self.context(&bucket.settings(), key).await?;
        Ok(saved_lock(held, state, replaces).strengthens(held, &context))
    }

    /// Adds the lock in a backup's `state` to that of a version, and never weakens it. Without `replaces`, a version whose
    /// tags or lock have changed since the backup stays as it is.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a lock in a bucket without object lock, or [`Error::Unavailable`].
    #[boxed]
    pub async fn restore_lock(
        &self,
        bucket: &Bucket,
        key: &str,
        held: &Version,
        state: VersionState,
        replaces: bool,
    ) -> Result<(), Error> {
        let settings = bucket.settings();
        if state.lock.admitted(&settings)? == Lock::default() {
            return Ok(());
        }

        let command = Command::RestoreLock(saved_lock(held, state, replaces));
        let context = self.context(&settings, key).await?;
        self.execute(&HeadKey::new(bucket.id, key)?, command, context).await.map(drop)
    }

    /// Writes a version of a backup or of another bucket, and returns whether the head has taken it.
    #[boxed]
    pub(crate) async fn write_record(
        &self,
        bucket: &Bucket,
        head: &HeadKey,
        record: VersionRecord,
        state: VersionState,
        body: &mut dyn Body,
        mode: RestoreMode,
    ) -> Result<bool, Error> {
        let VersionRecord { serial, is_null, modified_ms, etag, size, attributes, parts } = record;
        if modified_ms > TIME_MAX_MS || serial >> 80 > u128::from(TIME_MAX_MS) {
            return Err(Error::Invalid("the version's time is after the year 9000".into()));
        }
        let settings = bucket.settings();
        let mut extension = Extension {
            is_replica: state.is_replica,
            revision: state.revision,
            tags_revision: state.tags_revision,
            remote_lock: mode.remote_lock,
            ..Extension::default()
        };

        let mut body = BodyReader::new(body);
        let mut object = None;
        let mut guard = None;
        if let Some(etag) = etag {
            extension.lock = state.lock.admitted(&settings)?;
            let data_key = self.new_data_key(state.is_encrypted || settings.encrypts).await?;

            let record = SavedObject { size, etag, attributes, parts };
            let (written, upload) = self.restore_object(bucket, head, record, &mut body, data_key).await?;
            extension.data_key = self.wrap_key(data_key)?;
            object = Some(written);
            guard = upload;
        }
        body.finish().await?;

        let RestoreMode { replaces, is_repair, request, step, .. } = mode;
        let master_key = extension.data_key.as_ref().map(WrappedKey::master);
        let command = match object {
            Some(object) if is_repair => {
                Command::Repair { serial, object, replaces, data_key: extension.data_key }
            }
            object => {
                let version = v1::Version { serial, is_null, request, modified_ms, object };
                Command::Change(Change::Restore { version, replaces }, extension)
            }
        };
        let mut context = self.context(&settings, head.key()).await?;
        context.step = step;
        if is_repair && state.is_replica {
            // The other cluster has the data, and needs no delivery in return.
            context.replication.clear();
        }

        let added = self.execute(head, command, context).await?.version();
        guard.iter_mut().for_each(PutGuard::disarm);

        match &added {
            Some(version) => self.confirm_version(bucket, head, version).await?,
            None => self.confirm_write(bucket, head).await?,
        }
        self.confirm_master_key(head, master_key).await?;
        Ok(is_repair || added.is_some())
    }

    /// Writes the object of a backup as the key's latest version, as a put does, but with its parts and ETag.
    ///
    /// # Errors
    /// Those of [`Store::restore`] and [`Store::commit`].
    #[doc(hidden)]
    #[boxed]
    pub async fn put_record(
        &self,
        bucket: &Bucket,
        key: &str,
        record: VersionRecord,
        body: &mut dyn Body,
        options: WriteOptions,
    ) -> Result<Version, Error> {
        let VersionRecord { etag, size, attributes, parts, .. } = record;
        let etag = etag.ok_or_else(|| Error::Invalid("a delete marker has no data".into()))?;
        let head = HeadKey::new(bucket.id, key)?;
        let data_key = self.new_data_key(bucket.settings().encrypts).await?;

        let mut body = BodyReader::new(body);
        let record = SavedObject { size, etag, attributes, parts };
        let (object, mut guard) = self.restore_object(bucket, &head, record, &mut body, data_key).await?;
        body.finish().await?;

        let lock = self.options().lock;
        let version =
            self.add_version(bucket, &head, Source::Object(object), options, lock, data_key).await?;
        guard.iter_mut().for_each(PutGuard::disarm);
        Ok(version)
    }

    /// Writes an object's data and checks its ETag. Returns the object and its open upload.
    async fn restore_object(
        &self,
        bucket: &Bucket,
        head: &HeadKey,
        SavedObject { size, etag, attributes, parts }: SavedObject,
        body: &mut BodyReader<'_>,
        data_key: Option<DataKey>,
    ) -> Result<(Object, Option<PutGuard>), Error> {
        let count = u16::try_from(parts.len()).ok().filter(|count| *count <= PARTS_MAX);
        let count = count.ok_or_else(|| Error::Invalid("the object has too many parts".into()))?;

        let (content, computed, upload) =
            self.restore_data(bucket, head, size, parts, body, data_key).await?;
        if computed != etag {
            return Err(Error::Invalid(format!("the data has the ETag {computed}, not {etag}")));
        }
        Ok((Object { size, etag, parts: count, attributes, content }, upload))
    }

    /// Returns the current object, unless the restore of this backup has written it.
    fn live_object<'a>(&self, head: &'a Head) -> Option<&'a Version> {
        let backup_id = self.options().backup_id?;
        head.version(None).filter(|latest| latest.object.is_some() && latest.request != Some(backup_id))
    }

    /// Whether a version's data can't be verified. Rewriting intact data is harmless, so any failed read counts.
    #[boxed]
    async fn needs_repair(&self, bucket: &Bucket, key: &str, version: &Version, replaces: bool) -> bool {
        let Some(object) = &version.object else { return false };
        if object.size > VERIFIED_BYTES_MAX {
            return replaces;
        }

        // The head may list a version whose chunks are lost, so only reading them proves it intact.
        !self.compute_etag(bucket, key, version, object.size).await.is_ok_and(|etag| etag == object.etag)
    }

    /// Writes an object's data, and returns its content, its ETag and its open upload.
    async fn restore_data(
        &self,
        bucket: &Bucket,
        head: &HeadKey,
        size: u64,
        mut parts: Vec<ObjectPart>,
        body: &mut BodyReader<'_>,
        data_key: Option<DataKey>,
    ) -> Result<(Content, String, Option<PutGuard>), Error> {
        let is_multipart = !parts.is_empty();
        if !is_multipart {
            if let Some(len) = self.inline_len(bucket, size) {
                return Ok((body.read_inline(len, data_key).await?, hex::encode(body.take_md5()), None));
            }
            parts.push(ObjectPart { number: 0, size, checksum: None });
        }
        if parts.iter().any(|part| part.size > PUT_BYTES_MAX)
            || parts.iter().map(|part| part.size).sum::<u64>() != size
        {
            return Err(Error::Invalid("the sizes of the object's parts are invalid".into()));
        }
        let guard = self.open_put(head, crate::Conditions::default(), None).await?;
        let (mut pieces, mut md5s) = (Vec::new(), Vec::new());
        for part in parts {
            pieces.push(self.write_piece(head, guard.upload, part, body, data_key).await?);
            md5s.push(body.take_md5());
        }
        let etag = if is_multipart { multipart_etag(&md5s) } else { hex::encode(md5s.as_flattened()) };
        Ok((self.content_of(head, guard.upload, pieces).await?, etag, Some(guard)))
    }
}

fn saved_lock(held: &Version, state: VersionState, replaces: bool) -> SavedLock {
    SavedLock { serial: held.serial, lock: state.lock, revision: state.revision, replaces }
}
