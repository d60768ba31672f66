//! The view's part in the [sequence](crate::sequence): advancing it, and listing the keys that were stored since a number.

use super::{Taking, View};
use crate::{
    ChangedKeys, Lsn, RangeQuery, RowKey, StoreError, UntrackedError, key,
    memtable::{Change, Entry, Memtable},
    runs::ScanMode,
    sequence::{HISTORY_ROW, ItemWrite},
    stamp::Stamp,
    totals::Counts,
};
use bytes::Bytes;
use std::{collections::BTreeSet, ops::Bound};

/// The entries examined in each memtable per step. Bounds how long a listing holds the lock.
const EXAMINED_MAX: usize = 4_096;

impl View {
    pub(crate) fn sequence_number(&self) -> u32 {
        self.read_state().sequence_number
    }

    /// Continues the sequence of an earlier incarnation. Must be called before the first batch.
    pub(crate) fn resume_sequence(&self, number: u32) {
        self.write().sequence_number = number;
    }

    /// Sets the sequence number, atomically with the batch that records it. Recovery then stamps replayed rows alike.
    pub(crate) fn advance_sequence(
        &self,
        number: u32,
        history: Bytes,
        queue: impl FnOnce(Lsn, &[Change]),
    ) -> Result<Lsn, StoreError> {
        let mut state = self.write();
        state.sequence_number = number;
        let changes = vec![(key::encode(&HISTORY_ROW), Some(history))];
        self.apply_to(&mut state, changes, Counts::default(), ItemWrite::Upkeep, queue)
    }

    /// Makes the next removal of a row count as the collection of a tombstone.
    pub(crate) fn note_collected(&self, at: &RowKey) {
        let mut state = self.write();
        if state.sequence_number > 0 {
            state.collecting.insert(key::encode(at));
        }
    }

    pub(crate) fn has_only_runs(&self) -> bool {
        self.read_state().tables.as_ref().is_some_and(|tables| tables.has_only_runs())
    }

    /// Lists the keys with a version that has at least the stamp `since`. Blocks.
    pub(crate) fn changed_keys(
        &self,
        query: &RangeQuery,
        since: Stamp,
    ) -> Result<Result<ChangedKeys, UntrackedError>, StoreError> {
        let Some((mut lower, upper)) = key::bounds(query) else {
            return Ok(Ok(ChangedKeys { keys: Vec::new(), end: true }));
        };
        let upper = upper.as_ref().map_or(Bound::Unbounded, |upper| Bound::Excluded(upper.as_ref()));

        let mut keys = Vec::new();
        let end = loop {
            let mut step = ListingStep {
                lower: lower.as_ref().map(Bytes::as_ref),
                upper,
                since,
                found: BTreeSet::new(),
                stop: None,
            };
            self.list_step(&mut step, query.rows_max.max(1))?;

            let ListingStep { found, stop, .. } = step;
            let complete = found.into_iter().take_while(|key| stop.as_ref().is_none_or(|stop| key <= stop));
            keys.extend(complete.filter_map(|key| key::decode(&key)));
            match stop {
                Some(stop) if keys.len() < query.rows_max.max(1) => lower = Bound::Excluded(stop),
                stop => break stop.is_none(),
            }
        };

        // The marks come last. A flush commits them before its memtable disappears, so each tombstone shows in one of the two.
        let tables = self.read_state().tables.clone().ok_or(StoreError::Closed)?;
        Ok(tables.untracked_since(query.table, since)?.map_or(Ok(ChangedKeys { keys, end }), Err))
    }

    fn list_step(&self, step: &mut ListingStep<'_>, rows_max: usize) -> Result<(), StoreError> {
        let state = self.read_state();
        if state.taking == Taking::Stopped {
            return Err(StoreError::Stopped);
        }
        step.examine(&state.active);
        step.examine(&state.folded);
        let frozen = state.frozen.clone();
        let moving = state.moving.clone();
        let tables = state.tables.clone().ok_or(StoreError::Closed)?;
        drop(state);

        frozen.iter().for_each(|table| step.examine(table));
        moving.iter().for_each(|table| step.examine(table));

        let stop = step.stop.clone();
        let upper = stop.as_deref().map_or(step.upper, Bound::Included);
        let mut rows = tables.rows(step.lower, upper, ScanMode::Changes(step.since));
        for count in 1..=rows_max {
            let Some((key, _)) = rows.next()? else { break };
            if count == rows_max {
                step.stop_at(&key);
            }
            step.found.insert(key);
        }
        Ok(())
    }
}

/// The changed keys in one snapshot of all sources.
struct ListingStep<'a> {
    lower: Bound<&'a [u8]>,
    upper: Bound<&'a [u8]>,
    since: Stamp,
    found: BTreeSet<Bytes>,
    /// If a source was truncated, the last key up to which `found` is complete.
    stop: Option<Bytes>,
}

impl ListingStep<'_> {
    fn examine<E: Entry>(&mut self, table: &Memtable<E>) {
        if table.newest < self.since {
            return;
        }
        for (count, (key, stamp)) in (1..=EXAMINED_MAX).zip(table.stamps(self.lower, self.upper)) {
            if stamp >= self.since {
                self.found.insert(key.clone());
            }
            if count == EXAMINED_MAX {
                self.stop_at(key);
            }
        }
    }

    fn stop_at(&mut self, key: &Bytes) {
        if self.stop.as_ref().is_none_or(|stop| key < stop) {
            self.stop = Some(key.clone());
        }
    }
}
