//! A run file, open for reading.
//!
//! ```text
//! blocks | block indexes, section list | padding to a page | block indexes, section list | footer
//! ```
//!
//! Each block, index and list is a frame with a checksum. The two copies share no page, so one bad sector never hides
//! which rows it has destroyed. The footer repeats the [`RunFileLayout`] for tools that lack the data file.

use super::{
    block::Block,
    encoding::{Decoder, open_frame, put_number},
    folder::{CachedFrame, RunFolder, RunShelf},
    handle::RunHandle,
    index::{BlockIndex, COPIES, Section},
};
use crate::{StoreError, reading::ReadMode, stored::is_of_rows};

use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
};

const PAGE_BYTES: u64 = 4096;
/// Fits any encoded layout.
pub(super) const FOOTER_BYTES: usize = 40;

/// The identity of a run file, and the sizes of its parts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RunFileLayout {
    pub(super) id: u64,
    pub(super) block_bytes: u64,
    /// The size of one copy of the block indexes.
    pub(super) index_bytes: u64,
    pub(super) list_bytes: u64,
}

impl RunFileLayout {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.id, self.block_bytes, self.index_bytes, self.list_bytes] {
            put_number(out, number);
        }
    }

    pub(super) fn decode(input: &mut Decoder<'_>) -> Option<Self> {
        Some(Self {
            id: input.number()?,
            block_bytes: input.number()?,
            index_bytes: input.number()?,
            list_bytes: input.number()?,
        })
    }

    pub(super) fn copy_at(&self, copy: usize) -> u64 {
        match copy {
            0 => self.block_bytes,
            _ => (self.block_bytes + self.index_bytes + self.list_bytes).next_multiple_of(PAGE_BYTES),
        }
    }

    pub(super) fn index(&self, copy: usize, section: &Section) -> Range<u64> {
        self.copy_at(copy) + section.index.start..self.copy_at(copy) + section.index.end
    }

    pub(super) fn list(&self, copy: usize) -> Range<u64> {
        let start = self.copy_at(copy) + self.index_bytes;
        start..start + self.list_bytes
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.list(COPIES - 1).end + FOOTER_BYTES as u64
    }
}

/// An immutable file with at least one row.
pub(crate) struct RunFile {
    pub(super) folder: Arc<RunFolder>,
    pub(crate) handle: RunHandle,
    pub(super) layout: RunFileLayout,
    pub(super) sections: Vec<Section>,
    /// The size of the rows before compression.
    pub(super) row_bytes: u64,
    /// The offsets of the blocks that may be in the cache, which they must leave with the file.
    pub(super) cached_blocks: Mutex<BTreeSet<u64>>,
}

impl RunFile {
    /// Opens a file by one copy of its section list. A missing file counts as corrupt. Blocks.
    pub(super) fn open(shelf: &RunShelf, layout: RunFileLayout, copy: usize) -> Result<Self, StoreError> {
        let folder = Arc::clone(&shelf.folder);
        // The id of a missing file must not be reused while a list names it.
        folder.next_id.fetch_max(layout.id + 1, Relaxed);

        let mut file = Self {
            handle: RunHandle::new(&folder, shelf.path(layout.id)),
            folder,
            layout,
            sections: Vec::new(),
            row_bytes: 0,
            cached_blocks: Mutex::default(),
        };
        file.sections = file.read::<_, StoreError>(layout.list(copy), Section::decode_all)?;
        file.row_bytes = file.sections.iter().map(|section| section.row_bytes).sum();
        Ok(file)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.layout.file_bytes()
    }

    /// Estimates the memory of all block indexes. Decoding enlarges them by a quarter.
    pub(crate) fn index_memory_bytes(&self) -> u64 {
        self.layout.index_bytes * 5 / 4
    }

    pub(super) fn first(&self) -> &[u8] {
        &self.sections[0].first
    }

    pub(super) fn last(&self) -> &[u8] {
        &self.sections[self.sections.len() - 1].last
    }

    /// Returns the number of the first section that ends at or after `key`.
    pub(super) fn seek(&self, key: &[u8]) -> usize {
        self.sections.partition_point(|section| *section.last < *key)
    }

    pub(super) fn cached_index(&self, section: &Section) -> Option<Arc<BlockIndex>> {
        match self.folder.cache.get(&self.index_key(section))? {
            CachedFrame::Index(index) => Some(index),
            CachedFrame::Block(_) => None,
        }
    }

    pub(super) fn cache_index(&self, section: &Section, index: &Arc<BlockIndex>) {
        self.folder.cache.insert(self.index_key(section), CachedFrame::Index(Arc::clone(index)));
    }

    fn index_key(&self, section: &Section) -> (u64, u64) {
        (self.layout.id, self.layout.index(0, section).start)
    }

    /// Returns a block index through the cache.
    pub(super) fn index<E: ReadMode>(&self, section: &Section) -> Result<Arc<BlockIndex>, E> {
        if let Some(index) = self.cached_index(section) {
            return Ok(index);
        }

        let index = Arc::new(self.read::<_, E>(self.layout.index(0, section), BlockIndex::decode)?);
        self.folder.index_reads.fetch_add(1, Relaxed);
        self.cache_index(section, &index);
        Ok(index)
    }

    /// Reads one copy of a block index from disk. Blocks.
    pub(super) fn read_index(&self, section: &Section, copy: usize) -> Result<BlockIndex, StoreError> {
        self.read(self.layout.index(copy, section), BlockIndex::decode)
    }

    /// Returns the block at `offset` from a cache, or else from `load`.
    pub(super) fn block<E>(
        &self,
        section: &Section,
        offset: u64,
        load: impl FnOnce() -> Result<Block, E>,
    ) -> Result<Arc<Block>, E> {
        if is_of_rows(&section.first) {
            return self.folder.recent_block((self.layout.id, offset), load);
        }
        if let Some(CachedFrame::Block(block)) = self.folder.cache.get(&(self.layout.id, offset)) {
            return Ok(block);
        }

        let block = Arc::new(load()?);
        self.cached_blocks.lock().insert(offset);
        self.folder.cache.insert((self.layout.id, offset), CachedFrame::Block(Arc::clone(&block)));
        Ok(block)
    }

    /// Verifies both copies of a section's index, and with the first section both lists. Blocks.
    pub(super) fn verify_indexes(&self, section: &Section) -> Result<(), StoreError> {
        for copy in 0..COPIES {
            self.read_index(section, copy)?;
            if section.offset == 0 {
                self.read::<_, StoreError>(self.layout.list(copy), Section::decode_all)?;
            }
        }
        Ok(())
    }

    /// Reads, verifies and decodes a frame.
    pub(super) fn read<T, E: ReadMode>(
        &self,
        extent: Range<u64>,
        decode: fn(&[u8]) -> Option<T>,
    ) -> Result<T, E> {
        let frame = self.handle.read::<E>(extent.clone())?;
        Ok(self.decode(extent.start, &frame, decode)?)
    }

    /// Verifies and decodes the frame that was read from `offset`.
    pub(super) fn decode<T>(
        &self,
        offset: u64,
        frame: &[u8],
        decode: fn(&[u8]) -> Option<T>,
    ) -> Result<T, StoreError> {
        open_frame(self.layout.id, offset, frame).and_then(decode).ok_or_else(|| {
            StoreError::Damaged(format!(
                "a checksum does not match at byte {offset} of {}",
                self.handle.path.display()
            ))
        })
    }
}

impl Drop for RunFile {
    fn drop(&mut self) {
        for section in &self.sections {
            self.folder.cache.remove(&self.index_key(section));
        }
        for offset in &*self.cached_blocks.get_mut() {
            self.folder.cache.remove(&(self.layout.id, *offset));
        }
    }
}

/// Returns the offsets of the intact block that has `key`, if `file` is a run file.
#[cfg(feature = "testing")]
pub(crate) fn locate_block(file: &[u8], key: &[u8]) -> Option<Range<u64>> {
    let layout = RunFileLayout::decode(&mut Decoder(file.last_chunk::<FOOTER_BYTES>()?))?;
    if layout.block_bytes.max(layout.index_bytes).max(layout.list_bytes) > file.len() as u64 {
        return None;
    }
    let payload = |extent: Range<u64>| {
        let frame = file.get(usize::try_from(extent.start).ok()?..usize::try_from(extent.end).ok()?)?;
        open_frame(layout.id, extent.start, frame)
    };

    let sections = Section::decode_all(payload(layout.list(0))?)?;
    let section = sections.iter().find(|section| *key <= *section.last)?;
    let index = BlockIndex::decode(payload(layout.index(0, section))?)?;
    let extent = index.extent(section, index.block_of(key));
    Block::decode(payload(extent.clone())?)?.get(key).map(|_| extent)
}
