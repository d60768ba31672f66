//! Writes rows in key order to new run files. A writer that is dropped before it finishes deletes its files.

use super::{
    block::{self, BLOCK_ROWS_MAX},
    encoding::{CHECKSUM_BYTES, put_frame},
    file::{FOOTER_BYTES, RunFile, RunFileLayout},
    folder::RunShelf,
    handle::RunHandle,
    index::{BlockIndex, COPIES, Section},
    packing::PackedRow,
};
use crate::{
    StoreError, key::table_and_position, log::io_error, reading::open_error, stamp::Stamp, stored::is_of_rows,
};
use parking_lot::Mutex;
use rondel_env::File;
use std::{path::PathBuf, sync::Arc};

/// The compressed size that blocks aim at. A lookup reads and expands one block.
const BLOCK_BYTES: u64 = 7 << 10;
/// Bounds the expanded size of a block whose rows compress well.
const BLOCK_ROW_BYTES_MAX: u64 = 24 << 10;
/// This many adjacent index entries with keys of one length are worth a block of their own.
const ALIKE_ENTRIES_MIN: usize = 32;
/// A section ends at this size of its index, or of its blocks.
const INDEX_BYTES_MAX: usize = 3_800;
const SECTION_BYTES_MAX: u64 = 1 << 20;
/// Bytes per write, each followed by writeback, because an fsync of the log waits for all queued disk writes.
const WRITE_BYTES: usize = 512 << 10;

/// A writer of one run, or of a part of it.
pub(crate) struct RunWriter {
    shelf: RunShelf,
    file_bytes_max: u64,
    /// The first `row_count` rows form the next block. The others are kept for their buffers.
    rows: Vec<PackedRow>,
    row_count: usize,
    row_bytes: u64,
    /// The size of rows that is expected to compress to [`BLOCK_BYTES`].
    row_bytes_max: u64,
    draft: Option<DraftFile>,
    complete: Vec<Arc<RunFile>>,
    created: Vec<PathBuf>,
}

impl RunWriter {
    pub(crate) fn new(shelf: &RunShelf, file_bytes_max: u64) -> Self {
        Self {
            shelf: shelf.clone(),
            file_bytes_max,
            rows: Vec::new(),
            row_count: 0,
            row_bytes: 0,
            row_bytes_max: 3 * BLOCK_BYTES / 2,
            draft: None,
            complete: Vec::new(),
            created: Vec::new(),
        }
    }

    /// Appends a row whose key is above all earlier ones, and leaves spare buffers in `row`. Blocks.
    pub(crate) fn push(&mut self, row: &mut PackedRow) -> Result<(), StoreError> {
        if let Some(previous) = self.rows[..self.row_count].last() {
            assert!(previous.key < row.key, "the rows of a run are sorted");
            if !is_same_table(&previous.key, &row.key) {
                self.write_block()?;
            }
        }

        // A listing of changes skips the blocks with this stamp, so only 0.1.5 may have written them.
        if row.stamp == Stamp::UNKNOWN && is_of_rows(&row.key) {
            row.stamp = Stamp::UNNUMBERED;
        }
        if self.rows.len() == self.row_count {
            self.rows.push(PackedRow::default());
        }
        self.row_bytes += row.bytes();
        std::mem::swap(&mut self.rows[self.row_count], row);
        self.row_count += 1;

        if self.row_count == BLOCK_ROWS_MAX || self.row_bytes >= self.row_bytes_max {
            self.write_block()?;
            if self.draft.as_ref().is_some_and(|draft| draft.len() >= self.file_bytes_max) {
                self.complete_file()?;
            }
        }
        Ok(())
    }

    pub(super) fn has_complete_file(&self) -> bool {
        !self.complete.is_empty()
    }

    /// Makes the files and their names durable, and returns them. There is none without rows. Blocks.
    pub(crate) fn finish(mut self) -> Result<Vec<Arc<RunFile>>, StoreError> {
        if self.row_count > 0 {
            self.write_block()?;
        }
        self.complete_file()?;
        if self.has_complete_file() {
            self.shelf.folder.disk.sync_dir(&self.shelf.folder.directory).map_err(open_error)?;
        }

        self.created.clear();
        Ok(std::mem::take(&mut self.complete))
    }

    fn write_block(&mut self) -> Result<(), StoreError> {
        let mut draft = match self.draft.take() {
            Some(draft) => draft,
            None => {
                let id = self.shelf.new_id();
                self.created.push(self.shelf.path(id));
                DraftFile::create(&self.shelf, id)?
            }
        };
        let mut bytes = 0;
        for rows in split_unlike_entries(&self.rows[..self.row_count]) {
            bytes += draft.push_block(rows)?;
        }

        self.draft = Some(draft);
        self.row_bytes_max = (self.row_bytes * BLOCK_BYTES / bytes).clamp(BLOCK_BYTES, BLOCK_ROW_BYTES_MAX);
        self.row_count = 0;
        self.row_bytes = 0;
        Ok(())
    }

    fn complete_file(&mut self) -> Result<(), StoreError> {
        if let Some(draft) = self.draft.take() {
            self.complete.push(Arc::new(draft.complete()?));
        }
        Ok(())
    }
}

impl Drop for RunWriter {
    fn drop(&mut self) {
        self.created.iter().for_each(|path| self.shelf.folder.remove(path));
    }
}

/// Separates long stretches of index entries with keys of one length from their neighbors.
///
/// One entry of another index, such as a tombstone's, would spoil the columns of a whole block. A delete would then take
/// more space than it frees.
fn split_unlike_entries(rows: &[PackedRow]) -> Vec<&[PackedRow]> {
    if !table_and_position(&rows[0].key).is_some_and(|(table, _)| table.holds_entries()) {
        return vec![rows];
    }

    let mut blocks = Vec::new();
    let mut mixed = 0..0;
    for alike in rows.chunk_by(|one, next| one.key.len() == next.key.len()) {
        let end = mixed.end + alike.len();
        if alike.len() >= ALIKE_ENTRIES_MIN {
            blocks.extend([&rows[mixed], alike]);
            mixed = end..end;
        } else {
            mixed.end = end;
        }
    }
    blocks.push(&rows[mixed]);
    blocks.retain(|block| !block.is_empty());
    blocks
}

/// A run file that is being written.
struct DraftFile {
    shelf: RunShelf,
    id: u64,
    handle: Arc<dyn File>,
    written_bytes: u64,
    unwritten: Vec<u8>,
    /// Each section with the copies of its index.
    sections: Vec<(Section, [Vec<u8>; COPIES])>,
}

impl DraftFile {
    fn create(shelf: &RunShelf, id: u64) -> Result<Self, StoreError> {
        let handle = shelf.folder.disk.open(&shelf.path(id), true).map_err(open_error)?;
        handle.disable_read_ahead();
        Ok(Self {
            shelf: shelf.clone(),
            id,
            handle,
            written_bytes: 0,
            unwritten: Vec::new(),
            sections: Vec::new(),
        })
    }

    fn len(&self) -> u64 {
        self.written_bytes + self.unwritten.len() as u64
    }

    /// Appends a block, and returns its size.
    fn push_block(&mut self, rows: &[PackedRow]) -> Result<u64, StoreError> {
        let offset = self.len();
        self.push_frame(&block::encode(rows))?;
        let bytes = self.len() - offset;

        let first = &rows[0].key[..];
        let open = self.sections.pop_if(|(section, [index, _])| {
            let has_room = index.len() < INDEX_BYTES_MAX && offset - section.offset < SECTION_BYTES_MAX;
            has_room && is_same_table(&section.first, first)
        });
        let (mut section, mut indexes) = open.unwrap_or_else(|| {
            (Section { first: first.into(), offset, ..Section::default() }, <_>::default())
        });

        let shared_bytes = section.last.iter().zip(first).take_while(|(a, b)| a == b).count();
        BlockIndex::encode_entry(&mut indexes, first.get(..=shared_bytes).unwrap_or(first), bytes, rows);
        section.last = rows[rows.len() - 1].key[..].into();
        for row in rows {
            section.stamp = section.stamp.max(row.stamp);
            section.row_bytes += row.bytes();
        }
        self.sections.push((section, indexes));
        Ok(bytes)
    }

    fn push_frame(&mut self, payload: &[u8]) -> Result<(), StoreError> {
        let offset = self.len();
        put_frame(&mut self.unwritten, self.id, offset, payload);
        if self.unwritten.len() >= WRITE_BYTES {
            self.write()?;
            self.handle.write_back().map_err(io_error)?;
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), StoreError> {
        self.handle.write_at(self.written_bytes, &self.unwritten).map_err(io_error)?;
        self.shelf.folder.writing.count(self.unwritten.len() as u64);
        self.written_bytes = self.len();
        self.unwritten.clear();
        Ok(())
    }

    fn complete(mut self) -> Result<RunFile, StoreError> {
        let (mut sections, indexes): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.sections).into_iter().unzip();
        let mut layout = RunFileLayout { id: self.id, block_bytes: self.len(), ..RunFileLayout::default() };
        let mut list = Vec::new();
        for (section, [index, _]) in sections.iter_mut().zip(&indexes) {
            section.index = layout.index_bytes..layout.index_bytes + (CHECKSUM_BYTES + index.len()) as u64;
            layout.index_bytes = section.index.end;
            section.encode(&mut list);
        }
        layout.list_bytes = (CHECKSUM_BYTES + list.len()) as u64;

        for copy in 0..COPIES {
            let padding = self.len()..layout.copy_at(copy);
            self.unwritten.extend(padding.map(|_| 0));
            indexes.iter().try_for_each(|copies| self.push_frame(&copies[copy]))?;
            self.push_frame(&list)?;
        }
        let end = self.unwritten.len() + FOOTER_BYTES;
        layout.encode(&mut self.unwritten);
        self.unwritten.resize(end, 0);
        self.write()?;
        self.handle.sync().map_err(io_error)?;

        let row_bytes = sections.iter().map(|section| section.row_bytes).sum();
        let handle = RunHandle::new(&self.shelf.folder, self.shelf.path(self.id));
        handle.offer(self.handle);

        let file = RunFile {
            folder: self.shelf.folder,
            handle,
            layout,
            sections,
            row_bytes,
            cached_blocks: Mutex::default(),
        };
        // Every write probes the filters, except for those of index entries.
        for (section, [index, _]) in file.sections.iter().zip(&indexes) {
            if table_and_position(&section.first).is_some_and(|(table, _)| !table.holds_entries())
                && let Some(index) = BlockIndex::decode(index)
            {
                file.cache_index(section, &Arc::new(index));
            }
        }
        Ok(file)
    }
}

fn is_same_table(one: &[u8], other: &[u8]) -> bool {
    one.first_chunk::<4>() == other.first_chunk()
}
