//! Puts, lookups and deletes of objects.

use crate::{
    Attributes, Body, Bucket, Conditions, Error, Object, ObjectPart, PUT_BYTES_MAX, Store, Version,
    VersionId, Versioning,
    head::{Change, HeadKey, NewVersion, Source},
    object::Content,
    write::{BodyReader, PutGuard},
};
use std::sync::Arc;

/// A versioned bucket inlines objects up to this fraction of the usual size, because a head holds many versions.
const VERSIONED_INLINE_DIVISOR: u64 = 64;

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
        let (content, guard) = if let Some(len) = self.inline_len(bucket, size) {
            (Content::Inline(body.read(len).await?), None)
        } else {
            let guard = self.open_put(&head, options.conditions.clone(), options.request).await?;
            let part = ObjectPart { number: 0, size, checksum: None };
            let piece = self.write_piece(&head, guard.upload, part, &mut body).await?;
            (Content::Pieces(guard.upload, vec![piece]), Some(guard))
        };
        body.finish().await?;
        Ok(StagedObject { bucket: bucket.clone(), head, options, size, md5: body.take_md5(), content, guard })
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
    /// [`Error::Invalid`] if the key has too many versions.
    pub async fn commit(&self, staged: StagedObject, attributes: Attributes) -> Result<Version, Error> {
        let StagedObject { bucket, head, options, size, md5, content, mut guard } = staged;
        let object = Object { size, etag: hex::encode(md5), parts: 0, attributes, content };
        let version = match self.add_version(&bucket, &head, Source::Object(object), options).await {
            Err(Error::NoSuchUpload) => {
                Err(Error::Unavailable("the put took too long, and was aborted".into()))
            }
            added => added,
        }?;
        guard.iter_mut().for_each(PutGuard::disarm);
        Ok(version)
    }

    /// Copies a version of a key onto the same key with other attributes, without copying its data.
    ///
    /// # Errors
    /// [`Error::NoSuchVersion`] if the source has been replaced since it was read, or those of [`Store::commit`].
    pub async fn copy_in_place(
        &self,
        bucket: &Bucket,
        key: &str,
        source: &Version,
        attributes: Attributes,
        options: WriteOptions,
    ) -> Result<Version, Error> {
        let head = HeadKey::new(bucket.id, key)?;
        self.add_version(bucket, &head, Source::Version(source.serial, attributes), options).await
    }

    pub(crate) async fn add_version(
        &self,
        bucket: &Bucket,
        head: &HeadKey,
        source: Source,
        WriteOptions { conditions, request }: WriteOptions,
    ) -> Result<Version, Error> {
        let has_upload = matches!(&source, Source::Object(object) if object.content.upload().is_some());
        // Versioning may have been enabled while the body arrived.
        let current = self.bucket(&bucket.name).await?;
        if current.id != bucket.id {
            return Err(Error::NoSuchBucket);
        }
        let commit =
            Change::Commit(NewVersion { source, versioning: current.versioning, conditions, request });
        // An upload is committed at most once, so a second attempt is safe, and saves the client from sending it again.
        let retry = has_upload.then(|| commit.clone());
        let outcome = match (self.edit_head(head, commit).await, retry) {
            (Err(Error::Unknown), Some(retry)) => {
                self.edit_head(head, retry).await.map_err(|_| Error::Unknown)
            }
            (outcome, _) => outcome,
        }?;
        self.confirm_write(bucket, head).await?;
        outcome.version().ok_or(Error::Unknown)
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
        let versions = self.versions(bucket, key).await?;
        let found = versions.into_iter().find(|version| id.is_none_or(|id| version.id() == id));
        found.ok_or(if id.is_some() { Error::NoSuchVersion } else { Error::NoSuchKey })
    }

    /// Returns all versions of a key, newest first.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn versions(&self, bucket: &Bucket, key: &str) -> Result<Vec<Version>, Error> {
        Ok(self.read_head(&HeadKey::new(bucket.id, key)?).await?.versions)
    }

    /// Removes the version with this id. Without an id, it removes the object or adds a delete marker, as the bucket's
    /// versioning requires. It works on a full disk.
    ///
    /// # Errors
    /// [`Error::PreconditionFailed`].
    pub async fn delete(
        &self,
        bucket: &Bucket,
        key: &str,
        id: Option<VersionId>,
        conditions: Conditions,
    ) -> Result<Deleted, Error> {
        let (head, versioning) = (HeadKey::new(bucket.id, key)?, bucket.versioning);
        let version = self.edit_head(&head, Change::Delete { id, versioning, conditions }).await?.version();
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
        let outcome = self.edit_head(&head, Change::Annotate { id, tags, is_public }).await?;
        outcome.version().map(|version| version.id()).ok_or(Error::Unknown)
    }
}
