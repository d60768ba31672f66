//! Lookups and scans in a snapshot of one data file, in any layout.

use super::{
    block, guarded,
    layout::{Layout, entry_bytes},
};
use crate::{
    StoreError,
    descending::RewindBudget,
    runs::{MergedRows, PackedRow, RunSet, ScanMode},
    stamp::Stamp,
    stored::{InFile, Stored},
};
use bytes::Bytes;
use redb::{ReadOnlyTable, ReadableTable};
use std::{
    ops::{Bound, Range, RangeBounds},
    sync::Arc,
};

/// The rows as of one commit. Holding it keeps that commit's pages from reuse.
pub(crate) struct Snapshot {
    pub(super) table: ReadOnlyTable<&'static [u8], &'static [u8]>,
    pub(super) layout: Layout,
    /// The rows, unless `table` has them.
    pub(crate) runs: Option<Arc<RunSet>>,
}

/// The rows that a block of a B-tree counts as, so that a rewind need not decode it.
const ASSUMED_BLOCK_ROWS: usize = 32;

impl Snapshot {
    /// Returns the key in `keys` at which a [rewind](crate::descending) from their end stops. Blocks.
    pub(crate) fn rewind(
        &self,
        keys: Range<Bytes>,
        mut budget: RewindBudget,
        since: Stamp,
    ) -> Result<Bytes, StoreError> {
        if let Some(runs) = &self.runs {
            return runs.rewind(keys, budget, since);
        }

        let rows = if self.layout == Layout::Plain { 1 } else { ASSUMED_BLOCK_ROWS };
        guarded(|| {
            for entry in self.table.range(&keys.start[..]..&keys.end[..])?.rev() {
                let (key, value) = entry?;
                if budget.spend(rows, key.value().len() + value.value().len()) {
                    return Some(Bytes::copy_from_slice(key.value()))
                        .filter(|key| keys.contains(key))
                        .ok_or_else(misplaced);
                }
            }
            Ok(keys.start.clone())
        })
    }
}

/// Returns the row, if there is one.
pub(crate) fn get(snapshot: &Snapshot, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
    look_up(snapshot, key, Bytes::copy_from_slice)
}

/// Returns whether a point lookup finds the row.
pub(crate) fn has(snapshot: &Snapshot, key: &[u8]) -> Result<bool, StoreError> {
    Ok(look_up(snapshot, key, |_| ())?.is_some())
}

fn look_up<T>(snapshot: &Snapshot, key: &[u8], take: fn(&[u8]) -> T) -> Result<Option<T>, StoreError> {
    if let Some(runs) = &snapshot.runs {
        return Ok(runs.get::<StoreError>(key)?.as_deref().map(take));
    }
    guarded(|| match snapshot.layout {
        Layout::Plain => Ok(snapshot.table.get(key)?.map(|value| take(value.value()))),
        Layout::Blocks | Layout::Runs => {
            if let Some((last, block)) = snapshot.table.range(key..)?.next().transpose()? {
                let rows = block::decode(last.value(), block.value())?;
                match block::split_at_key(&rows, key) {
                    (_, None, []) => return Err(misplaced()),
                    ([], None, _) => {}
                    (_, value, _) => return Ok(value.map(take)),
                }
            }
            // The key lies between two blocks, unless a corrupt key has led the search past its block.
            verify_block_before(&snapshot.table, key).map(|()| None)
        }
    })
}

/// Verifies that a search for `key` has not skipped its block because of a corrupt B-tree key.
pub(super) fn verify_block_before(
    table: &impl ReadableTable<&'static [u8], &'static [u8]>,
    key: &[u8],
) -> Result<(), redb::Error> {
    match table.range(..key)?.next_back().transpose()? {
        Some((last, _)) if last.value() >= key => Err(misplaced()),
        Some((last, block)) => block::verify(last.value(), block.value()).map(drop),
        None => Ok(()),
    }
}

/// Returns the keys on both sides of an absent key in an uncompressed file. If a corrupt key hides the row, it is one
/// of them. Returns none for blocks, whose checksums cover their keys.
pub(crate) fn neighbors(snapshot: &Snapshot, key: &[u8]) -> Result<Vec<Vec<u8>>, StoreError> {
    if snapshot.layout != Layout::Plain {
        return Ok(Vec::new());
    }
    guarded(|| {
        let before = snapshot.table.range(..key)?.next_back().transpose()?;
        let after = snapshot.table.range(key..)?.next().transpose()?;
        let [before, after] = [before, after].map(|entry| entry.map(|(key, _)| key.value().to_vec()));
        if before.as_deref() >= Some(key) || after.as_deref().is_some_and(|after| after <= key) {
            return Err(misplaced());
        }
        Ok(before.into_iter().chain(after).collect())
    })
}

fn misplaced() -> redb::Error {
    redb::Error::Corrupted("its keys are out of order".to_owned())
}

/// An ordered scan. Values are copied only on request.
pub(crate) enum Rows<'a> {
    Tree(Box<TreeRows<'a>>),
    Runs(MergedRows, PackedRow),
}

impl<'a> Rows<'a> {
    pub(crate) fn new(
        snapshot: &'a Snapshot,
        lower: Bound<&'a [u8]>,
        upper: Bound<&'a [u8]>,
    ) -> Result<Self, StoreError> {
        Self::with_mode(snapshot, lower, upper, ScanMode::Copy)
    }

    pub(crate) fn with_mode(
        snapshot: &'a Snapshot,
        lower: Bound<&'a [u8]>,
        upper: Bound<&'a [u8]>,
        mode: ScanMode,
    ) -> Result<Self, StoreError> {
        Ok(match &snapshot.runs {
            Some(runs) => Self::Runs(MergedRows::new(runs, lower, upper, mode)?, PackedRow::default()),
            None => Self::Tree(Box::new(TreeRows::new(snapshot, lower, upper)?)),
        })
    }

    pub(crate) fn next(&mut self) -> Result<Option<(Bytes, Value<'a>)>, StoreError> {
        let (rows, row) = match self {
            Self::Tree(rows) => return rows.next(),
            Self::Runs(rows, row) => (rows, row),
        };
        while rows.next(row)? {
            if let Some(value) = row.unpack() {
                return Ok(Some((Bytes::copy_from_slice(&row.key), Value::Unpacked(value))));
            }
            if matches!(rows.mode, ScanMode::WithRemovals(_)) {
                return Ok(Some((Bytes::copy_from_slice(&row.key), Value::Removed)));
            }
        }
        Ok(None)
    }

    /// Returns the bytes that a scan of runs has read so far.
    pub(crate) fn run_bytes(&self) -> u64 {
        match self {
            Self::Tree(_) => 0,
            Self::Runs(rows, _) => rows.read_bytes(),
        }
    }
}

/// An ordered scan of a B-tree.
pub(crate) struct TreeRows<'a> {
    entries: redb::Range<'a, &'static [u8], &'static [u8]>,
    layout: Layout,
    lower: Bound<&'a [u8]>,
    upper: Bound<&'a [u8]>,
    /// The remaining rows of the current block, and the size of its B-tree entry.
    block: (Bytes, i64),
}

/// A row's value, still in its page or block.
pub(crate) enum Value<'a> {
    InPage(redb::AccessGuard<'a, &'static [u8]>),
    /// With the size of the block's B-tree entry if this is its last row, and otherwise 0.
    InBlock(Bytes, i64),
    /// From a run, in a buffer of its own.
    Unpacked(Bytes),
    /// Only in [`ScanMode::WithRemovals`].
    Removed,
}

impl Value<'_> {
    pub(crate) fn len(&self) -> usize {
        self.with(<[u8]>::len)
    }

    pub(crate) fn with<T>(&self, look: impl FnOnce(&[u8]) -> T) -> T {
        match self {
            Self::InPage(value) => look(value.value()),
            Self::InBlock(value, _) | Self::Unpacked(value) => look(value),
            Self::Removed => look(&[]),
        }
    }

    pub(crate) fn copy(&self) -> Bytes {
        self.with(Bytes::copy_from_slice)
    }

    pub(crate) fn into_stored(self, key: &[u8]) -> Stored {
        match self {
            Self::Unpacked(value) if matches!(InFile::decode(key, &value), InFile::Here(row) if row.len() == value.len()) => {
                Stored::Here(value)
            }
            other => other.with(|stored| InFile::decode(key, stored).copy()),
        }
    }

    /// Returns the size of the B-tree entry under the row's key, or 0 if there is none.
    pub(crate) fn entry_bytes(&self, key: &[u8]) -> i64 {
        match self {
            Self::InPage(value) => entry_bytes(key, value.value()),
            Self::InBlock(_, bytes) => *bytes,
            Self::Unpacked(_) | Self::Removed => 0,
        }
    }
}

impl<'a> TreeRows<'a> {
    fn new(
        snapshot: &'a Snapshot,
        lower: Bound<&'a [u8]>,
        upper: Bound<&'a [u8]>,
    ) -> Result<Self, StoreError> {
        let layout = snapshot.layout;
        if let (Layout::Blocks, Bound::Included(first) | Bound::Excluded(first)) = (layout, lower) {
            guarded(|| verify_block_before(&snapshot.table, first))?;
        }

        // A block that ends after the upper bound may start before it.
        let end = if layout == Layout::Blocks { Bound::Unbounded } else { upper };
        let entries = guarded(|| Ok(snapshot.table.range((lower, end))?))?;
        Ok(Self { entries, layout, lower, upper, block: Default::default() })
    }

    fn next(&mut self) -> Result<Option<(Bytes, Value<'a>)>, StoreError> {
        guarded(|| {
            loop {
                let (rows, bytes) = &self.block;
                let mut rest = &rows[..];
                while let Some((key, value, after)) = block::split_row(rest) {
                    rest = after;
                    if !is_within(key, Bound::Unbounded, self.upper) {
                        return Ok(None);
                    }
                    if is_within(key, self.lower, Bound::Unbounded) {
                        let value =
                            Value::InBlock(rows.slice_ref(value), if rest.is_empty() { *bytes } else { 0 });
                        // Callers retain keys, which must not keep the block in memory.
                        let key = Bytes::copy_from_slice(key);
                        (self.block.0, self.lower) = (rows.slice_ref(rest), Bound::Unbounded);
                        return Ok(Some((key, value)));
                    }
                }
                let Some((key, value)) = self.entries.next().transpose()? else { return Ok(None) };
                if self.layout == Layout::Plain {
                    return Ok(Some((Bytes::copy_from_slice(key.value()), Value::InPage(value))));
                }
                let (last, block) = (key.value(), value.value());
                self.block = (block::decode(last, block)?.into(), entry_bytes(last, block));
            }
        })
    }
}

fn is_within(key: &[u8], lower: Bound<&[u8]>, upper: Bound<&[u8]>) -> bool {
    RangeBounds::<[u8]>::contains(&(lower, upper), key)
}
