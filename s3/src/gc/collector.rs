//! The collector: deletes the chunks of the uploads that heads have marked as garbage.
//!
//! A piece is needed while its upload is open, or while a version or the head refers to it. These rules ensure that it
//! is never needed again, so that a late, repeated or concurrent deletion does no harm:
//!
//! 1. No chunk is written before the head has its upload. Otherwise the sweep could delete it before the put commits.
//! 2. Only an open upload can be committed, by the change that closes it. Otherwise a client could complete an aborted
//!    put while its chunks are deleted.
//! 3. A failed put deletes nothing, since a commit that has timed out may still take effect. It only aborts its upload.
//! 4. The head is read after the chunks were listed, and decides alone.
//! 5. The change that removes a version adds its garbage entry, which stays until the tombstones are durable. Otherwise
//!    a crash would leak the chunks.
//! 6. A part that is sent again gets a new piece. Otherwise two requests could write the same chunk, and the object
//!    would have bytes of both.

use crate::{
    Error, Store, UploadId,
    chunk::{Chunk, ChunkKey, PART_INDEX, malformed_entry},
    head::{Change, Field, Garbage, Head, HeadKey},
    object::Content,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_core::request::{IndexPage, IndexQuery};
use std::collections::BTreeSet;

/// A put that has been open for this long is aborted.
const PUT_AGE_MAX_MS: u64 = 86_400_000;
/// How long the leader leaves due garbage to its head's first owner.
const OVERDUE_AFTER_MS: u64 = 30_000;
const HEADS_PER_QUERY: usize = 1_000;
const HEADS_AT_ONCE: usize = 8;
const DELETES_AT_ONCE: usize = 16;

/// What a pass of the collector has done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Collected {
    /// The number of deleted chunks.
    pub chunks: u64,
}

/// The heads that a pass covers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Heads {
    /// Those whose first live owner this node is, according to its own index.
    FirstOwned,
    /// All, by a coverage query.
    All,
}

/// The pieces of an upload that its head needs. Once a piece is not needed, it never is again.
pub(super) enum Needed {
    /// The upload is open, or the metadata that lists its pieces is lost.
    All,
    Pieces(BTreeSet<u64>),
}

impl Needed {
    pub(super) fn has(&self, chunk: ChunkKey) -> bool {
        match self {
            Self::All => true,
            Self::Pieces(pieces) => chunk.index != PART_INDEX && pieces.contains(&chunk.piece),
        }
    }
}

impl Store {
    /// Deletes the garbage that is due. With `without_delay` that includes objects that were only just replaced, whose
    /// running downloads may fail. The cluster does the same by itself every few seconds.
    ///
    /// # Errors
    /// The first error. Other keys are processed regardless.
    pub async fn collect_garbage(&self, without_delay: bool) -> Result<Collected, Error> {
        self.collect_all(if without_delay { u64::MAX } else { self.garbage_due_ms() }).await
    }

    /// Deletes this node's share of the garbage that is due.
    pub(super) async fn collect_first_owned(&self) -> Result<(), Error> {
        let due_ms = self.garbage_due_ms();
        let collect = |key| self.collect_head(key, due_ms);
        self.for_each_due(Heads::FirstOwned, Field::Garbage, due_ms, collect).await.map(drop)
    }

    /// Deletes the garbage that first owners have left, because they run an earlier release or have missed a write.
    pub(super) async fn collect_overdue(&self) -> Result<(), Error> {
        self.collect_all(self.garbage_due_ms().saturating_sub(OVERDUE_AFTER_MS)).await.map(drop)
    }

    /// Returns the time of the newest garbage entry that is due.
    fn garbage_due_ms(&self) -> u64 {
        let keep_ms = u64::try_from(self.0.config.keep_replaced.as_millis()).unwrap_or(u64::MAX);
        // Garbage is already deleted for clients. Waiting for `passed_ms` would let it fill the disks after an outage.
        self.env().unix_ms().saturating_sub(keep_ms)
    }

    /// Aborts old puts, and deletes the garbage through `due_ms`, in the whole cluster.
    async fn collect_all(&self, due_ms: u64) -> Result<Collected, Error> {
        let stale_ms = self.env().passed_ms().saturating_sub(PUT_AGE_MAX_MS);
        let abort = |key: HeadKey| async move {
            // A lost write may have committed the put.
            if self.is_gc_paused() {
                return Ok(0);
            }
            self.edit_head(&key, Change::AbortPutsBefore(stale_ms)).await.map(|_| 0)
        };
        let aborted = self.for_each_due(Heads::All, Field::Puts, stale_ms, abort).await;

        let collect = |key| self.collect_head(key, due_ms);
        let chunks = self.for_each_due(Heads::All, Field::Garbage, due_ms, collect).await?;
        aborted.map(|_| Collected { chunks })
    }

    /// Deletes all garbage of these buckets, due or not.
    pub(super) async fn collect_buckets(&self, buckets: &BTreeSet<u64>) -> Result<(), Error> {
        let collect = |key: HeadKey| async move {
            if buckets.contains(&key.bucket()) { self.collect_head(key, u64::MAX).await } else { Ok(0) }
        };
        self.for_each_due(Heads::All, Field::Garbage, u64::MAX, collect).await.map(drop)
    }

    /// Runs `work` on each head whose time in `field` is at most `due_ms`, and sums the results.
    async fn for_each_due<F: Future<Output = Result<u64, Error>> + Send>(
        &self,
        heads: Heads,
        field: Field,
        due_ms: u64,
        work: impl Fn(HeadKey) -> F + Send + Sync,
    ) -> Result<u64, Error> {
        let to = due_ms.checked_add(1).map(|ms| ms.to_be_bytes().to_vec().into());
        let mut query =
            IndexQuery { field: field.name(), to, limit: HEADS_PER_QUERY, ..IndexQuery::default() };
        let (mut sum, mut failure) = (0, None);
        loop {
            let mut page = self.query_heads(heads, &query).await?;
            let keys: Option<Vec<HeadKey>> =
                page.entries.iter().map(|entry| HeadKey::decode(&entry.key)).collect();
            let mut outcomes = stream::iter(keys.ok_or_else(malformed_entry)?)
                .map(&work)
                .buffer_unordered(HEADS_AT_ONCE)
                .boxed();
            while let Some(outcome) = outcomes.next().await {
                match outcome {
                    Ok(count) => sum += count,
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            query.after = page.entries.pop();
            if !page.more {
                return failure.map_or(Ok(sum), Err);
            }
        }
    }

    async fn query_heads(&self, heads: Heads, query: &IndexQuery) -> Result<IndexPage, Error> {
        match heads {
            Heads::FirstOwned => Ok(self.heads()?.query_first_owned(query).await?),
            Heads::All => {
                let page = self.heads()?.query_candidates(query).await?;
                let entries = page.candidates.into_iter().map(|found| found.entry).collect();
                Ok(IndexPage { entries, more: page.more })
            }
        }
    }

    async fn collect_head(&self, key: HeadKey, due_ms: u64) -> Result<u64, Error> {
        let Head { mut garbage, pages, .. } = self.read_head(&key).await?;
        garbage.retain(|entry| entry.since_ms <= due_ms);

        let mut done: Vec<Garbage> = Vec::new();
        let mut deleted = 0;
        for entry in garbage {
            if pages.iter().any(|page| page.blob.upload == entry.upload) {
                match self.compact_page(&key, entry.upload).await {
                    Ok(()) | Err(Error::MissingData(_)) => {}
                    // The entry stays for the next pass.
                    Err(Error::Replaced | Error::DiskFull) => continue,
                    Err(error) => return Err(error),
                }
            }
            deleted += self.delete_unneeded(&key, entry.upload, due_ms).await?;
            done.push(entry);
        }

        self.0.metrics.chunks_collected.increment(deleted);
        if !done.is_empty() {
            self.edit_head(&key, Change::Forget(done)).await?;
        }
        Ok(deleted)
    }

    /// Deletes the chunks that a request has written after its upload was closed. After a failure the sweep finds them.
    pub(crate) async fn collect_late_chunks(&self, key: &HeadKey, upload: UploadId) {
        match self.delete_unneeded(key, upload, 0).await {
            Ok(deleted) => self.0.metrics.chunks_collected.increment(deleted),
            Err(error) => tracing::debug!(%error, "chunks of a closed upload are left to the sweep"),
        }
    }

    /// Writes tombstones for the chunks of an upload that its head does not need, and returns their number. It leaves an
    /// upload alone that has a garbage entry later than `due_ms`, or has none while garbage collection is paused.
    pub(super) async fn delete_unneeded(
        &self,
        key: &HeadKey,
        upload: UploadId,
        due_ms: u64,
    ) -> Result<u64, Error> {
        let (mut after, mut deleted) = (None, 0);
        loop {
            let mut page = self.list_chunks(Some((key.bucket(), upload)), after).await?;
            if page.entries.is_empty() {
                return Ok(deleted);
            }
            // The head is read after the chunks were seen. An earlier read may predate the upload.
            let head = self.read_head(key).await?;
            if head.garbage.iter().any(|entry| entry.upload == upload && entry.since_ms > due_ms) {
                return Ok(deleted);
            }
            if self.is_gc_paused() && head.garbage.iter().all(|entry| entry.upload != upload) {
                return Ok(deleted);
            }
            // A garbage entry only names an upload. A version may still use some of its pieces.
            let needed = self.needed(key, &head, upload).await?;
            let mut unneeded = Vec::new();
            for entry in &page.entries {
                // A client can name another key's upload id, so only the chunk itself says which head decides.
                let (chunk, owner) = ChunkKey::of_entry(entry)?;
                if owner == *key && !needed.has(chunk) {
                    unneeded.push(chunk);
                }
            }
            deleted += unneeded.len() as u64;
            let deletes = stream::iter(unneeded).map(|chunk| self.write_chunk(chunk, Chunk::tombstone()));
            deletes.buffer_unordered(DELETES_AT_ONCE).boxed().try_collect::<()>().await?;
            after = page.entries.pop();
            if !page.more {
                return Ok(deleted);
            }
        }
    }

    pub(super) async fn needed(&self, key: &HeadKey, head: &Head, upload: UploadId) -> Result<Needed, Error> {
        // An open upload may yet commit any of its pieces.
        if head.upload(upload).is_some() {
            return Ok(Needed::All);
        }
        if let Some(blob) = head.blob(upload) {
            return Ok(Needed::Pieces([blob.piece.id].into()));
        }

        // Search the pages too: the head holds only some of the key's versions.
        let version = match self.find_by_upload(key, head, upload).await {
            // A lost page may have a version of any upload in its range.
            Err(Error::MissingData(_)) => return Ok(Needed::All),
            version => version?,
        };

        let mut needed = BTreeSet::new();
        if let Some(object) = version.and_then(|version| version.object) {
            match self.pieces(key, &object.content).await {
                Ok(pieces) => needed.extend(pieces.iter().map(|piece| piece.id)),
                // Without its manifest, any piece may belong to the version.
                Err(Error::Replaced | Error::MissingData(_)) => return Ok(Needed::All),
                Err(error) => return Err(error),
            }
            if let Content::Manifest(_, manifest) = &object.content {
                needed.insert(manifest.id);
            }
        }
        Ok(Needed::Pieces(needed))
    }
}
