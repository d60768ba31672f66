//! Lost and found: copies the data that a forced sweep would delete into a bucket, as `fsck` does with orphaned files.

use super::SweepReport;
use crate::{
    Attributes, Bucket, Download, Error, KEY_BYTES_MAX, ListRequest, PUT_BYTES_MAX, RequestOptions, Store,
    UploadId, Version, WriteOptions,
    chunk::{ChunkKey, PART_INDEX},
    encryption::is_sealed,
    head::{Field, HeadKey},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_core::vnode::BoxError;
use std::sync::Arc;

/// The result of [`Store::copy_unreferenced`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostFound {
    /// The number of objects that were written.
    pub objects: u64,
    /// The number of objects that were not written, because their data is damaged, or its data key is lost.
    pub unreadable: u64,
}

impl LostFound {
    fn count(&mut self, key: &HeadKey, copied: Result<(), Error>) -> Result<(), Error> {
        let is_damaged = |error: &Error| matches!(error, Error::MissingData(_) | Error::Replaced);
        match copied {
            Ok(()) => self.objects += 1,
            Err(error) => {
                let cause =
                    if let Error::Body(source) = &error { source.downcast_ref() } else { Some(&error) };
                if !cause.is_some_and(is_damaged) {
                    return Err(error);
                }
                tracing::warn!(key = key.key(), %error, "cannot copy unreferenced S3 data");
                self.unreadable += 1;
            }
        }
        Ok(())
    }
}

impl Store {
    /// Copies the chunks that no head refers to, and the versions in buckets that don't exist, into `target`.
    ///
    /// Each put or part becomes an object whose key is the former bucket, the former key and a unique suffix. Without its head
    /// nothing shows whether it is complete. A repeated call writes the same keys.
    ///
    /// # Errors
    /// [`Error::Unavailable`], or those of [`Store::stage`].
    pub async fn copy_unreferenced(&self, target: &Arc<Bucket>) -> Result<LostFound, Error> {
        let buckets = self.list_buckets(None).await?;
        let mut report = LostFound::default();

        let mut after = None;
        let mut last_upload = None;
        loop {
            let (strays, next) = self.find_strays(after, &mut SweepReport::default()).await?;
            for (key, upload) in strays {
                if last_upload.replace(upload) == Some(upload) {
                    continue;
                }
                let bucket = buckets
                    .iter()
                    .find(|bucket| bucket.id == key.bucket())
                    .map(|bucket| bucket.name.as_str());
                for run in self.unreferenced_runs(&key, upload).await? {
                    let name =
                        name_of(bucket, &key, &format!("{upload}-{:016x}-{}", run[0].piece, run[0].index));
                    report.count(&key, self.copy_chunks(target, &name, run).await)?;
                }
            }
            after = next;
            if after.is_none() {
                break;
            }
        }

        for bucket in self.find_deleted_buckets().await? {
            self.copy_orphaned_keys(bucket, target, &mut report).await?;
        }
        Ok(report)
    }

    /// Returns the unreferenced chunks of an upload, in runs of consecutive chunks of one piece.
    async fn unreferenced_runs(&self, key: &HeadKey, upload: UploadId) -> Result<Vec<Vec<ChunkKey>>, Error> {
        let needed = self.needed(key, &self.read_head(key).await?, upload).await?;
        let mut chunks = Vec::new();
        let mut after = None;
        loop {
            let mut page = self.list_chunks(Some((key.bucket(), upload)), after).await?;
            for entry in &page.entries {
                chunks.push(ChunkKey::of_entry(entry)?.0);
            }
            after = page.entries.pop();
            if !page.more {
                break;
            }
        }

        chunks.retain(|chunk| chunk.index != PART_INDEX && !needed.has(*chunk));
        chunks.sort_unstable_by_key(|chunk| (chunk.piece, chunk.index));
        Ok(chunks.chunk_by(|a, b| a.piece == b.piece && a.index + 1 == b.index).map(<[_]>::to_vec).collect())
    }

    async fn copy_chunks(&self, target: &Arc<Bucket>, name: &str, run: Vec<ChunkKey>) -> Result<(), Error> {
        // All chunks of a piece but the last have the same size.
        let full_chunks = run.len() - 1;
        let first = self.clone().require_chunk(run[0]).await?;
        if is_sealed(&first) {
            return Err(Error::MissingData("it is encrypted, and its data key was in the lost head".into()));
        }

        let chunk_bytes = first.len();
        let last_bytes = self.clone().require_chunk(run[full_chunks]).await?.len();
        let size = full_chunks as u64 * chunk_bytes as u64 + last_bytes as u64;

        let store = self.clone();
        let data = stream::iter(run).then(move |at| store.clone().require_chunk(at)).boxed();
        self.put_copy(target, name, size, data).await
    }

    async fn require_chunk(self, at: ChunkKey) -> Result<Bytes, Error> {
        let chunk = self.read_chunk(at).await?;
        chunk.ok_or_else(|| Error::MissingData(format!("no replica has chunk {}", at.index)))
    }

    async fn copy_orphaned_keys(
        &self,
        bucket: u64,
        target: &Arc<Bucket>,
        report: &mut LostFound,
    ) -> Result<(), Error> {
        let mut request = ListRequest { limit: usize::MAX, ..ListRequest::default() };
        loop {
            let page = self.list_heads(bucket, Field::Objects, &request).await?;
            for key in &page.items {
                let key = HeadKey::new(bucket, key)?;
                let head = self.read_head(&key).await?;
                let mut below = None;
                loop {
                    let found = self.versions_below(&key, &head, below).await?;
                    report.unreadable += found.lost as u64;
                    for version in &found.versions {
                        self.copy_orphaned_version(&key, version, target, report).await?;
                    }
                    below = found.next;
                    if below.is_none() {
                        break;
                    }
                }
            }
            let Some(next) = page.next else { return Ok(()) };
            request.after = next;
        }
    }

    async fn copy_orphaned_version(
        &self,
        key: &HeadKey,
        version: &Version,
        target: &Arc<Bucket>,
        report: &mut LostFound,
    ) -> Result<(), Error> {
        let Some(object) = &version.object else { return Ok(()) };
        let writer =
            self.with(RequestOptions { encrypts: version.state().is_encrypted, ..RequestOptions::default() });

        // An object may be larger than a put can be.
        for index in 0..object.size.div_ceil(PUT_BYTES_MAX).max(1) {
            let start = index * PUT_BYTES_MAX;
            let size = (object.size - start).min(PUT_BYTES_MAX);
            let name = name_of(None, key, &format!("{:032x}-{index:04}", version.serial));
            let copied = match self.download(key.clone(), version, start..start + size, false).await {
                Ok(data) => writer.put_copy(target, &name, size, data).await,
                Err(error) => Err(error),
            };
            report.count(key, copied)?;
        }
        Ok(())
    }

    async fn put_copy(
        &self,
        target: &Arc<Bucket>,
        name: &str,
        size: u64,
        data: Download,
    ) -> Result<(), Error> {
        let mut body = data.err_into::<BoxError>().boxed();
        let staged = self.stage(target, name, size, &mut body, WriteOptions::default()).await?;
        self.commit(staged, Attributes::default()).await.map(drop)
    }
}

/// Returns the key of a copy. A bucket whose name is unknown appears as its id, and a long key is shortened.
fn name_of(bucket: Option<&str>, key: &HeadKey, suffix: &str) -> String {
    let bucket = bucket.map_or_else(|| format!("{:016x}", key.bucket()), str::to_owned);
    let mut name = format!("{bucket}/{}", key.key());
    while name.len() + suffix.len() >= KEY_BYTES_MAX {
        name.pop();
    }
    format!("{name}/{suffix}")
}
