//! Salvage of runs: rewrites each corrupt run file without its unreadable blocks.
//!
//! A lost row must not uncover an older version of itself. That could bring back deleted data, or let the node issue a
//! dot that covers a write which it no longer has. So the rewritten file has a removal marker for each older row that
//! the lost block may have hidden. The block's fingerprints identify those rows. Without any index, all older rows in the
//! file's key range are given up. The intact files are then rewritten too, so that merges can't destroy the only evidence.

use super::{
    block::Block,
    cursor::{MergedRows, ScanMode, successor},
    encoding::{open_frame, unless_corrupt},
    file::{RunFile, RunFileLayout},
    folder::RunShelf,
    index::{BlockIndex, Section, fingerprints},
    packing::PackedRow,
    set::{ListedRun, RunSet},
    writer::RunWriter,
};
use crate::{RowKey, StoreError, key, reading::open_error, tables::search_flipped_bit};
use bytes::Bytes;
use std::{
    ops::{Bound, Range},
    path::PathBuf,
    sync::Arc,
};

/// The bytes of a file's blocks in which a flipped bit is searched for in vain. Wider damage has another cause, and the
/// search would hold up flushes.
const SEARCHED_BYTES_MAX: usize = 32 << 10;

/// The result of [`repair`].
#[derive(Default)]
pub(crate) struct RepairedRuns {
    pub(crate) runs: RunSet,
    /// The key ranges in which rows may be missing.
    pub(crate) lost: Vec<Range<RowKey>>,
    pub(crate) replaced: ReplacedRuns,
}

/// The run files that a repair no longer uses.
#[derive(Default)]
pub(crate) struct ReplacedRuns {
    pub(crate) paths: Vec<PathBuf>,
    /// A whole file was unreadable, so `paths` has all former files, listed or not.
    pub(crate) is_all: bool,
}

/// Verifies the listed files, and writes replacements for the corrupt ones. Blocks for a long time.
pub(crate) fn repair(shelf: &RunShelf, listed: &[ListedRun]) -> Result<RepairedRuns, StoreError> {
    // All listed ids must be known before a new one is drawn.
    let open_all = |run: &ListedRun| run.files.iter().map(|layout| open(shelf, *layout)).collect();
    let opened: Vec<Vec<_>> = listed.iter().map(open_all).collect::<Result<_, _>>()?;

    let mut repaired = RepairedRuns::default();
    let replaces_all = opened.iter().flatten().any(Option::is_none);
    if replaces_all {
        repaired.replaced = ReplacedRuns { paths: shelf.paths().map_err(open_error)?, is_all: true };
    }

    for (number, (run, opened)) in listed.iter().zip(opened).enumerate() {
        // The output of an unfinished merge must stay below the keys that later steps append.
        let inputs = listed.get(number + 1).filter(|next| run.floor.is_empty() && !next.floor.is_empty());
        let run_end = inputs.map(|inputs| inputs.floor.clone());
        let mut files: Vec<Arc<RunFile>> = Vec::new();
        let mut garbage_bytes = 0;
        for (index, (layout, file)) in run.files.iter().zip(&opened).enumerate() {
            if let Some(file) = file
                && !replaces_all
                && unless_corrupt(verify_file(file))?.is_some()
            {
                files.push(Arc::clone(file));
                continue;
            }

            repaired.replaced.paths.extend((!replaces_all).then(|| shelf.path(layout.id)));
            let writer = RunWriter::new(shelf, shelf.folder.file_bytes_max(repaired.runs.bytes()));
            let mut copy = FileRepair {
                writer,
                floor: &run.floor,
                repaired: &mut repaired,
                garbage_bytes: 0,
                searched_bytes: 0,
            };
            match file {
                Some(file) => {
                    file.sections.iter().try_for_each(|section| copy.copy_section(file, section))?
                }
                None => {
                    let start = files.last().map(|before| successor(before.last())).unwrap_or_default();
                    let next = opened[index..].iter().flatten().next().map(|next| next.first());
                    copy.give_up(&start, next.or(run_end.as_deref()), &|_| true)?;
                }
            }
            garbage_bytes += copy.garbage_bytes;
            files.extend(copy.writer.finish()?);
        }

        let mut run = run.with_files(files.into());
        run.garbage_bytes += garbage_bytes;
        repaired.runs.0.push(run);
    }
    Ok(repaired)
}

/// Returns the first corruption in each listed file. Blocks for a long time.
pub(crate) fn verify(shelf: &RunShelf, listed: &[ListedRun]) -> Result<Vec<String>, StoreError> {
    let mut findings = Vec::new();
    for layout in listed.iter().flat_map(|run| &run.files) {
        match RunFile::open(shelf, *layout, 0).and_then(|file| verify_file(&file)) {
            Err(StoreError::Damaged(why)) => findings.push(why),
            verified => verified?,
        }
    }
    Ok(findings)
}

fn open(shelf: &RunShelf, layout: RunFileLayout) -> Result<Option<Arc<RunFile>>, StoreError> {
    let opened = match RunFile::open(shelf, layout, 0) {
        Err(StoreError::Damaged(_)) => RunFile::open(shelf, layout, 1),
        opened => opened,
    };
    unless_corrupt(opened.map(Arc::new))
}

fn verify_file(file: &RunFile) -> Result<(), StoreError> {
    for section in &file.sections {
        file.verify_indexes(section)?;
        let index = file.read_index(section, 0)?;
        let blocks =
            file.handle.read::<StoreError>(section.offset..index.extent(section, index.len() - 1).end)?;

        let mut rest = &blocks[..];
        for extent in (0..index.len()).map(|block| index.extent(section, block)) {
            let frame = rest.split_off(..extent.clone().count()).unwrap_or_default();
            file.decode(extent.start, frame, Block::decode)?;
        }
    }
    Ok(())
}

/// The rewriting of one file. `repaired` has the older runs.
struct FileRepair<'a> {
    writer: RunWriter,
    floor: &'a [u8],
    repaired: &'a mut RepairedRuns,
    garbage_bytes: u64,
    searched_bytes: usize,
}

impl FileRepair<'_> {
    fn copy_section(&mut self, file: &RunFile, section: &Section) -> Result<(), StoreError> {
        let copies =
            [unless_corrupt(file.read_index(section, 0))?, unless_corrupt(file.read_index(section, 1))?];
        let section_end = successor(&section.last);
        let Some(index) = copies.iter().flatten().next() else {
            return self.give_up(&section.first, Some(&section_end), &|_| true);
        };

        let mut row = PackedRow::default();
        for number in 0..index.len() {
            let Some(block) = self.read_corrected(file, index.extent(section, number))? else {
                let start = index.bound(number).max(&section.first);
                let end = if number + 1 < index.len() { index.bound(number + 1) } else { &section_end };
                let rows = index.filter(number).len();
                self.give_up(start, Some(end), &|key| is_listed(&copies, number, rows, key))?;
                continue;
            };
            for index in block.seek(self.floor, &mut row.key)..block.len() {
                block.key(index, &mut row.key);
                block.fill(index, &mut row);
                self.writer.push(&mut row)?;
            }
        }
        Ok(())
    }

    /// Records a key range as lost, and removes the older rows in it that `was_hidden` selects.
    fn give_up(
        &mut self,
        start: &[u8],
        end: Option<&[u8]>,
        was_hidden: &dyn Fn(&[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let start = start.max(self.floor);
        if end.is_some_and(|end| end <= start) {
            return Ok(());
        }
        self.repaired.lost.push(lowest_key_from(start)..end.map_or(RowKey::MAX, lowest_key_from));

        let upper = end.map_or(Bound::Unbounded, Bound::Excluded);
        let mut older = MergedRows::new(&self.repaired.runs, Bound::Included(start), upper, ScanMode::Copy)?;
        let mut row = PackedRow::default();
        let mut marker = PackedRow::default();
        while older.next(&mut row)? {
            if !row.is_removal() && was_hidden(&row.key) {
                marker.pack(&row.key, None);
                self.garbage_bytes += row.bytes() + marker.bytes();
                self.writer.push(&mut marker)?;
            }
        }
        Ok(())
    }

    /// Returns a block, unless it is unreadable or more than one of its bits is flipped.
    fn read_corrected(&mut self, file: &RunFile, extent: Range<u64>) -> Result<Option<Block>, StoreError> {
        let Some(mut frame) = unless_corrupt(file.handle.read::<StoreError>(extent.clone()))? else {
            return Ok(None);
        };
        let is_intact = |frame: &[u8]| open_frame(file.layout.id, extent.start, frame).is_some();
        if !is_intact(&frame)
            && self.searched_bytes + frame.len() <= SEARCHED_BYTES_MAX
            && !search_flipped_bit(&mut frame, is_intact)
        {
            self.searched_bytes += frame.len();
        }
        unless_corrupt(file.decode(extent.start, &frame, Block::decode))
    }
}

/// Returns whether one of a block's `rows` has the fingerprints of `key` in all readable copies of the index.
fn is_listed(copies: &[Option<BlockIndex>], block: usize, rows: usize, key: &[u8]) -> bool {
    let wanted = fingerprints(key);
    (0..rows).any(|row| {
        let mut pairs = copies.iter().zip(wanted);
        pairs.all(|(copy, wanted)| {
            copy.as_ref().is_none_or(|index| index.filter(block).get(row) == Some(&wanted))
        })
    })
}

/// Returns the lowest row key at or above a bound, which may end within the table or position.
fn lowest_key_from(bound: &[u8]) -> RowKey {
    let mut padded = bound.to_vec();
    padded.resize(bound.len().max(key::PREFIX_BYTES), 0);
    key::decode(&Bytes::from(padded)).expect("the key has a table and a position")
}
