//! Point lookups through the memtables, caches, data files and value log.

use super::{UNREADABLE, View, ViewState};
use crate::{
    BoundedRow, Lsn, RowKey, StoreError, ValueLogStats,
    files::Snapshots,
    key,
    log::values::NotNow,
    patch::patched,
    reading::{READS_IN_FLIGHT, ReadMode},
    row::Row,
    row_reader::take_within,
    stored::{InFile, Place, Stored},
};
use bytes::Bytes;
use std::sync::{Arc, atomic::Ordering::Relaxed};

/// One in this many inline lookups fills the cache.
const LOOKS_TO_CACHE: u64 = 8;
/// The longest record that [`View::read_now`] copies and verifies on its caller's thread.
const READ_NOW_BYTES_MAX: u32 = 64 << 10;

/// The result of a memtable lookup.
pub(super) enum InMemory {
    /// The value, or `None` if the row was removed.
    Row(Option<Bytes>),
    /// A value pointer, and the patch that applies to its value.
    Elsewhere(Place, Option<Bytes>),
}

/// The result of a lookup that loads a value only up to a size.
enum Lookup {
    Absent,
    /// The row, and the LSN as of which it was read.
    Row(Lsn, Bytes),
    TooLarge(usize),
}

impl Lookup {
    fn into_row(self) -> Option<(Lsn, Bytes)> {
        match self {
            Self::Absent => None,
            Self::Row(since, row) => Some((since, row)),
            Self::TooLarge(_) => unreachable!("the lookup had no bound"),
        }
    }
}

impl BoundedRow {
    fn into_row(self) -> Option<Bytes> {
        match self {
            Self::Loaded(row) => row,
            Self::TooLarge(_) => unreachable!("the read had no bound"),
        }
    }
}

impl ViewState {
    pub(super) fn memtables(&self, key: &[u8]) -> Option<InMemory> {
        if let Some(whole) = self.fresh(key) {
            return Some(InMemory::Row(whole.value.clone()));
        }
        let moving = || self.moving.iter().rev().find_map(|table| table.get(key));
        let stored = self.folded.get(key).or_else(moving)?;
        Some(match stored {
            None => InMemory::Row(None),
            Some(Stored::Here(value)) => InMemory::Row(Some(value.clone())),
            Some(Stored::There(place, ..)) => InMemory::Elsewhere(*place, None),
            Some(Stored::Patched(place, patch)) => InMemory::Elsewhere(*place, Some(patch.clone())),
        })
    }
}

impl View {
    /// Reads the current rows, from disk if necessary. Blocks.
    pub(crate) fn read(&self, rows: &[RowKey]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.read_within(rows, usize::MAX)
    }

    /// Reads the current rows until their size reaches `bytes_max`. Blocks.
    pub(crate) fn read_within(
        &self,
        rows: &[RowKey],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        if let [only] = rows {
            return Ok(vec![self.read_one(only)?]);
        }

        let overlapped = rows.chunks(READS_IN_FLIGHT).flat_map(|some| {
            let started: Vec<_> = some.iter().map(|at| self.start_read(at)).collect();
            some.iter().zip(started).map(|(at, row)| row.or_else(|NotNow| self.read_one(at)))
        });
        take_within(overlapped, bytes_max)
    }

    /// Reads the current rows, but only the size of each value that has more than `bytes_max`. Blocks.
    pub(crate) fn read_bounded(
        &self,
        rows: &[RowKey],
        bytes_max: usize,
    ) -> Result<Vec<BoundedRow>, StoreError> {
        if let [only] = rows {
            return Ok(vec![self.read_one_bounded(only, bytes_max)?]);
        }

        let overlapped = rows.chunks(READS_IN_FLIGHT).flat_map(|some| {
            let started: Vec<_> = some.iter().map(|at| self.start_read(at).map(BoundedRow::Loaded)).collect();
            some.iter()
                .zip(started)
                .map(|(at, row)| row.or_else(|NotNow| self.read_one_bounded(at, bytes_max)))
        });
        overlapped.collect()
    }

    /// Returns a small row if it is in memory or in the page cache, and otherwise starts its disk read.
    fn start_read(&self, at: &RowKey) -> Result<Option<Bytes>, NotNow> {
        let key = key::encode(at);
        if let Some(row) = self.in_memory(&key) {
            return Ok(row);
        }

        match self.without_waiting(at, READ_NOW_BYTES_MAX as usize)? {
            Lookup::Absent => Ok(None),
            Lookup::TooLarge(_) => Err(NotNow),
            Lookup::Row(since, row) => {
                self.fill(key, &Some(row.clone()), since);
                Ok(Some(row))
            }
        }
    }

    fn in_memory(&self, key: &[u8]) -> Option<Option<Bytes>> {
        if let Some(InMemory::Row(row)) = self.read_state().memtables(key) {
            return Some(row);
        }
        self.cache.get(key)
    }

    fn read_one(&self, at: &RowKey) -> Result<Option<Bytes>, StoreError> {
        self.read_one_bounded(at, usize::MAX).map(BoundedRow::into_row)
    }

    fn read_one_bounded(&self, at: &RowKey, bytes_max: usize) -> Result<BoundedRow, StoreError> {
        let key = key::encode(at);
        if let Some(row) = self.in_memory(&key) {
            return Ok(BoundedRow::Loaded(row));
        }
        if let Some((since, row)) = self.by_pointer(at, |key, place| self.value_at(key, place))? {
            self.fill(key, &Some(row.clone()), since);
            return Ok(BoundedRow::Loaded(Some(row)));
        }
        let (since, row) = match self.look_up_row(&key, bytes_max, |place| self.value_at(&key, place))? {
            Lookup::Absent => return Ok(BoundedRow::Loaded(None)),
            Lookup::TooLarge(bytes) => return Ok(BoundedRow::TooLarge(bytes)),
            Lookup::Row(since, row) => (since, row),
        };
        // Cached rows are trusted, so never cache a corrupt one. It fails again on every read.
        if !at.table.holds_rows() || Row::is_sound(at, &row) {
            self.fill(key, &Some(row.clone()), since);
        }
        Ok(BoundedRow::Loaded(Some(row)))
    }

    /// Reads the current row if it is small, and in the page cache.
    pub(crate) fn read_now(&self, at: &RowKey) -> Option<Bytes> {
        match self.without_waiting(at, READ_NOW_BYTES_MAX as usize) {
            Ok(Lookup::Row(_, row)) => Some(row),
            Ok(Lookup::Absent | Lookup::TooLarge(_)) | Err(NotNow) => None,
        }
    }

    /// Returns a verified row through a pointer in memory, and the LSN as of which it was read.
    fn by_pointer<E>(
        &self,
        at: &RowKey,
        value_at: impl FnOnce(&[u8], Place) -> Result<Option<Bytes>, E>,
    ) -> Result<Option<(Lsn, Bytes)>, E> {
        key::with_encoded(at, |key| {
            let (place, is_cached, since) = {
                let state = self.read_state();
                let in_memtables = state.memtables(key);
                let is_cached = in_memtables.is_none();
                let place = match in_memtables {
                    Some(InMemory::Row(_) | InMemory::Elsewhere(_, Some(_))) => None,
                    Some(InMemory::Elsewhere(place, None)) => Some(place),
                    None => self.pointers.get(key),
                };
                let is_open = state.tables.is_some();
                (place.filter(|place| is_open && place.bytes <= READ_NOW_BYTES_MAX), is_cached, state.last)
            };
            let Some(place) = place else { return Ok(None) };
            let row = value_at(key, place)?.filter(|row| Row::is_sound(at, row));
            if is_cached && row.is_some() {
                self.pointer_hits.fetch_add(1, Relaxed);
            }
            Ok(row.map(|row| (since, row)))
        })
    }

    /// Returns the statistics of the value pointer cache.
    pub(crate) fn pointer_stats(&self) -> ValueLogStats {
        ValueLogStats {
            pointer_cache_bytes: self.pointers.bytes(),
            pointer_cache_hits: self.pointer_hits.load(Relaxed),
            pointer_cache_misses: self.pointer_misses.load(Relaxed),
            ..ValueLogStats::default()
        }
    }

    /// Returns a verified row from the page cache, unless its value is in the log and has more than `bytes_max`.
    fn without_waiting(&self, at: &RowKey, bytes_max: usize) -> Result<Lookup, NotNow> {
        let values = self.values.as_ref().ok_or(NotNow)?;
        if let Some((since, row)) = self.by_pointer(at, |key, place| values.read_now(key, place))? {
            return Ok(Lookup::Row(since, row));
        }

        let key = key::encode(at);
        match self.look_up_row(&key, bytes_max, |place| values.read_now(&key, place))? {
            Lookup::Row(_, row) if at.table.holds_rows() && !Row::is_sound(at, &row) => Err(NotNow),
            found => Ok(found),
        }
    }

    /// Reads the current row if it is in the page cache.
    pub(crate) fn look(&self, at: &RowKey) -> Result<Option<Bytes>, NotNow> {
        self.look_bounded(at, usize::MAX).map(BoundedRow::into_row)
    }

    /// As [`View::look`], but reads only the size of a value that has more than `bytes_max`.
    pub(crate) fn look_bounded(&self, at: &RowKey, bytes_max: usize) -> Result<BoundedRow, NotNow> {
        let (since, row) = match self.without_waiting(at, bytes_max)? {
            Lookup::Absent => return Ok(BoundedRow::Loaded(None)),
            Lookup::TooLarge(bytes) => return Ok(BoundedRow::TooLarge(bytes)),
            Lookup::Row(since, row) => (since, row),
        };
        // Sampling caches hot rows quickly, while cold rows evict little.
        if self.looks.fetch_add(1, Relaxed).is_multiple_of(LOOKS_TO_CACHE) {
            self.fill(key::encode(at), &Some(row.clone()), since);
        }
        Ok(BoundedRow::Loaded(Some(row)))
    }

    /// Returns the current row, and the LSN as of which it was read. Blocks.
    pub(super) fn stored_row<E: ReadMode>(
        &self,
        key: &Bytes,
        value_at: impl Fn(Place) -> Result<Option<Bytes>, E>,
    ) -> Result<Option<(Lsn, Bytes)>, E> {
        self.look_up_row(key, usize::MAX, value_at).map(Lookup::into_row)
    }

    fn look_up_row<E: ReadMode>(
        &self,
        key: &Bytes,
        bytes_max: usize,
        value_at: impl Fn(Place) -> Result<Option<Bytes>, E>,
    ) -> Result<Lookup, E> {
        let mut before = None;
        // Each retry means that the row was rewritten concurrently.
        loop {
            let (found, tables, since) = {
                let state = self.read_state();
                (state.memtables(key), state.tables.clone().ok_or(StoreError::Closed)?, state.last)
            };
            let is_flushed = found.is_none();
            let (place, patch) = match found {
                Some(InMemory::Row(row)) => {
                    return Ok(row.map_or(Lookup::Absent, |row| Lookup::Row(since, row)));
                }
                Some(InMemory::Elsewhere(place, patch)) => (place, patch),
                None => {
                    if tables.deny(key) {
                        return Ok(Lookup::Absent);
                    }
                    let Some(stored) = self.look_up::<E>(&tables, key)? else {
                        self.fill(key.clone(), &None, since);
                        return Ok(Lookup::Absent);
                    };
                    match InFile::decode(key, &stored) {
                        InFile::Here(value) => return Ok(Lookup::Row(since, stored.slice_ref(value))),
                        InFile::There(place, _) => (place, None),
                        InFile::Patched(place, patch) => (place, Some(stored.slice_ref(patch))),
                    }
                }
            };
            let bytes = place.bytes as usize + patch.as_ref().map_or(0, Bytes::len);
            if bytes > bytes_max {
                return Ok(Lookup::TooLarge(bytes));
            }

            if let Some(value) = value_at(place)? {
                if is_flushed && patch.is_none() {
                    self.pointer_misses.fetch_add(1, Relaxed);
                    self.cache_pointer(key, place, &tables);
                }
                return Ok(Lookup::Row(since, patched(value, patch.as_ref())));
            }
            if before == Some(place) {
                return Ok(Lookup::Row(since, UNREADABLE));
            }
            before = Some(place);
        }
    }

    /// Caches a pointer that was read from `tables`, if it is still current.
    fn cache_pointer(&self, key: &[u8], place: Place, tables: &Arc<Snapshots>) {
        // A newer version is in a memtable or a newer snapshot. The lock keeps both out until the pointer is cached.
        let state = self.read_state();
        if state.tables.as_ref().is_some_and(|now| Arc::ptr_eq(now, tables)) && state.memtables(key).is_none()
        {
            self.pointers.replace(key, Some(place), || self.cache.is_nearly_full());
        }
    }

    /// Resolves the value pointers that a scan captured. Returns `None` if one of them is obsolete.
    pub(super) fn values_of_captured(
        &self,
        pointers: &[(Bytes, Place)],
    ) -> Result<Option<Vec<Bytes>>, StoreError> {
        let read = self.values_at(pointers)?;
        let checked = pointers.iter().zip(read).map(|(pointer, value)| {
            if value.is_some() {
                return Ok(value);
            }
            let live = self.still_there(std::slice::from_ref(pointer))?;
            Ok((!live.rows.is_empty()).then_some(UNREADABLE))
        });
        checked.collect()
    }

    /// Reads values from the log, with `None` for each unreadable one. Blocks.
    pub(crate) fn values_at(&self, pointers: &[(Bytes, Place)]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.values
            .as_ref()
            .map_or_else(|| Ok(vec![None; pointers.len()]), |values| values.read_all(pointers))
    }

    fn look_up<E: ReadMode>(&self, tables: &Snapshots, key: &[u8]) -> Result<Option<Bytes>, E> {
        let stored = tables.get::<E>(key)?;
        if stored.is_none() {
            tables.check_absence(key)?;
        }
        self.vain_reads.fetch_add(u64::from(stored.is_none()), Relaxed);
        Ok(stored)
    }

    pub(super) fn value_at(&self, key: &[u8], place: Place) -> Result<Option<Bytes>, StoreError> {
        self.values.as_ref().map_or(Ok(None), |values| values.read(key, place))
    }
}
