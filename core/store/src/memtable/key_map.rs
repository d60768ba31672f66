//! The sorted map behind a memtable, laid out for few CPU cache misses.
//!
//! Comparing two keys on the heap costs a miss at every step of a search. So the tree is ordered by the first bytes of its
//! keys alone, and a large map has a Bloom filter, because most lookups are for keys that it lacks.

use bytes::Bytes;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    mem,
    ops::{Bound, RangeBounds},
};
use twox_hash::xxhash3_64;

/// A map gets its filter at this many keys. The tree of a smaller one stays in the CPU's cache.
const FILTER_FROM_KEYS: usize = 8_192;
/// The filter is rebuilt at four times its size beyond this many keys per word, or about 1 % false positives.
const KEYS_PER_WORD_MAX: usize = 5;
/// 512 KiB, which serve a memtable of the default size.
const FILTER_WORDS_MIN: usize = 1 << 16;

/// A map from encoded keys, in their byte order.
#[derive(Debug)]
pub(super) struct KeyMap<V> {
    tree: BTreeMap<Prefix, Group<V>>,
    keys: usize,
    /// Empty while the map is small.
    filter: Vec<u64>,
}

/// The first bytes of a key: the table and half of the position. A lower prefix belongs to a lower key.
type Prefix = u64;

/// The entries whose keys have one prefix.
#[derive(Debug)]
enum Group<V> {
    One(Bytes, V),
    /// Usually the index entries of a shard.
    Many(BTreeMap<Bytes, V>),
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        Self { tree: BTreeMap::new(), keys: 0, filter: Vec::new() }
    }
}

impl<V> KeyMap<V> {
    /// Inserts a value, and returns the one that it replaces.
    pub(super) fn insert(&mut self, key: Bytes, value: V) -> Option<V> {
        if self.keys >= FILTER_FROM_KEYS {
            if self.keys > self.filter.len() * KEYS_PER_WORD_MAX {
                self.grow_filter();
            }
            let (word, bits) = probe(&key, self.filter.len());
            self.filter[word] |= bits;
        }

        let replaced = match self.tree.entry(prefix_of(&key)) {
            Entry::Occupied(group) => group.into_mut().insert(key, value),
            Entry::Vacant(place) => {
                place.insert(Group::One(key, value));
                None
            }
        };
        self.keys += usize::from(replaced.is_none());
        replaced
    }

    fn grow_filter(&mut self) {
        let words = (4 * self.filter.len()).max(FILTER_WORDS_MIN);
        let mut filter = vec![0; words];
        for (key, _) in self.range(Bound::Unbounded, Bound::Unbounded) {
            let (word, bits) = probe(key, words);
            filter[word] |= bits;
        }
        self.filter = filter;
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        if !self.filter.is_empty() {
            let (word, bits) = probe(key, self.filter.len());
            if self.filter[word] & bits != bits {
                return None;
            }
        }

        match self.tree.get(&prefix_of(key))? {
            Group::One(only, value) => (only == key).then_some(value),
            Group::Many(entries) => entries.get(key),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tree.is_empty()
    }

    /// Returns the entries between the bounds, in order.
    ///
    /// # Panics
    /// If the bounds are in the wrong order.
    pub(super) fn range<'a>(
        &'a self,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a V)> + use<'a, V> {
        let prefix_or = |bound, end| match bound {
            Bound::Included(key) | Bound::Excluded(key) => prefix_of(key),
            Bound::Unbounded => end,
        };
        let mut groups = self.tree.range(prefix_or(lower, Prefix::MIN)..=prefix_or(upper, Prefix::MAX));

        // Only the outer groups can have keys beyond the bounds.
        let first = groups.next().map(|(_, group)| group.range(lower, upper));
        let last = groups.next_back().map(|(_, group)| group.range(lower, upper));
        let inner = groups.map(|(_, group)| group.range(Bound::Unbounded, Bound::Unbounded));
        first.into_iter().chain(inner).chain(last).flatten()
    }
}

impl<V> Group<V> {
    fn insert(&mut self, key: Bytes, value: V) -> Option<V> {
        match self {
            Self::One(only, held) if *only == key => Some(mem::replace(held, value)),
            Self::Many(entries) => entries.insert(key, value),
            Self::One(..) => {
                let earlier = mem::replace(self, Self::Many(BTreeMap::from([(key, value)])));
                let Self::One(key, value) = earlier else { unreachable!("the group had one entry") };
                self.insert(key, value)
            }
        }
    }

    fn range<'a>(
        &'a self,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a V)> + use<'a, V> {
        let (one, many) = match self {
            Self::One(key, value) => {
                let is_within = RangeBounds::<[u8]>::contains(&(lower, upper), &key[..]);
                (is_within.then_some((key, value)), Default::default())
            }
            Self::Many(entries) => (None, entries.range::<[u8], _>((lower, upper))),
        };
        one.into_iter().chain(many)
    }
}

fn prefix_of(key: &[u8]) -> Prefix {
    let padded = || std::array::from_fn(|at| key.get(at).copied().unwrap_or(0));
    Prefix::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded))
}

/// Returns a key's word in a filter of `words`, a power of two, and its bits in that word.
fn probe(key: &[u8], words: usize) -> (usize, u64) {
    let [a, b, c, d, bits @ ..] = xxhash3_64::Hasher::oneshot(key).to_le_bytes();
    (
        u32::from_le_bytes([a, b, c, d]) as usize & words.wrapping_sub(1),
        bits.iter().fold(0, |all, bit| all | 1 << (bit % 64)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_env::Rng;

    #[test]
    fn answers_like_a_plain_map_with_and_without_its_filter() {
        // Keys from three byte values often share a prefix, or differ only in trailing zeroes.
        let mut rng = Rng::from_seed(1);
        let mut key = || (0..rng.index(16)).map(|_| [0, 1, 255][rng.index(3)]).collect::<Bytes>();
        let (mut map, mut plain) = (KeyMap::default(), BTreeMap::new());
        for value in 0..3 * FILTER_FROM_KEYS {
            let (new, wanted) = (key(), key());
            assert_eq!(map.insert(new.clone(), value), plain.insert(new, value));
            assert_eq!(map.get(&wanted), plain.get(&wanted));

            let other = key();
            let low = Ord::min(&wanted[..], &other[..]);
            let high = Ord::max(&wanted[..], &other[..]);
            for bounds in [
                (Bound::Excluded(low), Bound::Unbounded),
                (Bound::Included(low), Bound::Excluded(high)),
                (Bound::Excluded(low), Bound::Included(high)),
            ] {
                let expected = plain.range::<[u8], _>(bounds);
                assert!(map.range(bounds.0, bounds.1).take(4).eq(expected.clone().take(4)));
                assert!(map.range(bounds.0, bounds.1).rev().take(4).eq(expected.rev().take(4)));
            }
        }
        assert!(!map.filter.is_empty());
        assert!(plain.iter().all(|(key, value)| map.get(key) == Some(value)));
        assert!(map.range(Bound::Unbounded, Bound::Unbounded).eq(&plain));
    }
}
