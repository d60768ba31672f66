//! Rollback detection: the highest batch count ever reported for each store. See [`node::rollback`](crate::node).
//!
//! The count of a node's latest known run is kept apart from that of earlier runs. A running node can thus learn how
//! far its store had got before this start, regardless of what it has reported since.
//!
//! A count never decreases. Otherwise the start of an old copy would erase the evidence, and its next start go
//! undetected.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_proto::id::StoreId;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KnownBatchCounts(BTreeMap<StoreId, Runs>);

/// One store's batch counts. Merging only increases them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Runs {
    /// The boot count of the latest run.
    boot: u64,
    /// The batch count in that run; the maximum, if two runs had the same boot count.
    batches: u64,
    /// The highest batch count in earlier runs.
    before: u64,
}

const RUNS_BYTES: usize = 16 + 3 * 8;

impl Runs {
    fn merge(&mut self, other: Self) {
        let (earlier, later) = if self.boot <= other.boot { (*self, other) } else { (other, *self) };
        let before = earlier.before.max(later.before);
        *self = match earlier.boot == later.boot {
            true => Self { batches: earlier.batches.max(later.batches), before, ..later },
            false => Self { before: before.max(earlier.batches), ..later },
        };
    }
}

impl KnownBatchCounts {
    /// Records that a store has reached `batches` in run `boot`.
    pub fn hear(&mut self, store: StoreId, boot: u64, batches: u64) {
        self.0.entry(store).or_default().merge(Runs { boot, batches, before: 0 });
    }

    pub fn learn(&mut self, others: &Self) {
        others.0.iter().for_each(|(store, runs)| self.0.entry(*store).or_default().merge(*runs));
    }

    /// Drops the stores of former members.
    pub fn retain(&mut self, is_member: impl Fn(StoreId) -> bool) {
        self.0.retain(|store, _| is_member(*store));
    }

    /// Returns a store's highest batch count in runs before `boot`.
    pub fn before(&self, store: StoreId, boot: u64) -> u64 {
        let runs = self.0.get(&store).copied().unwrap_or_default();
        if runs.boot < boot { runs.batches.max(runs.before) } else { runs.before }
    }

    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.0.len() * RUNS_BYTES);
        for (store, Runs { boot, batches, before }) in &self.0 {
            bytes.put_u128_le(store.0);
            [boot, batches, before].into_iter().for_each(|number| bytes.put_u64_le(*number));
        }
        bytes.freeze()
    }

    /// Decodes the output of [`KnownBatchCounts::to_bytes`]. A truncated last entry is ignored.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let runs = |mut bytes: &[u8]| {
            let store = StoreId(bytes.get_u128_le());
            let [boot, batches, before] = [(); 3].map(|()| bytes.get_u64_le());
            (store, Runs { boot, batches, before })
        };
        Self(bytes.as_chunks::<RUNS_BYTES>().0.iter().map(|record| runs(record)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const STORE: StoreId = StoreId(1);

    #[test]
    fn a_node_hears_of_its_earlier_runs_alone() {
        let mut reached = KnownBatchCounts::default();
        reached.hear(STORE, 8, 100);
        assert_eq!([7, 8, 9].map(|boot| reached.before(STORE, boot)), [0, 0, 100]);
        reached.hear(STORE, 9, 20);
        reached.hear(STORE, 9, 300);
        assert_eq!([9, 10].map(|boot| reached.before(STORE, boot)), [100, 300]);
    }

    #[test]
    fn of_two_runs_by_one_number_the_one_that_had_more_counts() {
        for runs in [[100, 10], [10, 100]] {
            let mut reached = KnownBatchCounts::default();
            runs.into_iter().for_each(|batches| reached.hear(STORE, 8, batches));
            assert_eq!(reached.before(STORE, 9), 100);
        }
    }

    proptest! {
        #[test]
        fn what_is_known_does_not_depend_on_who_told_it_first(
            told in prop::collection::vec((0u64..5, 0u64..100), 0..12), cut: prop::sample::Index,
        ) {
            let of = |told: &[(u64, u64)]| {
                let mut reached = KnownBatchCounts::default();
                told.iter().for_each(|(boot, batches)| reached.hear(STORE, *boot, *batches));
                reached
            };
            let (one, other) = told.split_at(cut.index(told.len() + 1));
            let (mut one, other) = (of(one), of(other));
            one.learn(&KnownBatchCounts::from_bytes(&other.to_bytes()));
            for boot in 0..7 {
                let before = told.iter().filter(|(of, _)| *of < boot).map(|(_, batches)| *batches).max();
                // Of runs before the last one only the highest count is known.
                let last = told.iter().map(|(boot, _)| *boot).max().unwrap_or(0);
                if boot >= last {
                    prop_assert_eq!(one.before(STORE, boot), before.unwrap_or(0));
                }
            }
        }
    }
}
