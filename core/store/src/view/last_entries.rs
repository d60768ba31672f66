//! [Descending scans](crate::descending) of live index entries.

use super::{View, live_entries::CLOCK_SKEW_MS};
use crate::{RangeQuery, Slice, StoreError, descending::RewindBudget, key, runs::successor, stamp::Stamp};
use bytes::Bytes;
use std::ops::{Bound, Range};

/// Windows grow while dead entries fill them, up to this many rows of each source.
const WINDOW_ROWS_MAX: usize = 4_096;

impl View {
    /// See [`Store::last_entries`](crate::Store::last_entries). Blocks.
    pub(crate) fn last_entries(
        &self,
        query: &RangeQuery,
        before: &Bytes,
        now_ms: u64,
    ) -> Result<Slice, StoreError> {
        let whole_window = RangeQuery { rows_max: usize::MAX, bytes_max: usize::MAX, ..query.clone() };
        let mut keys = key::entry_range(query, before);
        let mut wanted = RewindBudget::of(query);
        let mut window = wanted;
        let mut rows = Vec::new();

        while !keys.is_empty() {
            let start = self.window_start(&keys, window, now_ms)?;
            // Windows overlap by one key, so that their dead ranges join.
            let found = self.live_entries_in(start.clone()..successor(&keys.end), &whole_window, now_ms)?;

            for (at, value) in found.rows.into_iter().rev().skip_while(|(at, _)| key::encode(at) == keys.end)
            {
                let is_full = wanted.spend(1, at.key.len());
                rows.push((at, value));
                if is_full {
                    return Ok(Slice { rows, end: false });
                }
            }
            keys.end = start;
            window.rows = window.rows.saturating_mul(4).min(WINDOW_ROWS_MAX);
        }
        Ok(Slice { rows, end: true })
    }

    /// Returns a key in `keys` from which on no source has more live rows than `budget`.
    fn window_start(
        &self,
        keys: &Range<Bytes>,
        budget: RewindBudget,
        now_ms: u64,
    ) -> Result<Bytes, StoreError> {
        let lower = Bound::Included(&keys.start[..]);
        let upper = Bound::Excluded(&keys.end[..]);

        let state = self.read_state();
        let tables = state.tables.clone().ok_or(StoreError::Closed)?;
        let mut start = budget
            .rewind(state.active.range(lower, upper))
            .max(budget.rewind(state.folded.range(lower, upper)));
        for frozen in &state.frozen {
            start = start.max(budget.rewind(frozen.range(lower, upper)));
        }
        for moving in &state.moving {
            start = start.max(budget.rewind(moving.range(lower, upper)));
        }
        drop(state);

        let floor = start.unwrap_or_else(|| keys.start.clone());
        let since = Stamp::from_ms(now_ms.saturating_sub(CLOCK_SKEW_MS));
        let start = tables.rewind(floor..keys.end.clone(), budget, since)?;

        let dead = self.read_state().dead_ranges.next(&start).cloned();
        Ok(match dead.filter(|dead| dead.start < start && dead.since <= Stamp::from_ms(now_ms)) {
            Some(dead) => dead.start.max(keys.start.clone()),
            None => start,
        })
    }
}
