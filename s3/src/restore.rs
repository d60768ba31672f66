//! Versions as a backup records them, and their restore.

use crate::{
    Attributes, Body, Bucket, Error, Object, ObjectPart, PARTS_MAX, PUT_BYTES_MAX, Store, Version,
    head::{Change, Head, HeadKey},
    multipart::multipart_etag,
    mutant::Mutant,
    object::Content,
    write::{BodyReader, PutGuard},
};

/// A restore does not verify a larger version, because reading it could outlast the client's request. It rewrites such a
/// version if it may replace, and otherwise leaves it.
const VERIFIED_BYTES_MAX: u64 = 4 << 30;

/// Everything about a version except its key and its data. It does not depend on the cluster that stored it.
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
        let head = self.read_head(&HeadKey::new(bucket.id, key)?).await?;
        Ok(!head.keeps_instead_of(record.serial, record.is_null, replaces)
            || self.needs_repair(bucket, key, &head, record.serial, replaces).await)
    }

    /// Writes a version of a backup into new chunks, with its id, time and ETag. Returns `false` if the key has the version
    /// with intact data, or has another null version and `replaces` is not set. A retry is harmless.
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
        let (head, mut body) = (HeadKey::new(bucket.id, key)?, BodyReader::new(body));
        let VersionRecord { serial, is_null, modified_ms, etag, size, attributes, parts } = record;
        let is_repair =
            size > 0 && self.needs_repair(bucket, key, &self.read_head(&head).await?, serial, replaces).await;

        let (mut object, mut guard) = (None, None);
        if let Some(etag) = etag {
            let count = u16::try_from(parts.len()).ok().filter(|count| *count <= PARTS_MAX);
            let count = count.ok_or_else(|| Error::Invalid("the object has too many parts".into()))?;
            let (content, computed);
            (content, computed, guard) = self.restore_data(bucket, &head, size, parts, &mut body).await?;
            if computed != etag {
                return Err(Error::Invalid(format!("the data has the ETag {computed}, not {etag}")));
            }
            object = Some(Object { size, etag, parts: count, attributes, content });
        }
        body.finish().await?;

        let is_written = match object {
            Some(object) if is_repair => {
                self.repair_version(&head, serial, object, replaces).await?;
                true
            }
            object => {
                let version = Version { serial, is_null, request: None, modified_ms, object };
                self.edit_head(&head, Change::Restore { version, replaces }).await?.version().is_some()
            }
        };
        guard.iter_mut().for_each(PutGuard::disarm);
        self.confirm_write(bucket, &head).await?;
        Ok(is_written)
    }

    /// Whether `head` has the version `serial`, and its data can't be verified. Rewriting intact data is harmless, so any
    /// failed read counts.
    async fn needs_repair(
        &self,
        bucket: &Bucket,
        key: &str,
        head: &Head,
        serial: u128,
        replaces: bool,
    ) -> bool {
        let held = head.versions.iter().find(|version| version.serial == serial);
        let Some(version @ Version { object: Some(object), .. }) = held else { return false };
        if self.breaks(Mutant::RestoreTrustsHead) {
            return false;
        }
        if object.size > VERIFIED_BYTES_MAX {
            return replaces;
        }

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
    ) -> Result<(Content, String, Option<PutGuard>), Error> {
        let is_multipart = !parts.is_empty();
        if !is_multipart {
            if let Some(len) = self.inline_len(bucket, size) {
                return Ok((Content::Inline(body.read(len).await?), hex::encode(body.take_md5()), None));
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
            pieces.push(self.write_piece(head, guard.upload, part, body).await?);
            md5s.push(body.take_md5());
        }
        let etag = if is_multipart { multipart_etag(&md5s) } else { hex::encode(md5s.as_flattened()) };
        Ok((self.content_of(head, guard.upload, pieces).await?, etag, Some(guard)))
    }
}
