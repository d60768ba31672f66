//! The sweep: finds the data that no garbage entry names.
//!
//! That is chunks which arrived after their upload was collected, and keys of deleted buckets. The sweep reads only index
//! entries, heads and their pages.
//!
//! It stops if it finds too much, since heads or buckets have then probably been lost.

use crate::{
    Error, ListRequest, Store, UploadId,
    chunk::{ChunkKey, malformed_entry},
    head::{Authority, Change, Context, Field, HeadKey},
    listing::successor,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_core::request::{IndexEntry, IndexQuery};
use std::collections::BTreeSet;

/// The sweep stops if more than one in this many chunks is unreferenced, and more than [`STRAYS_ALWAYS_DELETED`].
const SUSPICIOUS_SHARE: u64 = 100;
const STRAYS_ALWAYS_DELETED: u64 = 256;
/// The most keys with versions that the sweep removes from a deleted bucket unless it is forced.
const ORPHANS_ALWAYS_DELETED: usize = 16;
/// The most uploads that one sweep cleans. The next sweep finds the rest.
const STRAY_UPLOADS_MAX: usize = 20_000;
const READS_AT_ONCE: usize = 8;

/// The result of a sweep.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SweepReport {
    /// The number of chunks in the cluster.
    pub chunks: u64,
    /// The number of chunks that no head refers to.
    pub stray_chunks: u64,
    /// The number of keys that were found in deleted buckets. At most 1,000 are counted per bucket.
    pub orphaned_keys: u64,
    /// The number of chunks that the sweep has deleted.
    pub deleted_chunks: u64,
    /// Whether the sweep has deleted nothing, because heads or buckets may have been lost.
    pub is_stopped: bool,
}

impl Store {
    /// Deletes the chunks that no head refers to, and the keys of deleted buckets. Unless it is `forced`, it stops instead
    /// if they are suspiciously many, or garbage collection is [paused](Store::is_gc_paused). The cluster also sweeps twice a day.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn sweep(&self, forced: bool) -> Result<SweepReport, Error> {
        if forced {
            self.resume_gc().await?;
        }

        let mut report = SweepReport::default();
        let mut strays = Vec::new();
        let mut after = None;
        loop {
            let (found, next) = self.find_strays(after, &mut report).await?;
            strays.extend(found);
            strays.dedup();
            strays.truncate(STRAY_UPLOADS_MAX);
            after = next;
            if after.is_none() {
                break;
            }
        }

        report.is_stopped = report.stray_chunks > STRAYS_ALWAYS_DELETED.max(report.chunks / SUSPICIOUS_SHARE);
        let deleted_buckets = self.find_deleted_buckets().await?;
        for bucket in &deleted_buckets {
            let request = ListRequest { limit: usize::MAX, ..ListRequest::default() };
            let keys = self.list_heads(*bucket, Field::Objects, &request).await?.items.len();
            report.orphaned_keys += keys as u64;
            report.is_stopped |= keys > ORPHANS_ALWAYS_DELETED;
        }
        report.is_stopped = report.is_stopped && !forced || self.is_gc_paused();
        if report.is_stopped {
            tracing::error!(
                ?report,
                "the S3 sweep has deleted nothing, because metadata may have been lost: run `rondel doctor`"
            );
        } else {
            for (key, upload) in strays {
                report.deleted_chunks += self.delete_unneeded(&key, upload, 0).await?;
            }
            for bucket in deleted_buckets {
                self.purge(bucket, Field::Objects, forced).await?;
                self.purge_uploads(bucket).await?;
            }
            self.prune_records().await?;
        }
        self.0.metrics.chunks_swept.increment(report.deleted_chunks);
        self.0.metrics.sweep_stopped.set(u8::from(report.is_stopped));
        self.progress().status.last_sweep = Some(report);
        Ok(report)
    }

    /// Counts a page of chunks. Returns the uploads that have unreferenced ones, and where the next page begins.
    pub(super) async fn find_strays(
        &self,
        after: Option<IndexEntry>,
        report: &mut SweepReport,
    ) -> Result<(Vec<(HeadKey, UploadId)>, Option<IndexEntry>), Error> {
        let mut page = self.list_chunks(None, after).await?;
        report.chunks += page.entries.len() as u64;
        let mut uploads: Vec<(HeadKey, UploadId, Vec<ChunkKey>)> = Vec::new();
        for entry in &page.entries {
            let (chunk, key) = ChunkKey::of_entry(entry)?;
            match uploads.last_mut() {
                Some((last, upload, chunks)) if *last == key && *upload == chunk.upload => chunks.push(chunk),
                _ => uploads.push((key, chunk.upload, vec![chunk])),
            }
        }

        let counts =
            stream::iter(uploads).map(|(key, upload, chunks)| self.count_strays(key, upload, chunks));
        let mut counts = counts.buffered(READS_AT_ONCE).boxed();
        let mut strays = Vec::new();
        while let Some((upload, count)) = counts.try_next().await? {
            report.stray_chunks += count;
            strays.extend((count > 0).then_some(upload));
        }
        Ok((strays, page.entries.pop().filter(|_| page.more)))
    }

    async fn count_strays(
        &self,
        key: HeadKey,
        upload: UploadId,
        chunks: Vec<ChunkKey>,
    ) -> Result<((HeadKey, UploadId), u64), Error> {
        let head = self.read_head(&key).await?;
        let mut count = 0;
        if head.garbage.iter().all(|entry| entry.upload != upload) {
            let needed = self.needed(&key, &head, upload).await?;
            count = chunks.into_iter().filter(|chunk| !needed.has(*chunk)).count() as u64;
        }
        // The collector may have deleted the chunks since they were listed.
        if count > 0 && self.list_chunks(Some((key.bucket(), upload)), None).await?.entries.is_empty() {
            count = 0;
        }
        Ok(((key, upload), count))
    }

    /// Returns the ids of the buckets that have keys but don't exist.
    pub(super) async fn find_deleted_buckets(&self) -> Result<BTreeSet<u64>, Error> {
        let mut ids = BTreeSet::new();
        for field in [Field::Objects, Field::Uploads] {
            let mut query = IndexQuery { field: field.name(), limit: 1, ..IndexQuery::default() };
            while let Some(first) = self.heads()?.query_candidates(&query).await?.candidates.pop() {
                let id = HeadKey::decode(&first.entry.key).ok_or_else(malformed_entry)?.bucket();
                ids.insert(id);
                let Some(next) = successor(&id.to_be_bytes()) else { break };
                query.from = next;
            }
        }
        // A bucket exists before its keys do, so a later listing lacks only the deleted ones.
        for id in self.bucket_ids().await? {
            ids.remove(&id);
        }
        Ok(ids)
    }

    /// Aborts the multipart uploads of a deleted bucket.
    pub(crate) async fn purge_uploads(&self, bucket: u64) -> Result<(), Error> {
        self.purge(bucket, Field::Uploads, false).await
    }

    /// Removes the keys of a deleted bucket. The bucket may merely be lost, so locked versions stay unless this is `forced`.
    async fn purge(&self, bucket: u64, field: Field, forced: bool) -> Result<(), Error> {
        let mut context = Context::default();
        if self.has_excluded_earlier_releases() {
            context.clock_ms = self.lock_clock_ms().await?;
            context.authority = if forced { Authority::BypassAll } else { Authority::None };
        }

        let mut request = ListRequest { limit: usize::MAX, ..ListRequest::default() };
        loop {
            let page = self.list_heads(bucket, field, &request).await?;
            for key in &page.items {
                self.purge_head(&HeadKey::new(bucket, key)?, &context).await?;
            }
            let Some(next) = page.next else { return Ok(()) };
            request.after = next;
        }
    }

    async fn purge_head(&self, key: &HeadKey, context: &Context) -> Result<(), Error> {
        self.forget_lost_pages(key).await?;
        for page in self.read_head(key).await?.pages {
            for version in self.live_versions(key, &page).await? {
                if !context.protects(&version) {
                    self.remove_version(key, version.id(), context.clone()).await?;
                }
            }
        }
        self.execute(key, Change::Purge.into(), context.clone()).await.map(drop)
    }
}
