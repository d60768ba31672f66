//! Scans of runs: a cursor per run, merged so that the newest version of each row wins.

use super::{
    block::Block,
    file::RunFile,
    index::{BlockIndex, Section},
    packing::{PackedRow, RowShape},
    set::{Run, RunSet, find_in},
};
use crate::{StoreError, stamp::Stamp, stored::is_of_rows};
use bytes::Bytes;
use std::{
    ops::{Bound, Range},
    sync::{Arc, atomic::Ordering::Relaxed},
};

/// A cursor reads as far ahead as it has come, within these bounds. Scans of indexes are often short, and start at 0.
const READ_AHEAD_BYTES: Range<u64> = 16 << 10..256 << 10;

/// The purpose of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScanMode {
    /// Uses the cache, and skips the rows, blocks and sections before a timestamp.
    Query(Stamp),
    /// Like `Query`, but the caller also sees the removed rows that cost the scan time.
    WithRemovals(Stamp),
    /// Bypasses the cache, and returns only the item versions with at least this stamp, even those that are hidden.
    Changes(Stamp),
    /// Bypasses the cache.
    Copy,
    /// Bypasses the cache, and also verifies the spare indexes.
    Verify,
}

impl ScanMode {
    fn is_query(self) -> bool {
        matches!(self, Self::Query(_) | Self::WithRemovals(_))
    }

    fn since(self) -> Stamp {
        match self {
            Self::Query(since) | Self::WithRemovals(since) | Self::Changes(since) => since,
            Self::Copy | Self::Verify => Stamp::OLDEST,
        }
    }

    /// Whether the scan reads a row with this stamp, or a block or section of which it is the highest.
    fn wants(self, stamp: Stamp) -> bool {
        stamp >= self.since() && !(stamp == Stamp::UNKNOWN && matches!(self, Self::Changes(_)))
    }
}

/// An ordered scan of several runs. It must not be used after an error.
pub(crate) struct MergedRows {
    /// Newest first.
    cursors: Vec<RunCursor>,
    pub(crate) mode: ScanMode,
    /// The uncompressed size of the older versions that the scan has passed.
    pub(super) hidden_bytes: u64,
}

impl MergedRows {
    /// Starts a scan. Blocks.
    pub(crate) fn new(
        runs: &RunSet,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
        mode: ScanMode,
    ) -> Result<Self, StoreError> {
        let start = match lower {
            Bound::Included(key) => Bytes::copy_from_slice(key),
            Bound::Excluded(key) => successor(key),
            Bound::Unbounded => Bytes::new(),
        };
        let end = match upper {
            Bound::Included(key) => Some(successor(key)),
            Bound::Excluded(key) => Some(Bytes::copy_from_slice(key)),
            Bound::Unbounded => None,
        };

        let cursors = runs.0.iter().rev().map(|run| RunCursor::new(run, &start, end.clone(), mode));

        Ok(Self { cursors: cursors.collect::<Result<_, _>>()?, mode, hidden_bytes: 0 })
    }

    /// Returns the lowest key that the scan has not passed.
    pub(super) fn next_key(&self) -> Option<&[u8]> {
        self.cursors.iter().filter_map(RunCursor::key).min()
    }

    /// Returns the size on disk of the blocks that the scan has reached.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.cursors.iter().map(|cursor| cursor.read_bytes).sum()
    }

    /// Fills `row` with the next row or removal marker. Returns `false` at the end. Blocks.
    pub(crate) fn next(&mut self, row: &mut PackedRow) -> Result<bool, StoreError> {
        let keys = self.cursors.iter().enumerate().filter_map(|(age, cursor)| Some((cursor.key()?, age)));
        let Some((_, age)) = keys.min() else { return Ok(false) };
        self.cursors[age].take(row)?;
        for older in &mut self.cursors[age + 1..] {
            if older.key() == Some(&row.key) {
                self.hidden_bytes += older.skip(row.is_removal())?;
            }
        }

        // A cursor may have skipped a newer version for its timestamp.
        let newer = self.cursors[..age].iter().map(|cursor| &cursor.run);
        let may_be_hidden = self.mode.is_query() && self.mode.since() > Stamp::OLDEST;
        if may_be_hidden && find_in::<StoreError>(newer, &row.key)?.is_some() {
            self.cursors[age].run.skipped_bytes.fetch_add(row.bytes(), Relaxed);
            row.shape = RowShape::REMOVED;
        }
        Ok(true)
    }
}

/// Returns the lowest key above `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// An ordered scan of one run.
struct RunCursor {
    run: Run,
    mode: ScanMode,
    start: Bytes,
    end: Option<Bytes>,
    file: usize,
    section: usize,
    /// The index of the current section, and the number of its next block.
    index: Option<(Arc<BlockIndex>, usize)>,
    /// `None` at the end.
    block: Option<Arc<Block>>,
    row: usize,
    key: Vec<u8>,
    /// The bytes of the current file from offset `buffer_at`.
    buffer: Vec<u8>,
    buffer_at: u64,
    read_bytes: u64,
}

impl RunCursor {
    fn new(run: &Run, start: &Bytes, end: Option<Bytes>, mode: ScanMode) -> Result<Self, StoreError> {
        let start = start.max(&run.floor).clone();
        let file = run.seek(&start);
        let mut cursor = Self {
            run: run.clone(),
            mode,
            file,
            section: run.files.get(file).map_or(0, |file| file.seek(&start)),
            start,
            end,
            index: None,
            block: None,
            row: 0,
            key: Vec::new(),
            buffer: Vec::new(),
            buffer_at: 0,
            read_bytes: 0,
        };

        if !cursor.is_past_end(&cursor.start)
            && let Some(block) = cursor.next_block()?
        {
            cursor.row = block.seek(&cursor.start, &mut cursor.key);
            cursor.block = Some(block);
            cursor.settle()?;
        }
        Ok(cursor)
    }

    fn key(&self) -> Option<&[u8]> {
        self.block.as_ref().map(|_| &self.key[..])
    }

    fn is_past_end(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_some_and(|end| **end <= *key)
    }

    /// Moves the current row to `row`, and advances.
    fn take(&mut self, row: &mut PackedRow) -> Result<(), StoreError> {
        if let Some(block) = &self.block {
            std::mem::swap(&mut row.key, &mut self.key);
            block.fill(self.row, row);
        }
        self.row += 1;
        self.settle()
    }

    /// Advances past a hidden row, and returns its size.
    fn skip(&mut self, is_removed: bool) -> Result<u64, StoreError> {
        let bytes = self.block.as_ref().map_or(0, |block| block.row_bytes(self.row));
        if is_removed && self.mode.is_query() {
            self.run.skipped_bytes.fetch_add(bytes, Relaxed);
        }
        self.row += 1;
        self.settle().map(|()| bytes)
    }

    /// Moves to the first wanted row from the current one on, and restores its key.
    fn settle(&mut self) -> Result<(), StoreError> {
        let since = self.mode.since();
        while let Some(block) = &self.block {
            if self.row == block.len() {
                self.block = self.next_block()?;
                self.row = 0;
            } else if since > Stamp::OLDEST && !self.mode.wants(block.stamp(self.row, &mut self.key)) {
                self.row += 1;
            } else {
                block.key(self.row, &mut self.key);
                if self.is_past_end(&self.key) {
                    self.block = None;
                }
                break;
            }
        }
        Ok(())
    }

    fn next_block(&mut self) -> Result<Option<Arc<Block>>, StoreError> {
        let files = Arc::clone(&self.run.files);
        while let Some(file) = files.get(self.file) {
            let Some(section) = file.sections.get(self.section) else {
                self.file += 1;
                self.section = 0;
                self.buffer.clear();
                continue;
            };
            if self.is_past_end(&section.first) {
                break;
            }

            if self.mode.wants(section.stamp)
                && let Some(block) = self.next_block_of(file, section)?
            {
                return Ok(Some(block));
            }
            self.section += 1;
        }
        Ok(None)
    }

    fn next_block_of(&mut self, file: &RunFile, section: &Section) -> Result<Option<Arc<Block>>, StoreError> {
        let is_cached = self.mode.is_query();
        let (index, next) = match self.index.take() {
            Some(current) => current,
            None => {
                let index = if is_cached {
                    file.index::<StoreError>(section)?
                } else {
                    Arc::new(file.read_index(section, 0)?)
                };
                let first = index.block_of(&self.start);
                (index, first)
            }
        };
        let Some(number) = (next..index.len()).find(|number| self.wants(&index, *number)) else {
            return Ok(None);
        };
        if number == 0 && self.mode == ScanMode::Verify {
            file.verify_indexes(section)?;
        }

        let extent = index.extent(section, number);
        let mut load = || self.load(file, section, &index, number);
        let block = if is_cached { file.block(section, extent.start, load)? } else { Arc::new(load()?) };
        self.read_bytes += extent.end - extent.start;
        self.index = Some((index, number + 1));
        Ok(Some(block))
    }

    fn wants(&self, index: &BlockIndex, block: usize) -> bool {
        self.mode.wants(index.stamp(block)) && !self.is_past_end(index.bound(block))
    }

    /// Reads a block, together with the wanted blocks that follow it.
    fn load(
        &mut self,
        file: &RunFile,
        section: &Section,
        index: &BlockIndex,
        number: usize,
    ) -> Result<Block, StoreError> {
        let extent = index.extent(section, number);
        if self.buffered(&extent).is_none() {
            let ahead_min = if is_of_rows(&section.first) { READ_AHEAD_BYTES.start } else { 0 };
            let limit = extent.end + self.read_bytes.clamp(ahead_min, READ_AHEAD_BYTES.end);
            let wanted = (number + 1..index.len()).take_while(|next| self.wants(index, *next));
            let ends = wanted.map(|next| index.extent(section, next).end).take_while(|end| *end <= limit);
            self.buffer = file.handle.read::<StoreError>(extent.start..ends.last().unwrap_or(extent.end))?;
            self.buffer_at = extent.start;
        }
        file.decode(extent.start, self.buffered(&extent).unwrap_or_default(), Block::decode)
    }

    fn buffered(&self, extent: &Range<u64>) -> Option<&[u8]> {
        let within = |offset: u64| usize::try_from(offset.checked_sub(self.buffer_at)?).ok();
        self.buffer.get(within(extent.start)?..within(extent.end)?)
    }
}
