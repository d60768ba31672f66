//! A head's list of pages: immutable runs of old versions, stored in chunks.
//!
//! A version is either in the head or live in one page. The ranges of pages do not overlap, but the head may have versions
//! within them. The newest, the current and the null version are always in the head. Commands change only versions in the head, so
//! an old version is first *recalled*: the head takes it back, and marks its place in the page as dead.
//!
//! So a delete writes no chunk, and works on a full disk. And a conditional put always meets the latest version,
//! because a delete that would remove the head's last one recalls the next. Each page takes about 130 bytes of the
//! head, which allows roughly ten million versions of a key.

use super::{Failure, Garbage, Head};
use crate::{UploadId, Version, object::Piece};
use rondel_core::wire;

/// The location of a page's data: the only piece of an upload.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct Blob {
    pub(crate) upload: UploadId,
    pub(crate) piece: Piece,
}

/// Describes an encoded `Vec<Version>`, newest first.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) blob: Blob,
    /// No live version has a greater serial.
    pub(crate) newest: u128,
    /// No live version has a smaller serial.
    pub(crate) oldest: u128,
    /// The least and the greatest upload that the versions refer to.
    uploads: Option<(UploadId, UploadId)>,
    len: u32,
    /// A bitmap of the positions that are dead. Trailing zeros are left out.
    dead: Vec<u8>,
}

/// Versions of a page with their positions. If the page has subjects of the command, they are among them.
#[wire(released = none)]
pub(crate) struct Recall {
    pub(crate) page: UploadId,
    pub(crate) versions: Vec<(u32, Version)>,
}

/// Replaces pages and versions of the head with new pages, if they are all unchanged.
#[wire(released = none)]
pub(crate) struct PageSwap {
    pub(crate) old: Vec<Page>,
    pub(crate) moved: Vec<Version>,
    /// Their uploads must be open, and are closed.
    pub(crate) new: Vec<Page>,
}

impl Page {
    pub(crate) fn new(blob: Blob, versions: &[Version]) -> Self {
        let uploads = || versions.iter().filter_map(Version::upload);
        Self {
            blob,
            newest: versions.first().map_or(0, Version::serial),
            oldest: versions.last().map_or(0, Version::serial),
            uploads: uploads().min().zip(uploads().max()),
            len: u32::try_from(versions.len()).unwrap_or(u32::MAX),
            dead: Vec::new(),
        }
    }

    pub(crate) fn covers(&self, serial: u128) -> bool {
        (self.oldest..=self.newest).contains(&serial)
    }

    pub(crate) fn may_refer_to(&self, upload: UploadId) -> bool {
        self.uploads.is_some_and(|(least, greatest)| (least..=greatest).contains(&upload))
    }

    pub(crate) fn live_count(&self) -> usize {
        (self.len - self.dead.iter().map(|bits| bits.count_ones()).sum::<u32>()) as usize
    }

    /// Estimates the encoded size of the live versions.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.blob.piece.part.size * self.live_count() as u64 / u64::from(self.len.max(1))
    }

    /// Returns the live ones of the page's stored versions, with their positions.
    pub(crate) fn live<'a>(&'a self, stored: &'a [Version]) -> impl Iterator<Item = (u32, &'a Version)> {
        (0..).zip(stored).filter(|(position, _)| self.is_live(*position))
    }

    fn is_live(&self, position: u32) -> bool {
        position < self.len
            && self.dead.get(position as usize / 8).is_none_or(|bits| bits & 1 << (position % 8) == 0)
    }

    /// Marks the live ones of these versions as dead, and returns them.
    fn take(&mut self, mut versions: Vec<(u32, Version)>) -> Vec<Version> {
        versions.retain(|(position, _)| self.is_live(*position));
        for (position, _) in &versions {
            let byte = *position as usize / 8;
            self.dead.resize(self.dead.len().max(byte + 1), 0);
            self.dead[byte] |= 1 << (position % 8);
        }

        let first_live = (0..self.len).find(|position| self.is_live(*position)).unwrap_or(0);
        let newer = versions.iter().filter(|(position, _)| *position < first_live);
        self.newest = newer.map(|(_, version)| version.serial - 1).fold(self.newest, u128::min);
        versions.into_iter().map(|(_, version)| version).collect()
    }
}

impl Head {
    /// Returns the page of versions or events that is stored in this upload.
    pub(crate) fn blob(&self, upload: UploadId) -> Option<&Blob> {
        let of_events = self.outbox.queues.iter().flat_map(|queue| &queue.pages).map(|page| &page.blob);
        self.pages.iter().map(|page| &page.blob).chain(of_events).find(|blob| blob.upload == upload)
    }

    /// Returns the page that may have this version, unless the head has it.
    pub(crate) fn page_of(&self, serial: u128) -> Option<&Page> {
        self.pages
            .iter()
            .find(|page| page.covers(serial))
            .filter(|_| self.version_by_serial(serial).is_none())
    }

    /// Returns the number of versions in the head that are newer than all pages.
    pub(crate) fn newer_than_pages(&self) -> usize {
        self.versions
            .partition_point(|version| self.pages.first().is_none_or(|page| version.serial > page.newest))
    }

    /// Returns the length of the longest list that pages can relieve.
    pub(crate) fn longest_list(&self) -> usize {
        self.outbox.queues.iter().map(|queue| queue.events.len()).fold(self.versions.len(), usize::max)
    }

    pub(super) fn has_latest(&self) -> bool {
        self.pages.is_empty() || self.newer_than_pages() > 0
    }

    /// Moves versions from pages into the head. Afterwards the key has a version of `subjects` only if the head has it.
    pub(crate) fn recall(
        &mut self,
        recalls: Vec<Recall>,
        subjects: &[Option<u128>],
        now_ms: u64,
    ) -> Result<(), Failure> {
        let mut pages = subjects.iter().flatten().filter_map(|serial| self.page_of(*serial));
        if pages.any(|page| recalls.iter().all(|recall| recall.page != page.blob.upload)) {
            return Err(Failure::NeedsRecall);
        }

        for Recall { page: upload, versions } in recalls {
            let Some(at) = self.pages.iter().position(|page| page.blob.upload == upload) else { continue };
            let taken = self.pages[at].take(versions);

            if self.pages[at].live_count() == 0 {
                self.pages.remove(at);
                self.release(upload, now_ms);
            } else if !taken.is_empty() && self.garbage.iter().all(|entry| entry.upload != upload) {
                // This entry makes the collector compact the page.
                self.garbage.push(Garbage { upload, is_released: false, since_ms: now_ms });
            }

            self.versions.extend(taken);
            self.versions.sort_by_key(|version| std::cmp::Reverse(version.serial));
        }
        Ok(())
    }

    pub(super) fn swap_pages(
        &mut self,
        PageSwap { old, moved, new }: PageSwap,
        now_ms: u64,
    ) -> Result<(), Failure> {
        if moved.iter().any(|version| self.is_pinned(version.serial)) {
            return Err(Failure::Conflict);
        }
        for version in moved {
            let at = self.versions.iter().position(|held| *held == version).ok_or(Failure::Conflict)?;
            self.versions.remove(at);
        }
        for page in old {
            let at = self.pages.iter().position(|held| *held == page).ok_or(Failure::Conflict)?;
            self.pages.remove(at);
            self.release(page.blob.upload, now_ms);
        }
        for page in new {
            self.close_upload(page.blob.upload)?;
            let at = self.pages.partition_point(|held| held.newest > page.newest);
            self.pages.insert(at, page);
        }

        let is_disjoint = self.pages.is_sorted_by(|newer, older| newer.oldest > older.newest);
        if is_disjoint && self.has_latest() { Ok(()) } else { Err(Failure::Conflict) }
    }

    pub(super) fn close_upload(&mut self, id: UploadId) -> Result<(), Failure> {
        self.upload(id).ok_or(Failure::Conflict)?;
        self.uploads.retain(|upload| upload.id != id);
        Ok(())
    }
}
