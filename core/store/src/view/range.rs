//! Range scans of the view, one slice at a time.

use super::{Taking, View};
use crate::{
    RangeQuery, ScanSlice, Slice, StoreError, key,
    memtable::{Entry, Memtable},
    merge::{self, Captured},
    stamp::Stamp,
    stored::{Place, Stored},
};
use bytes::Bytes;
use std::ops::Bound;

/// Maximum rows copied from each mutable memtable per slice. Bounds how long a scan holds the lock.
pub(super) const CAPTURED_ROWS_MAX: usize = 1024;

impl View {
    /// A slice of rows, as of some moment of the call. Blocks.
    pub(crate) fn range(&self, query: &RangeQuery, since: Stamp) -> Result<Slice, StoreError> {
        self.scan(query, since, &|_, _| true).map(ScanSlice::into_values)
    }

    /// Like [`View::range`], but resolves only the value pointers that `needs_value` accepts. Blocks.
    pub(crate) fn scan(
        &self,
        query: &RangeQuery,
        since: Stamp,
        needs_value: &dyn Fn(u8, u64) -> bool,
    ) -> Result<ScanSlice, StoreError> {
        let Some((mut lower, upper)) = key::bounds(query) else {
            return Ok(ScanSlice { rows: Vec::new(), end: true });
        };
        let upper = upper.as_ref().map_or(Bound::Unbounded, |upper| Bound::Excluded(upper.as_ref()));
        // One row beyond the slice shows whether the range ends. More are needed only if rows were removed.
        let mut rows_max = query.rows_max.saturating_add(2).min(CAPTURED_ROWS_MAX);
        loop {
            let captured = self.capture(lower.as_ref().map(Bytes::as_ref), upper, rows_max)?;
            let stop = captured.stop.clone();
            let resolve = |pointers: &[(Bytes, Place)]| self.values_of_captured(pointers);
            let slice = merge::slice(
                captured,
                lower.as_ref().map(Bytes::as_ref),
                upper,
                query,
                since,
                needs_value,
                &resolve,
            )?;
            let Some((slice, bytes)) = slice else { continue };
            let is_short = slice.rows.len() < query.rows_max && bytes < query.bytes_max as u64 / 2;
            match stop {
                Some(_) if rows_max < CAPTURED_ROWS_MAX && is_short => rows_max = CAPTURED_ROWS_MAX,
                // The slice covered only removed rows. Continue, because an empty slice gives the caller no key to
                // resume from.
                Some(stop) if slice.rows.is_empty() && !slice.end => lower = Bound::Excluded(stop),
                _ => return Ok(slice),
            }
        }
    }

    pub(super) fn capture(
        &self,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
        rows_max: usize,
    ) -> Result<Captured, StoreError> {
        let state = self.read_state();
        if state.taking == Taking::Stopped {
            return Err(StoreError::Stopped);
        }
        let tables = state.tables.clone().ok_or(StoreError::Closed)?;
        let active = rows_of(&state.active, lower, upper, rows_max);
        let folded = rows_of(&state.folded, lower, upper, rows_max);
        let stop = [&active, &folded]
            .into_iter()
            .filter(|rows| rows.len() == rows_max)
            .filter_map(|rows| rows.last().map(|(key, _)| key.clone()))
            .min();
        let frozen = state.frozen.clone();
        let moving = state.moving.clone();
        Ok(Captured { active, frozen, folded, moving, tables, stop })
    }
}

/// The first rows of a memtable between the bounds.
fn rows_of<E: Entry>(
    table: &Memtable<E>,
    lower: Bound<&[u8]>,
    upper: Bound<&[u8]>,
    rows_max: usize,
) -> Vec<(Bytes, Option<Stored>)> {
    let rows = table.range(lower, upper).take(rows_max);
    rows.map(|(key, entry)| (key.clone(), entry.stored())).collect()
}
