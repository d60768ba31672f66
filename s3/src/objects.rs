//! Puts, lookups and deletes of objects.
//!
//! A version records a hash of its request's invocation id. Otherwise the SDK's retry of a put with `If-None-Match: *`
//! would fail against its own version, and no client would hold the lock that it took. The node itself retries only a
//! commit that closes an upload. A small put with an unknown outcome fails, and the client decides.

use crate::{
    Attributes, Body, Bucket, Conditions, Error, Lock, Object, ObjectPart, PUT_BYTES_MAX, Store, Version,
    VersionId, Versioning,
    encryption::{DataKey, WrappedKey},
    head::{Authority, Change, Command, Context, HeadKey, NewVersion, Source},
    object::{Content, Extension},
    write::{BodyReader, PutGuard},
};
use futures_util::{
    TryStreamExt as _,
    stream::{self, BoxStream},
};
use rondel_core::{
    proto::boxed,
    request::{RequestError, ScanPlan},
};
use std::sync::Arc;

/// A versioned bucket inlines objects up to this fraction of the usual size, because a head holds many versions.
const VERSIONED_INLINE_DIVISOR: u64 = 64;

/// Pages of bucket ids and keys.
type ChangedKeys = BoxStream<'static, Result<Vec<(u64, String)>, RequestError>>;

/// The options of a write that creates a version.
#[derive(Debug, Clone, Default)]
pub struct WriteOptions {
    /// The conditions on the key's latest version.
    pub conditions: Conditions,
    /// Identifies the client's request across its retries. A retry that finds its own version, with the same data and
    /// attributes, succeeds without another write.
    pub request: Option<u64>,
}

/// The data of a put, written but not yet visible. Verify its checksums, and then [commit](Store::commit) or drop it.
#[derive(Debug)]
pub struct StagedObject {
    bucket: Arc<Bucket>,
    head: HeadKey,
    options: WriteOptions,
    size: u64,
    md5: [u8; 16],
    content: Content,
    data_key: Option<DataKey>,
    guard: Option<PutGuard>,
}

impl StagedObject {
    /// Returns the MD5 of the data.
    #[must_use]
    pub fn md5(&self) -> [u8; 16] {
        self.md5
    }
}

/// The result of a delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deleted {
    /// The removed version, or the new delete marker. `None` if there was nothing to remove.
    pub version: Option<VersionId>,
    /// Whether that version is a delete marker.
    pub is_delete_marker: bool,
}

impl Store {
    /// Writes a body of exactly `size` bytes. Unless it is small, the conditions are also checked before it is read.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::IncompleteBody`], [`Error::Body`], or those of [`Store::commit`].
    pub async fn stage(
        &self,
        bucket: &Arc<Bucket>,
        key: &str,
        size: u64,
        body: &mut dyn Body,
        options: WriteOptions,
    ) -> Result<StagedObject, Error> {
        let (head, mut body) = (HeadKey::new(bucket.id, key)?, BodyReader::new(body));
        if size > PUT_BYTES_MAX {
            return Err(Error::TooLarge(PUT_BYTES_MAX));
        }

        let settings = bucket.settings();
        self.options().lock.admitted(&settings)?;
        self.check_retention(self.options().lock.retention, None)?;
        let data_key = self.new_data_key(settings.encrypts).await?;

        let (content, guard) = if let Some(len) = self.inline_len(bucket, size) {
            (body.read_inline(len, data_key).await?, None)
        } else {
            let guard = self.open_put(&head, options.conditions.clone(), options.request).await?;
            let part = ObjectPart { number: 0, size, checksum: None };
            let piece = self.write_piece(&head, guard.upload, part, &mut body, data_key).await?;
            (Content::Pieces(guard.upload, vec![piece]), Some(guard))
        };
        body.finish().await?;
        Ok(StagedObject {
            bucket: bucket.clone(),
            head,
            options,
            size,
            md5: body.take_md5(),
            content,
            data_key,
            guard,
        })
    }

    /// Returns the size of an object if it is small enough to be stored in its head.
    pub(crate) fn inline_len(&self, bucket: &Bucket, size: u64) -> Option<usize> {
        let divisor = if bucket.versioning == Versioning::Off { 1 } else { VERSIONED_INLINE_DIVISOR };
        usize::try_from(size).ok().filter(|_| size <= self.0.config.inline_bytes / divisor)
    }

    /// Makes staged data the key's latest version. The result has the version's metadata, and can't be read from.
    ///
    /// # Errors
    /// [`Error::PreconditionFailed`]; [`Error::NoSuchKey`] for `If-Match` without an object; [`Error::NoSuchBucket`];
    /// [`Error::Invalid`] for a lock in a bucket without object lock; [`Error::is_missing_key`].
    pub async fn commit(&self, staged: StagedObject, attributes: Attributes) -> Result<Version, Error> {
        let StagedObject { bucket, head, options, size, md5, content, data_key, mut guard } = staged;
        let object = Object { size, etag: hex::encode(md5), parts: 0, attributes, content };
        let version = match self
            .add_version(&bucket, &head, Source::Object(object), options, self.options().lock, data_key)
            .await
        {
            Err(Error::NoSuchUpload) => {
                Err(Error::Unavailable("the put took too long, and was aborted".into()))
            }
            added => added,
        }?;
        guard.iter_mut().for_each(PutGuard::disarm);
        Ok(version)
    }

    /// Copies a version of a key onto the same key with other attributes, without copying its data. The copy is
    /// encrypted if its source is.
    ///
    /// # Errors
    /// [`Error::NoSuchVersion`] if the source has been replaced since it was read. [`Error::Invalid`] if the copy must be
    /// encrypted, and the source is not. Those of [`Store::commit`].
    pub async fn copy_in_place(
        &self,
        bucket: &Bucket,
        key: &str,
        source: &Version,
        attributes: Attributes,
        options: WriteOptions,
    ) -> Result<Version, Error> {
        let head = HeadKey::new(bucket.id, key)?;
        if (self.options().encrypts || bucket.settings().encrypts) && !source.state().is_encrypted {
            return Err(Error::Invalid("an object can't be encrypted without copying its data".into()));
        }

        let source = Source::Version(source.serial, attributes);
        self.add_version(bucket, &head, source, options, self.options().lock, None).await
    }

    /// Commits a version. `data_key` is that of a plain put; the head has those of other sources.
    #[boxed]
    pub(crate) async fn add_version(
        &self,
        bucket: &Bucket,
        head: &HeadKey,
        source: Source,
        options: WriteOptions,
        lock: Lock,
        data_key: Option<DataKey>,
    ) -> Result<Version, Error> {
        let WriteOptions { conditions, request } = options;
        let has_upload = matches!(&source, Source::Object(object) if object.content.upload().is_some());
        // Versioning may have been enabled while the body arrived.
        let current = self.bucket(&bucket.name).await?;
        if current.id != bucket.id {
            return Err(Error::NoSuchBucket);
        }

        let settings = current.settings();
        let context = self.context(&settings, head.key()).await?;
        self.check_retention(lock.retention, None)?;
        let lock = self.initial_lock(&settings, lock).await?;
        let extension = Extension { lock, data_key: self.wrap_key(data_key)?, ..Extension::default() };
        let new = NewVersion { source, versioning: current.versioning, conditions, request };
        let commit = Command::Change(Change::Commit(new), extension);

        // An upload is committed at most once, so a second attempt is safe, and saves the client from sending it again.
        let retry = has_upload.then(|| commit.clone());
        let outcome = match (self.execute(head, commit, context.clone()).await, retry) {
            (Err(Error::Unknown), Some(retry)) => {
                self.execute(head, retry, context).await.map_err(|_| Error::Unknown)
            }
            (outcome, _) => outcome,
        }?;

        let version = outcome.version().ok_or(Error::Unknown)?;
        self.confirm_version(bucket, head, &version).await?;
        // A retry gets the version of its first attempt, which may have an earlier master key.
        let master_key = data_key.and(version.extension.data_key.as_ref()).map(WrappedKey::master);
        self.confirm_master_key(head, master_key).await?;
        Ok(version)
    }

    /// As [`Store::confirm_write`], and removes the write's own version even if that is locked.
    pub(crate) async fn confirm_version(
        &self,
        bucket: &Bucket,
        head: &HeadKey,
        version: &Version,
    ) -> Result<(), Error> {
        let confirmed = self.confirm_write(bucket, head).await;
        if matches!(confirmed, Err(Error::NoSuchBucket)) && version.extension.lock != Lock::default() {
            let context = Context { authority: Authority::BypassAll, ..Context::default() };
            if let Err(error) = self.remove_version(head, version.id(), context).await {
                tracing::debug!(%error, "a locked version in a deleted bucket is left to the sweep");
            }
        }
        confirmed
    }

    pub(crate) async fn remove_version(
        &self,
        head: &HeadKey,
        id: VersionId,
        context: Context,
    ) -> Result<(), Error> {
        let delete = Change::Delete {
            id: Some(id),
            versioning: Versioning::Enabled,
            conditions: Conditions::default(),
        };
        self.execute(head, delete.into(), context).await.map(drop)
    }

    /// Checks after a write that its bucket still exists, and otherwise removes what was written.
    pub(crate) async fn confirm_write(&self, bucket: &Bucket, head: &HeadKey) -> Result<(), Error> {
        match self.confirm_bucket(bucket).await {
            Ok(()) => Ok(()),
            Err(Error::NoSuchBucket) => {
                if let Err(error) = self.edit_head(head, Change::Purge).await {
                    tracing::debug!(%error, "an object in a deleted bucket is left to the sweep");
                }
                Err(Error::NoSuchBucket)
            }
            Err(_) => Err(Error::Unknown),
        }
    }

    /// Returns the version of a key that has this id, or the latest. It may be a delete marker.
    ///
    /// # Errors
    /// [`Error::NoSuchVersion`] with an id, and [`Error::NoSuchKey`] without.
    pub async fn version(&self, bucket: &Bucket, key: &str, id: Option<VersionId>) -> Result<Version, Error> {
        let key = HeadKey::new(bucket.id, key)?;
        let head = self.read_head(&key).await?;
        let found = match id {
            Some(VersionId::Unique(serial)) => {
                self.find_by_serial(&key, &head, serial).await?.filter(|version| !version.is_null)
            }
            _ => head.version(id).cloned(),
        };
        found.ok_or(if id.is_some() { Error::NoSuchVersion } else { Error::NoSuchKey })
    }

    /// Returns all versions of a key, newest first. [`Store::version_page`] does so in bounded memory.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn versions(&self, bucket: &Bucket, key: &str) -> Result<Vec<Version>, Error> {
        let key = HeadKey::new(bucket.id, key)?;
        self.collect_versions(&key, &self.read_head(&key).await?, None, usize::MAX).await
    }

    /// Streams the bucket ids and keys whose heads may have changed. `since` restricts a plan by [`ScanPlan::changed_since`].
    ///
    /// # Errors
    /// As [`Registers::list_changed`](rondel_core::register::Registers::list_changed).
    pub fn changed_keys(
        &self,
        since: impl FnOnce(ScanPlan) -> ScanPlan,
    ) -> Result<ChangedKeys, RequestError> {
        let (Ok(n), Ok(heads)) = (self.replicas(), self.heads()) else {
            return Ok(Box::pin(stream::empty()));
        };
        let pages = heads.list_changed(since(ScanPlan::new([n].into(), move |_| Some(n))))?;

        let named = |(row, _): (bytes::Bytes, _)| {
            HeadKey::decode(&row).map(|key| (key.bucket(), key.key().to_owned()))
        };
        Ok(Box::pin(pages.map_ok(move |page| page.into_iter().filter_map(named).collect())))
    }

    /// As [`Store::versions`], but tells a lost head from one that is only unavailable.
    ///
    /// # Errors
    /// [`Error::MissingData`] if too few replicas of the head are intact, or [`Error::Unavailable`].
    pub async fn versions_for_backup(&self, bucket: &Bucket, key: &str) -> Result<Vec<Version>, Error> {
        let key = HeadKey::new(bucket.id, key)?;
        self.collect_versions(&key, &self.read_head_unless_lost(&key).await?, None, usize::MAX).await
    }

    /// Removes the version with this id. Without an id, it removes the object or adds a delete marker, as the bucket's
    /// versioning requires. It works on a full disk.
    ///
    /// # Errors
    /// [`Error::PreconditionFailed`], [`Error::is_locked`].
    pub async fn delete(
        &self,
        bucket: &Bucket,
        key: &str,
        id: Option<VersionId>,
        conditions: Conditions,
    ) -> Result<Deleted, Error> {
        let (head, versioning) = (HeadKey::new(bucket.id, key)?, bucket.versioning);
        let context = self.context(&bucket.settings(), key).await?;
        let version = self
            .execute(&head, Change::Delete { id, versioning, conditions }.into(), context)
            .await?
            .version();
        if id.is_none() && versioning != Versioning::Off {
            self.confirm_write(bucket, &head).await?;
        }
        let is_delete_marker = version.as_ref().is_some_and(|version| version.object.is_none());
        Ok(Deleted { version: version.map(|version| version.id()), is_delete_marker })
    }

    /// Replaces the tags or the public flag of a version, or of the latest, and returns its id.
    ///
    /// # Errors
    /// As [`Store::version`], and [`Error::NoSuchKey`] for a delete marker.
    pub async fn annotate(
        &self,
        bucket: &Bucket,
        key: &str,
        id: Option<VersionId>,
        tags: Option<Vec<(String, String)>>,
        is_public: Option<bool>,
    ) -> Result<VersionId, Error> {
        let head = HeadKey::new(bucket.id, key)?;
        let context = self.context(&bucket.settings(), key).await?;
        let outcome = self.execute(&head, Change::Annotate { id, tags, is_public }.into(), context).await?;
        outcome.version().map(|version| version.id()).ok_or(Error::Unknown)
    }
}
