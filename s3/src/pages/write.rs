//! Writes pages: spills the long lists of a head, and compacts pages that have dead versions.
//!
//! A page is written into an open upload. One command then swaps it in, unless what it replaces has changed: a version
//! may have got a legal hold meanwhile. A page goes to a majority of its owners. If only fallbacks had it, a restore
//! would give up its versions as lost.

use crate::{
    Bucket, Error, ObjectPart, Store, UploadId, Version,
    chunk::{Chunk, ChunkKey},
    head::{
        ATTEMPTS_MAX, Blob, Command, Context, EventPage, EventQueue, Head, HeadKey, OutboxChange, Page,
        PageSwap,
    },
    object::Piece,
    write::PutGuard,
};
use bytes::Bytes;
use rondel_core::{
    proto::{Msg, Wire as _, boxed},
    request::Need,
};
use std::{cmp::Reverse, time::Duration};

/// A page of this size gets no more versions.
const FULL_BYTES: u64 = 768 << 10;
/// The most heads that one node spills in the background. Others wait for their next write.
const SPILLS_AT_ONCE: usize = 16;
/// How long a head is left alone after a failed spill.
const SPILL_BACKOFF: Duration = Duration::from_secs(5);

impl Store {
    /// Gives up the versions of a key whose pages are lost, and returns their number. Until then, listings of the key's
    /// versions fail. The sweep then deletes their data.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if replicas are down, so that a page may still exist.
    #[boxed]
    pub async fn forget_lost_versions(&self, bucket: &Bucket, key: &str) -> Result<usize, Error> {
        self.forget_lost_pages(&HeadKey::new(bucket.id, key)?).await
    }

    #[boxed]
    pub(crate) async fn forget_lost_pages(&self, key: &HeadKey) -> Result<usize, Error> {
        let mut lost = Vec::new();
        for page in self.read_head(key).await?.pages {
            match self.read_page(key, &page).await {
                Ok(_) | Err(Error::Replaced) => {}
                Err(Error::MissingData(_)) => lost.push(page),
                Err(error) => return Err(error),
            }
        }

        let versions = lost.iter().map(Page::live_count).sum();
        if versions > 0 {
            self.replace_pages(key, lost, Vec::new(), Vec::new()).await?;
            tracing::warn!(key = key.key(), versions, "gave up S3 versions whose metadata is lost");
        }
        Ok(versions)
    }

    pub(crate) fn spill_in_background(&self, key: &HeadKey) {
        {
            let mut spilling = self.0.pages.spilling.lock();
            if spilling.len() >= SPILLS_AT_ONCE || spilling.contains(key) {
                return;
            }
            spilling.push(key.clone());
        }

        let store = self.clone();
        let key = key.clone();
        self.env().spawn("s3-spill", async move {
            if let Err(error) = store.spill(&key).await {
                tracing::debug!(key = key.key(), %error, "cannot move old S3 versions or events to a page");
                store.env().sleep(SPILL_BACKOFF).await;
            }
            store.0.pages.spilling.lock().retain(|other| *other != key);
        });
    }

    /// Moves versions and events to pages until the head's lists are short.
    #[boxed]
    pub(crate) async fn spill(&self, key: &HeadKey) -> Result<(), Error> {
        let list_max = self.page_sizes().list_max();
        for _ in 0..ATTEMPTS_MAX {
            let head = self.read_head(key).await?;
            let longest = head.longest_list();
            let spilled = match head.outbox.queues.iter().find(|queue| queue.events.len() == longest) {
                _ if longest <= list_max => break,
                Some(queue) => self.spill_events(key, queue).await,
                None => self.spill_versions(key, &head).await,
            };

            match spilled {
                // The next read shows what has happened.
                Ok(()) | Err(Error::Replaced | Error::Unknown) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Rewrites the page in this upload, if there is one, without its dead versions. A small neighbour is merged into it.
    #[boxed]
    pub(crate) async fn compact_page(&self, key: &HeadKey, upload: UploadId) -> Result<(), Error> {
        let pages = self.read_head(key).await?.pages;
        let Some(at) = pages.iter().position(|page| page.blob.upload == upload) else { return Ok(()) };

        let mut old = vec![pages[at].clone()];
        let mut versions = self.live_versions(key, &pages[at]).await?;
        let mut neighbours = pages.get(at + 1).into_iter().chain(pages[..at].last());
        if let Some(neighbour) = neighbours.find(|neighbour| self.has_room(&[&pages[at], neighbour]))
            && let Ok(more) = self.live_versions(key, neighbour).await
        {
            old.push(neighbour.clone());
            versions.extend(more);
        }
        self.replace_pages(key, old, versions, Vec::new()).await
    }

    /// Replaces the `old` pages, and the `moved` versions of the head, with pages of `versions` and `moved`.
    ///
    /// Fails with [`Error::Replaced`] if any of them has changed.
    #[boxed]
    pub(crate) async fn replace_pages(
        &self,
        key: &HeadKey,
        old: Vec<Page>,
        mut versions: Vec<Version>,
        moved: Vec<Version>,
    ) -> Result<(), Error> {
        versions.extend_from_slice(&moved);
        versions.sort_by_key(|version| Reverse(version.serial));

        let mut guards = Vec::new();
        let mut new = Vec::new();
        let mut runs = Vec::from_iter((!versions.is_empty()).then_some(versions));
        while let Some(mut run) = runs.pop() {
            // A page may exceed the full size by half before it is split.
            let encoded = run.encode();
            let is_oversized =
                run.len() > self.page_sizes().full * 3 / 2 || encoded.len() as u64 > FULL_BYTES * 3 / 2;
            if is_oversized && run.len() > 1 {
                runs.push(run.split_off(run.len() / 2));
                runs.push(run);
                continue;
            }

            let (blob, guard) = self.write_blob(key, encoded).await?;
            new.push(Page::new(blob, &run));
            guards.push(guard);
        }

        self.execute(key, Command::SwapPages(PageSwap { old, moved, new }), Context::default()).await?;
        guards.iter_mut().for_each(PutGuard::disarm);
        self.0.metrics.pages_written.increment(guards.len() as u64);
        Ok(())
    }

    /// Moves the largest group of old versions that belong into the same page, or between the same two.
    async fn spill_versions(&self, key: &HeadKey, head: &Head) -> Result<(), Error> {
        let place = |version: &Version| {
            let at = head.pages.partition_point(|page| page.oldest > version.serial);
            (at, head.pages.get(at).filter(|page| page.covers(version.serial)))
        };
        let old: Vec<Version> = head
            .versions
            .iter()
            .skip(self.page_sizes().kept)
            .filter(|version| !version.is_null && !head.is_pinned(version.serial))
            .cloned()
            .collect();
        let Some(moved) = old.chunk_by(|a, b| place(a) == place(b)).max_by_key(|group| group.len()) else {
            return Ok(());
        };

        let (at, covering) = place(&moved[0]);
        let mut neighbours = head.pages.get(at).into_iter().chain(head.pages[..at].last());
        let mut replaced = Vec::new();
        let mut versions = Vec::new();
        if let Some(page) = covering.or(neighbours.find(|page| self.has_room(&[page]))) {
            match self.live_versions(key, page).await {
                // An unreadable page must not block new versions.
                Err(Error::MissingData(_) | Error::Unavailable(_)) if covering.is_none() => {}
                live => {
                    versions = live?;
                    replaced.push(page.clone());
                }
            }
        }
        self.replace_pages(key, replaced, versions, moved.to_vec()).await
    }

    async fn spill_events(&self, key: &HeadKey, queue: &EventQueue) -> Result<(), Error> {
        let Some((first, last)) = queue.events.first().zip(queue.events.last()) else { return Ok(()) };
        let (blob, mut guard) = self.write_blob(key, queue.events.encode()).await?;

        let page =
            EventPage { blob, since_ms: first.time_ms, last: last.sequencer, len: queue.events.len() as u64 };
        self.change_outbox(key, OutboxChange::Spill { target: queue.target.clone(), page }).await?;
        guard.disarm();
        Ok(())
    }

    /// Writes a page as one chunk to a majority of its owners. On fallbacks alone it could be taken for lost.
    #[boxed]
    async fn write_blob(&self, key: &HeadKey, encoded: Bytes) -> Result<(Blob, PutGuard), Error> {
        let upload = self.new_upload_id();
        let guard = self.open_guarded(key, upload, Command::OpenPage(upload)).await?;

        let part = ObjectPart { number: 0, size: encoded.len() as u64, checksum: None };
        let piece = Piece { id: 0, chunk_bytes: u32::MAX, part };
        let at = ChunkKey { bucket: key.bucket(), upload, piece: piece.id, index: 0 };
        let chunk = Msg::new(&Chunk { key: key.key().to_owned(), bytes: encoded.into() });
        self.write_chunk_to(Need::Quorum, at, chunk).await?;
        Ok((Blob { upload, piece }, guard))
    }

    /// Whether one page with the live versions of all these would not be full.
    fn has_room(&self, pages: &[&Page]) -> bool {
        pages.iter().map(|page| page.live_count()).sum::<usize>() < self.page_sizes().full
            && pages.iter().map(|page| page.live_bytes()).sum::<u64>() < FULL_BYTES
    }
}
