//! The hashes by which replicas compare a vnode's state.
//!
//! A leaf is a range of keys, and its hash is the sum of its entries' digests. So the hash of any range is a sum of leaves, plus the
//! entries at its two ends, and replicas need not agree on their leaves. Core learns of a write only after its handler has run. So a
//! write invalidates its leaf, and the next comparison exports that again.

use super::message::{KeyRange, RangeSum, ScanPage, StateEntry};
use crate::reply::Failure;
use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Included, Unbounded},
};

/// A leaf that has grown to this size, or to the bytes of a page, is halved.
pub(super) const LEAF_ENTRIES_MAX: usize = 128;
/// The exports for one sum, which bounds how long commands wait.
const EXPORTS_MAX: usize = 4;
/// The parts into which a range is divided.
const PARTS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct HashTree {
    /// The hash of each leaf, if it is known, by the key at which the leaf begins. The first begins at the empty key.
    leaves: BTreeMap<Vec<u8>, Option<u64>>,
    root: Option<u64>,
}

impl HashTree {
    /// Records that a key may have changed.
    pub(super) fn invalidate(&mut self, key: &[u8]) {
        self.root = None;
        if let Some((_, hash)) = self.leaves.range_mut::<[u8], _>((Unbounded, Included(key))).next_back() {
            *hash = None;
        }
    }

    /// Sums as much of a range as a few exports allow. `export` returns the first page of a range.
    pub(super) fn sum(
        &mut self,
        range: &KeyRange,
        export: impl Fn(KeyRange) -> Result<ScanPage, Failure>,
    ) -> Result<RangeSum, Failure> {
        let is_whole = *range == KeyRange::default();
        if let Some(sum) = self.root.filter(|_| is_whole) {
            return Ok(RangeSum { sum, next: None });
        }
        self.leaves.entry(Vec::new()).or_default();

        let mut sum = 0_u64;
        let mut exports = 0;
        let mut next = Some(range.from.clone());
        while let Some(from) = next.take_if(|from| range.ends_after(from)) {
            let end = self.starts_after(&from).next().cloned();
            let to = end.iter().chain(&range.to).min().cloned();
            let is_leaf = self.leaves.contains_key(&from) && to == end;
            if let Some(hash) = self.leaves.get(&from).copied().flatten().filter(|_| is_leaf) {
                sum = sum.wrapping_add(hash);
                next = end;
                continue;
            }

            if exports == EXPORTS_MAX {
                return Ok(RangeSum { sum, next: Some(from) });
            }
            exports += 1;
            let page = export(KeyRange { from: from.clone(), to: to.clone() })?;
            sum = sum.wrapping_add(sum_of(&page.entries));
            self.remember(from, is_leaf, &page);
            next = page.next.or(to);
        }

        if is_whole {
            self.root = Some(sum);
        }
        Ok(RangeSum { sum, next: None })
    }

    /// Returns the keys that divide a range into parts of equally many leaves. A range within one leaf has none.
    pub(super) fn cuts(&self, range: &KeyRange) -> Vec<Vec<u8>> {
        let inner = || self.starts_after(&range.from).take_while(|start| range.ends_after(start));
        let step = (inner().count() + 1).div_ceil(PARTS_MAX);
        inner().skip(step - 1).step_by(step).cloned().collect()
    }

    /// Keeps the hashes of a page that begins at `from`. With `is_leaf`, the export has asked for exactly one leaf.
    fn remember(&mut self, from: Vec<u8>, is_leaf: bool, page: &ScanPage) {
        match &page.next {
            Some(next) => {
                // The page may begin and end inside a leaf, whose other parts are then unknown.
                self.invalidate(&from);
                self.leaves.entry(next.clone()).or_default();

                let (lower, upper) = page.entries.split_at(page.entries.len().div_ceil(2));
                self.leaves.insert(from, Some(sum_of(lower)));
                self.leaves.extend(upper.first().map(|first| (first.key.clone(), Some(sum_of(upper)))));
            }
            None if !is_leaf => {}
            // Its predecessor takes over the range, with an unchanged hash.
            None if page.entries.is_empty() && !from.is_empty() => _ = self.leaves.remove(&from),
            None => _ = self.leaves.insert(from, Some(sum_of(&page.entries))),
        }
    }

    fn starts_after(&self, key: &[u8]) -> impl Iterator<Item = &Vec<u8>> {
        self.leaves.range::<[u8], _>((Excluded(key), Unbounded)).map(|(start, _)| start)
    }
}

fn sum_of(entries: &[StateEntry]) -> u64 {
    entries.iter().map(StateEntry::digest).fold(0, u64::wrapping_add)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Rng;
    use rondel_proto::id::Position;
    use std::cell::Cell;

    #[derive(Default)]
    struct Replica {
        state: BTreeMap<Vec<u8>, u64>,
        tree: HashTree,
    }

    impl Replica {
        fn set(&mut self, key: Vec<u8>, value: Option<u64>) {
            self.tree.invalidate(&key);
            match value {
                Some(value) => self.state.insert(key, value),
                None => self.state.remove(&key),
            };
        }

        /// Returns the sum of a range, and how many entries that has exported.
        fn sum(&mut self, mut range: KeyRange, page_entries: usize) -> (u64, usize) {
            let exported = Cell::new(0);
            let export = |range: KeyRange| {
                let entries = Vec::from_iter(entries_of(&self.state, &range).take(page_entries));
                exported.set(exported.get() + entries.len());
                let next = entries.get(page_entries - 1).map(|last| [&last.key[..], &[0]].concat());
                Ok(ScanPage { entries, next, is_whole: true, has_just_lost: false })
            };

            let mut total = 0_u64;
            loop {
                let RangeSum { sum, next } = self.tree.sum(&range, export).unwrap();
                total = total.wrapping_add(sum);
                let Some(next) = next else { return (total, exported.get()) };
                range.from = next;
            }
        }
    }

    fn entries_of(state: &BTreeMap<Vec<u8>, u64>, range: &KeyRange) -> impl Iterator<Item = StateEntry> {
        let within = state.range(range.from.clone()..).take_while(|(key, _)| range.ends_after(key));
        within.map(|(key, value)| StateEntry {
            position: Position(0),
            key: key.clone(),
            value: Some(value.to_le_bytes().into()),
        })
    }

    #[test]
    fn the_sum_of_any_range_is_that_of_its_entries_after_any_writes() {
        let mut rng = Rng::from_seed(1);
        let key = |rng: &mut Rng| Vec::from_iter((0..rng.index(5)).map(|_| [0, 1, 7, 255][rng.index(4)]));
        for page_entries in [1, 2, 5, 16] {
            let mut replica = Replica::default();
            for step in 0..5_000 {
                let is_growing = step / 1_000 % 2 == 0;
                let value = rng.chance(if is_growing { 0.9 } else { 0.1 }).then(|| rng.u64());
                replica.set(key(&mut rng), value);

                let range = match rng.index(3) {
                    0 => KeyRange::default(),
                    1 => KeyRange::of_prefix(&key(&mut rng)),
                    _ => KeyRange { from: key(&mut rng), to: Some(key(&mut rng)) },
                };
                let expected = sum_of(&Vec::from_iter(entries_of(&replica.state, &range)));
                assert_eq!(replica.sum(range.clone(), page_entries).0, expected, "{range:?}");

                let cuts = replica.tree.cuts(&range);
                assert!(cuts.len() < PARTS_MAX && cuts.is_sorted());
                assert!(cuts.iter().all(|cut| *cut > range.from && range.ends_after(cut)));
            }
        }
    }

    #[test]
    fn a_sum_exports_only_the_leaves_that_were_written_and_empty_leaves_go() {
        let mut replica = Replica::default();
        let keys = || (0..10_000_u32).map(|key| key.to_be_bytes().to_vec());
        let exported = |replica: &mut Replica| replica.sum(KeyRange::default(), LEAF_ENTRIES_MAX).1;
        keys().for_each(|key| replica.set(key, Some(1)));
        assert_eq!((exported(&mut replica), exported(&mut replica)), (10_000, 0));

        replica.set(5_000_u32.to_be_bytes().into(), Some(2));
        assert_eq!(exported(&mut replica), LEAF_ENTRIES_MAX / 2);

        keys().for_each(|key| replica.set(key, None));
        assert_eq!((exported(&mut replica), replica.tree.leaves.len()), (0, 1));
    }
}
