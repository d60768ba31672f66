//! Scans of live index entries. They remember long stretches of dead ones, which later scans skip.
//!
//! So the polls of a queue pass each finished job about once. A write inside a stretch splits it, also if the write arrives
//! during the scan that finds the stretch.

use super::{UNREADABLE, View, dead_ranges::DeadRange, range::CAPTURED_ROWS_MAX};
use crate::{
    Lsn, RangeQuery, Slice, StoreError, key,
    merge::{Captured, NewestRows},
    runs::{ScanMode, successor},
    stamp::Stamp,
    stored::Stored,
};
use bytes::Bytes;
use std::{
    ops::{Bound, Range},
    sync::atomic::Ordering::Relaxed,
};

/// Entries count as dead this long after their expiry, so that a range also serves readers whose clocks are behind.
pub(super) const CLOCK_SKEW_MS: u64 = 2_000;
/// A known range is extended, under the write lock, once this many dead entries adjoin it.
const NEW_ENTRIES_MIN: u64 = 4;

/// A scan in progress.
struct LiveScan<'a> {
    view: &'a View,
    query: &'a RangeQuery,
    began: Lsn,
    since: Stamp,
    /// The first key that the scan has not passed.
    next: Bytes,
    /// The dead entries since the last live one.
    dead: Option<DeadRange>,
    /// How many of them no known range had.
    new_entries: u64,
    slice: Slice,
    bytes: usize,
}

impl View {
    /// See [`Store::live_entries`](crate::Store::live_entries). Blocks.
    pub(crate) fn live_entries(
        &self,
        query: &RangeQuery,
        before: &Bytes,
        now_ms: u64,
    ) -> Result<Slice, StoreError> {
        self.live_entries_in(key::entry_range(query, before), query, now_ms)
    }

    /// Scans encoded `keys` up to the limits of `query`.
    pub(super) fn live_entries_in(
        &self,
        keys: Range<Bytes>,
        query: &RangeQuery,
        now_ms: u64,
    ) -> Result<Slice, StoreError> {
        let Range { start: next, end } = keys;

        // A range that begins where the scan does lets the next one jump at once.
        let dead =
            Some(DeadRange { start: next.clone(), end: next.clone(), since: Stamp::OLDEST, entries: 0 });
        let since = Stamp::from_ms(now_ms.saturating_sub(CLOCK_SKEW_MS));
        let slice = Slice { rows: Vec::new(), end: false };
        let scan = LiveScan {
            view: self,
            query,
            began: self.last(),
            since,
            next,
            dead,
            new_entries: 0,
            slice,
            bytes: 0,
        };
        scan.run(&end, Stamp::from_ms(now_ms))
    }

    /// Returns how many dead index entries scans have passed one by one.
    pub(crate) fn skipped_entries(&self) -> u64 {
        self.skipped_entries.load(Relaxed)
    }
}

impl LiveScan<'_> {
    fn run(mut self, end: &Bytes, now: Stamp) -> Result<Slice, StoreError> {
        let mut rows_max = self.query.rows_max.saturating_add(8);
        while self.next < end && !self.is_full() {
            let known = self
                .view
                .read_state()
                .dead_ranges
                .next(&self.next)
                .filter(|range| range.start < end)
                .cloned();
            let limit = match known.filter(|range| range.since <= now) {
                Some(range) if range.start <= self.next => {
                    self.next = range.end.clone();
                    self.extend_dead(range);
                    continue;
                }
                Some(range) => range.start,
                None => end.clone(),
            };

            rows_max = rows_max.min(CAPTURED_ROWS_MAX);
            let captured =
                self.view.capture(Bound::Included(&self.next), Bound::Excluded(&limit), rows_max)?;
            self.read_until(&captured, captured.stop.as_deref().map_or(limit, successor))?;
            rows_max *= 4;
        }

        self.record_dead();
        self.slice.end = self.next >= end;
        Ok(self.slice)
    }

    fn is_full(&self) -> bool {
        self.slice.rows.len() >= self.query.rows_max.max(1) || self.bytes >= self.query.bytes_max.max(1)
    }

    /// Advances to `limit`, unless the slice fills first.
    fn read_until(&mut self, captured: &Captured, limit: Bytes) -> Result<(), StoreError> {
        let start = self.next.clone();
        let mut rows = NewestRows::new(
            captured,
            Bound::Included(&start),
            Bound::Excluded(&limit),
            ScanMode::WithRemovals(self.since),
        )?;
        while let Some((key, stored)) = rows.next()?.filter(|(key, _)| *key < limit) {
            let value =
                stored.map(|stored| if let Stored::Here(value) = stored { value } else { UNREADABLE });
            let Some(value) = value.filter(|value| Stamp::of_entry(&key, value) >= self.since) else {
                self.new_entries += 1;
                self.extend_dead(DeadRange {
                    end: successor(&key),
                    start: key,
                    since: self.since,
                    entries: 1,
                });
                continue;
            };

            self.record_dead();
            let at = key::decode(&key).ok_or_else(|| captured.tables.blame(&key, "a key is too short"))?;
            self.bytes += key.len() + value.len();
            self.slice.rows.push((at, value));
            if self.is_full() {
                return Ok(());
            }
        }
        self.next = limit.clone();
        Ok(())
    }

    fn extend_dead(&mut self, more: DeadRange) {
        self.dead = Some(match self.dead.take() {
            None => more,
            Some(dead) => DeadRange {
                start: dead.start.min(more.start),
                end: more.end,
                // The runs may have skipped expired entries in between.
                since: dead.since.max(more.since).max(self.since),
                entries: dead.entries + more.entries,
            },
        });
    }

    fn record_dead(&mut self) {
        let Some(dead) = self.dead.take() else { return };
        let new_entries = std::mem::take(&mut self.new_entries);
        self.view.skipped_entries.fetch_add(new_entries, Relaxed);

        if new_entries >= NEW_ENTRIES_MIN && dead.is_worth_a_jump() {
            self.view.write().dead_ranges.record(dead, self.began);
        }
    }
}
