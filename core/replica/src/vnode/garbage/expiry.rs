//! The running totals of expired items, for each index shard.
//!
//! A shard's tally includes the items that have expired by its *watermark*. The counting task advances the watermark, and
//! the lanes report each change of an item below it. So an expired value is read once.

use crate::{
    store::{
        ByClass, RowKey, TableId, Total,
        row::{Body, Row},
        weigh,
    },
    vnode::{Settled, entries::Shards, service::ErasedService},
};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;

/// The tallies by item table and shard. It is empty until totals are requested.
#[derive(Default)]
pub struct ExpiryTallies(Mutex<TallyMap>);

pub(crate) type TallyMap = BTreeMap<(TableId, usize), ShardTally>;

impl ExpiryTallies {
    /// A lane holds the lock while it applies and reports a batch, so the counting task never commits in between.
    pub fn lock(&self) -> MutexGuard<'_, TallyMap> {
        self.0.lock()
    }
}

/// The expired items of one shard.
#[derive(Default)]
pub struct ShardTally {
    service: usize,
    /// The store has lost rows, so the next count starts over.
    pub is_suspect: bool,
    /// The items that expire before this time are counted.
    pub watermark_ms: u64,
    #[doc(hidden)]
    pub by_family: BTreeMap<Bytes, ByClass>,
    /// While the watermark advances: the time of the count, and the latest state of the expired items written meanwhile.
    advance: Option<(u64, ExpiredRows)>,
}

/// Items by key. `None` stands for one that is gone or live.
pub type ExpiredRows = BTreeMap<Bytes, Option<ExpiredRow>>;

/// What an expired item adds to the store's totals.
#[derive(Clone, Copy)]
pub struct ExpiredRow {
    expired_ms: u64,
    family_bytes: usize,
    class: u8,
    weight: Total,
}

/// A change of a row that may expire.
pub(crate) struct ExpiringChange {
    pub(crate) at: RowKey,
    pub(crate) before: Option<Bytes>,
    pub(crate) after: Option<Bytes>,
}

impl ExpiredRow {
    /// Returns `None` unless the store counts the row, and it has expired by `now_ms`.
    pub fn of(service: &ErasedService, at: &RowKey, row: &Bytes, now_ms: u64) -> Option<Self> {
        let (class, weight) = weigh(at.key.len(), row)?;
        let Ok(Row { body: Body::Item(item), .. }) = service.row(at, row, false) else { return None };
        let is_expired = |time_ms| matches!((service.settled)(&item, time_ms), Settled::Nothing);

        let (entries_of, _) = service.entries.as_ref().filter(|_| is_expired(now_ms))?;
        let expired_ms = entries_of(&at.key, &item).due_ms().filter(|due_ms| is_expired(*due_ms))?;
        Some(Self { expired_ms, family_bytes: (service.family)(&at.key).min(at.key.len()), class, weight })
    }
}

impl ExpiringChange {
    /// Corrects the tally of the row's shard, if it has one.
    pub(crate) fn report(self, tallies: &mut TallyMap, services: &[ErasedService], shards: Shards) {
        let Self { at, before, after } = self;
        let Some(tally) = tallies.get_mut(&(at.table, shards.index_of(at.position))) else { return };

        let now_ms = tally.advance.as_ref().map_or(0, |(now_ms, _)| *now_ms).max(tally.watermark_ms);
        let [before, after] =
            [before, after].map(|row| ExpiredRow::of(&services[tally.service], &at, &row?, now_ms));
        tally.replace(&at.key, before, after);
    }
}

impl ShardTally {
    /// Starts to advance the watermark. The caller then reads the items that expire from the returned time on.
    pub fn begin_advance(&mut self, service: usize, now_ms: u64) -> u64 {
        self.service = service;
        self.advance = Some((now_ms, ExpiredRows::new()));
        self.watermark_ms
    }

    /// Counts the items that expire before `watermark_ms`. A lane's report takes precedence over what was `read`.
    pub fn finish_advance(&mut self, mut read: ExpiredRows, watermark_ms: u64) {
        read.extend(self.advance.take().into_iter().flat_map(|(_, written)| written));
        let newly_expired = self.watermark_ms..watermark_ms;
        self.watermark_ms = self.watermark_ms.max(watermark_ms);

        for (key, row) in read {
            self.replace(&key, None, row.filter(|row| newly_expired.contains(&row.expired_ms)));
        }
    }

    fn replace(&mut self, key: &Bytes, before: Option<ExpiredRow>, after: Option<ExpiredRow>) {
        if let Some((_, written)) = self.advance.as_mut().filter(|_| before.or(after).is_some()) {
            written.insert(Bytes::copy_from_slice(key), after);
        }

        let negated =
            |Total { items, bytes }| Total { items: items.wrapping_neg(), bytes: bytes.wrapping_neg() };
        let removed = before.map(|row| ExpiredRow { weight: negated(row.weight), ..row });
        for row in removed.into_iter().chain(after).filter(|row| row.expired_ms < self.watermark_ms) {
            let by_class =
                self.by_family.entry(Bytes::copy_from_slice(&key[..row.family_bytes])).or_default();
            let total = by_class.entry(row.class).or_default();
            *total = total.plus(row.weight);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Rng;

    #[test]
    fn a_tally_is_exact_however_writes_and_reads_interleave() {
        let mut rng = Rng::from_seed(1);
        let mut tally = ShardTally::default();
        let mut stored: ExpiredRows = (0..8).map(|key| (vec![key].into(), None)).collect();

        for now_ms in 5..500 {
            tally.begin_advance(0, now_ms);
            let mut read = ExpiredRows::new();
            for key in (0..8).map(|key| Bytes::from(vec![key])) {
                read.insert(key.clone(), stored[&key]);

                let written = Bytes::from(vec![rng.below(8).try_into().unwrap()]);
                let weight = Total { items: 1, bytes: rng.below(100) };
                let row =
                    ExpiredRow { expired_ms: now_ms - 4 + rng.below(8), family_bytes: 0, class: 3, weight };
                let after = rng.chance(0.8).then_some(row);
                tally.replace(&written, stored.insert(written.clone(), after).flatten(), after);
            }
            tally.finish_advance(read, now_ms);

            let expected: u64 = stored
                .values()
                .flatten()
                .filter(|row| row.expired_ms < now_ms)
                .map(|row| row.weight.bytes)
                .sum();
            assert_eq!(tally.by_family.values().map(|by_class| by_class[&3].bytes).sum::<u64>(), expected);
        }
    }
}
