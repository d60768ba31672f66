//! Descending scans of index entries.
//!
//! The store merges its sources only in ascending order. A descending scan therefore *rewinds* each source by a number
//! of rows, scans forward from the highest key reached, and reverses that window. Where a window starts affects only
//! the cost of the scan, never its result.

use crate::{RangeQuery, RowKey, Slice, Store, StoreError};
use bytes::Bytes;
use std::collections::VecDeque;

/// The rows per request of a store that can't rewind.
const FORWARD_ROWS: usize = 1_024;

/// How far a source may still be rewound.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RewindBudget {
    pub(crate) rows: usize,
    pub(crate) bytes: usize,
}

impl RewindBudget {
    pub(crate) fn of(query: &RangeQuery) -> Self {
        Self { rows: query.rows_max.max(1), bytes: query.bytes_max.max(1) }
    }

    /// Counts rows, and returns whether they have used up the budget.
    pub(crate) fn spend(&mut self, rows: usize, bytes: usize) -> bool {
        self.rows = self.rows.saturating_sub(rows);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.rows == 0 || self.bytes == 0
    }

    /// Returns the key at which the budget ends, unless `rows` end first.
    pub(crate) fn rewind<'a, E>(
        mut self,
        rows: impl DoubleEndedIterator<Item = (&'a Bytes, E)>,
    ) -> Option<Bytes> {
        rows.rev().find(|(key, _)| self.spend(1, key.len())).map(|(key, _)| key.clone())
    }
}

/// Serves [`Store::last_entries`] by scanning the whole range.
pub(crate) async fn by_forward_scan<S: Store + ?Sized>(
    store: &S,
    query: RangeQuery,
    before: Bytes,
) -> Result<Slice, StoreError> {
    let budget = RewindBudget::of(&query);
    let is_before = |at: &RowKey| (at.position, &at.key) < (query.last, &before);
    let mut forward = RangeQuery { rows_max: FORWARD_ROWS, ..query.clone() };
    let mut tail = VecDeque::new();
    let mut end = true;

    loop {
        let slice = store.range(forward.clone()).await?;
        let last = slice.rows.last().filter(|(at, _)| !slice.end && is_before(at));
        forward.after = last.map(|(at, _)| (at.position, at.key.clone()));

        slice.rows.into_iter().filter(|(at, _)| is_before(at)).for_each(|row| tail.push_front(row));
        let mut left = budget;
        if let Some(last) = tail.iter().position(|(at, _)| left.spend(1, at.key.len())) {
            tail.truncate(last + 1);
            end = false;
        }
        if forward.after.is_none() {
            return Ok(Slice { rows: tail.into(), end });
        }
    }
}
