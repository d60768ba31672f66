//! Salvage: copies the readable rows of a corrupt data file into a new file, and records which keys are lost.
//!
//! The unit of loss is a block or, in an uncompressed file, a leaf page. Every row of the last durable commit is either
//! copied, or lies in a lost key range that the new file records in the same commit.
//!
//! A file that is missing or truncated, or whose header or list of tables is unreadable, loses all its rows.

use super::{
    FORMAT_KEY, FORMAT_MAX, Layout, META, Tables, block,
    loss::{self, LOST_KEYS},
    manifest::LISTS,
    pages::{Leaf, LeafEntry, Pages, correct_bit},
};
use crate::{
    RowKey, StoreError,
    gaps::{FileLoss, GAPS_MARK, SALVAGED_MARK},
    key,
    runs::{self, ListedRun, RepairedRuns, ReplacedRuns},
    stored::Encoded,
};
use bytes::Bytes;
use redb::TableHandle as _;
use std::{collections::BTreeMap, ops::Range};

/// Bytes of rows per partial commit.
const PART_BYTES: usize = 256 << 10;

/// The keys and stored values of adjacent rows.
type Run = Vec<(Bytes, Bytes)>;

/// A corrupt data file whose list of tables is readable.
pub(crate) struct CorruptFile<'a> {
    pages: Pages<'a>,
    pub(crate) layout: Layout,
    pub(crate) marks: BTreeMap<String, u128>,
    /// What the file had lost before this corruption.
    loss: FileLoss,
    /// Empty if the rows are in a B-tree.
    runs: Vec<ListedRun>,
}

impl<'a> CorruptFile<'a> {
    /// Reads the file's metadata. If that is corrupt, `identity` replaces it, and the whole range counts as lost.
    /// Returns `None` if there is no usable metadata.
    pub(crate) fn open(
        pages: Pages<'a>,
        identity: Option<&[(&str, u128)]>,
    ) -> Result<Option<Self>, StoreError> {
        let layout = layout_of(&pages);
        let runs = if layout == Layout::Runs { read_run_list(&pages)? } else { Some(Vec::new()) };
        let Some(runs) = runs else { return Ok(None) };

        let Some(stored) = read_table(&pages, META.name(), Some(size_of::<u128>()))? else {
            let marks =
                identity.map(|marks| marks.iter().map(|(name, mark)| ((*name).to_owned(), *mark)).collect());
            return Ok(marks.map(|marks| Self { pages, layout, marks, loss: FileLoss::ALL, runs }));
        };

        let decode = |(name, mark): &(Bytes, Bytes)| {
            Some((str::from_utf8(name).ok()?.to_owned(), u128::from_le_bytes(*mark.first_chunk()?)))
        };
        let marks: BTreeMap<String, u128> = stored.iter().filter_map(decode).collect();
        if marks.get(FORMAT_KEY).is_none_or(|format| *format > FORMAT_MAX) {
            return Ok(None);
        }

        let keys = read_table(&pages, LOST_KEYS.name(), None)?;
        let loss = loss::decode(marks.get(GAPS_MARK).copied(), marks.get(SALVAGED_MARK).copied(), keys);
        Ok(Some(Self { pages, layout, marks, loss, runs }))
    }

    /// Durably fills the empty file `new`, which is file `number` of `files`. `is_plausible` rejects keys that were
    /// never written to the file.  Blocks for a long time.
    pub(crate) fn copy_to(
        mut self,
        new: &Tables,
        (number, files): (usize, usize),
        is_plausible: &dyn Fn(&[u8]) -> bool,
    ) -> Result<ReplacedRuns, StoreError> {
        let (lost, replaced) = if self.layout == Layout::Runs {
            let RepairedRuns { runs, lost, replaced } = runs::repair(new.shelf(), &self.runs)?;
            new.adopt_runs(runs)?;
            (lost, replaced)
        } else {
            (self.copy_tree(new, is_plausible)?, ReplacedRuns::default())
        };

        for keys in lost {
            self.loss.add(keys, number, files);
        }
        if let Some(format) = self.marks.get(FORMAT_KEY) {
            new.raise_format(*format)?;
        }
        new.adopt_marks(self.marks, &self.loss)?;
        Ok(replaced)
    }

    /// Copies the readable rows of a B-tree, and returns the key ranges of the others.
    fn copy_tree(
        &self,
        new: &Tables,
        is_plausible: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Vec<Range<RowKey>>, StoreError> {
        let mut copier = RowCopier {
            new,
            is_plausible,
            unwritten: Vec::new(),
            unwritten_bytes: 0,
            next: RowKey::MIN,
            hole: Hole::None,
            lost: Vec::new(),
        };
        self.pages.walk(self.layout.table().name(), None, &mut |leaf| match self.layout {
            Layout::Plain => copier.take_rows(&leaf),
            Layout::Blocks | Layout::Runs => copier.take_blocks(&leaf),
        })?;
        copier.close_hole(RowKey::MAX);
        copier.write()?;

        Ok(copier.lost)
    }
}

/// Returns the file offsets of the block that holds a row or, in an uncompressed file, of the row's stored value.
#[cfg(feature = "testing")]
#[must_use]
pub fn locate_block(file: &[u8], at: &RowKey) -> Option<Range<u64>> {
    if let Some(block) = runs::locate_block(file, &key::encode(at)) {
        return Some(block);
    }

    let read_at = |offset: u64, out: &mut [u8]| {
        let mut rest = usize::try_from(offset).ok().and_then(|offset| file.get(offset..)).unwrap_or_default();
        std::io::Read::read_exact(&mut rest, out)
    };
    let pages = Pages::open(&read_at, file.len() as u64).ok()??;
    let layout = layout_of(&pages);
    let key = key::encode(at);
    let holds_row = |entry: &&LeafEntry<'_>| match layout {
        Layout::Plain => key == entry.key,
        Layout::Runs => false,
        Layout::Blocks => block::decode(entry.key, entry.value)
            .is_ok_and(|rows| block::split_at_key(&rows, &key).1.is_some()),
    };

    let mut found = None;
    let walked = pages.walk(layout.table().name(), None, &mut |leaf| {
        if let Some(entry) = leaf.entries.iter().find(|entry| key <= entry.key).filter(holds_row) {
            found = Some(entry.offset..entry.offset + entry.value.len() as u64);
        }
        Ok(())
    });
    walked.ok().and(found)
}

/// Copies runs of rows in key order, and collects the key ranges of the holes between them.
struct RowCopier<'a> {
    new: &'a Tables,
    is_plausible: &'a dyn Fn(&[u8]) -> bool,
    unwritten: Run,
    unwritten_bytes: usize,
    /// The lowest key after all copied rows.
    next: RowKey,
    hole: Hole,
    lost: Vec<Range<RowKey>>,
}

/// The unreadable rows after the last copied one.
enum Hole {
    None,
    /// They may reach up to the next readable row.
    Open,
    /// They end with a block that is stored under this key. Without this bound, the losses of adjacent blocks on two
    /// replicas would overlap.
    Through(RowKey),
}

impl RowCopier<'_> {
    fn take_rows(&mut self, leaf: &Leaf<'_>) -> Result<(), StoreError> {
        if !leaf.is_verified {
            self.hole = Hole::Open;
            return Ok(());
        }

        // redb gives a page a new checksum whenever it changes, even if one of its keys is corrupt by then.
        for (index, entry) in leaf.entries.iter().enumerate() {
            let is_in_order = leaf.entries.get(index + 1).is_none_or(|next| entry.key < next.key);
            if is_in_order && (self.is_plausible)(entry.key) {
                self.take(vec![owned(entry)])?;
            } else {
                self.hole = Hole::Open;
            }
        }
        Ok(())
    }

    fn take_blocks(&mut self, leaf: &Leaf<'_>) -> Result<(), StoreError> {
        let blocks: Vec<_> = leaf.entries.iter().map(expand).collect();
        // If no block explains the page's wrong checksum, the page may be an obsolete one.
        if !leaf.is_verified && leaf.entries.iter().all(|entry| block::verify(entry.key, entry.value).is_ok())
        {
            self.hole = Hole::Open;
            return Ok(());
        }

        for (entry, rows) in leaf.entries.iter().zip(blocks) {
            match rows {
                Some(rows) => self.take(rows)?,
                None => {
                    let last = key::decode(&Bytes::copy_from_slice(entry.key));
                    self.hole =
                        last.filter(|_| (self.is_plausible)(entry.key)).map_or(Hole::Open, Hole::Through);
                }
            }
        }
        Ok(())
    }

    fn take(&mut self, rows: Run) -> Result<(), StoreError> {
        let [Some(first), Some(last)] = [rows.first(), rows.last()].map(|row| key::decode(&row?.0)) else {
            self.hole = Hole::Open;
            return Ok(());
        };
        if first < self.next {
            // A corrupt key has misdirected a write, so the file may have two versions of these rows.
            self.lost.push(first..last.successor());
            self.hole = Hole::Open;
        } else {
            self.close_hole(first);
            self.next = last.successor();
        }

        self.unwritten_bytes += rows.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        self.unwritten.extend(rows);
        if self.unwritten_bytes < PART_BYTES { Ok(()) } else { self.write() }
    }

    /// Records the current hole, if any, as lost. `readable` is the key of the row after it.
    fn close_hole(&mut self, readable: RowKey) {
        let between = self.next.clone()..readable;
        match std::mem::replace(&mut self.hole, Hole::None) {
            Hole::None => {}
            Hole::Through(last) if between.contains(&last) => self.lost.push(between.start..last.successor()),
            Hole::Through(_) | Hole::Open => self.lost.push(between),
        }
    }

    fn write(&mut self) -> Result<(), StoreError> {
        let part = self.new.begin_part()?;
        part.change(self.unwritten.iter().map(|(key, stored)| (key, Some(Encoded::Plain(stored)))))?;
        self.unwritten.clear();
        self.unwritten_bytes = 0;
        part.commit()
    }
}

/// Returns the rows of a block, unless more than one of its bits is flipped.
fn expand(entry: &LeafEntry<'_>) -> Option<Run> {
    let key_bytes = entry.key.len();
    let mut stored = [entry.key, entry.value].concat();
    correct_bit(&mut stored, |stored| block::verify(&stored[..key_bytes], &stored[key_bytes..]).is_ok());
    let expanded = Bytes::from(block::decode(&stored[..key_bytes], &stored[key_bytes..]).ok()?);

    let mut rows = Vec::new();
    let mut rest = &expanded[..];
    while let Some((key, value, after)) = block::split_row(rest) {
        rows.push((expanded.slice_ref(key), expanded.slice_ref(value)));
        rest = after;
    }
    Some(rows)
}

fn layout_of(pages: &Pages<'_>) -> Layout {
    [Layout::Runs, Layout::Blocks]
        .into_iter()
        .find(|layout| pages.has_table(layout.table().name()))
        .unwrap_or_default()
}

fn read_run_list(pages: &Pages<'_>) -> Result<Option<Vec<ListedRun>>, StoreError> {
    for table in LISTS {
        let entries = read_table(pages, table.name(), None)?.unwrap_or_default();
        if let Some(runs) = entries.first().and_then(|(_, list)| ListedRun::decode_all(list)) {
            return Ok(Some(runs));
        }
    }
    Ok(None)
}

/// Returns the entries of a small table, or `None` if it is missing or corrupt.
fn read_table(pages: &Pages<'_>, table: &str, value_width: Option<usize>) -> Result<Option<Run>, StoreError> {
    let mut entries = Vec::new();
    let mut is_intact = pages.has_table(table);
    pages.walk(table, value_width, &mut |leaf| {
        is_intact &= leaf.is_verified;
        entries.extend(leaf.entries.iter().map(owned));
        Ok(())
    })?;
    Ok(is_intact.then_some(entries))
}

fn owned(entry: &LeafEntry<'_>) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(entry.key), Bytes::copy_from_slice(entry.value))
}
