//! The sorted map behind a memtable, laid out for few CPU cache misses.
//!
//! Comparing two keys on the heap costs a miss at every step of a search. So each entry keeps the start of its key in
//! the tree, and a large map has a Bloom filter, because most lookups are for keys that it lacks.

use bytes::Bytes;
use std::{cmp::Ordering, collections::BTreeMap, ops::Bound};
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
    tree: BTreeMap<PrefixedKey, V>,
    /// Empty while the map is small.
    filter: Vec<u64>,
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        Self { tree: BTreeMap::new(), filter: Vec::new() }
    }
}

impl<V> KeyMap<V> {
    /// Inserts a value, and returns the one that it replaces.
    pub(super) fn insert(&mut self, key: Bytes, value: V) -> Option<V> {
        if self.tree.len() >= FILTER_FROM_KEYS {
            if self.tree.len() > self.filter.len() * KEYS_PER_WORD_MAX {
                let words = (4 * self.filter.len()).max(FILTER_WORDS_MIN);
                self.filter = vec![0; words];
                for (word, bits) in self.tree.keys().map(|key| probe(&key.bytes, words)) {
                    self.filter[word] |= bits;
                }
            }
            let (word, bits) = probe(&key, self.filter.len());
            self.filter[word] |= bits;
        }
        self.tree.insert(PrefixedKey::new(key), value)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        let (word, bits) = probe(key, self.filter.len());
        if self.filter.get(word).is_some_and(|word| word & bits != bits) {
            return None;
        }
        // Few keys share a prefix, so a search for the prefix alone usually saves copying the key.
        let prefix = prefix_of(key);
        let first = self.tree.range(PrefixedKey { prefix, bytes: Bytes::new() }..).next();
        let (first, value) = first.filter(|(first, _)| first.prefix == prefix)?;
        match first.bytes.as_ref().cmp(key) {
            Ordering::Equal => Some(value),
            Ordering::Greater => None,
            Ordering::Less => self.tree.get(&PrefixedKey::copy_of(key)),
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
        let bounds = (lower.map(PrefixedKey::copy_of), upper.map(PrefixedKey::copy_of));
        self.tree.range(bounds).map(|(key, value)| (&key.bytes, value))
    }
}

/// A key with a copy of its first bytes: the table and half of the position. It sorts as its bytes do.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PrefixedKey {
    prefix: u64,
    bytes: Bytes,
}

impl PrefixedKey {
    fn new(bytes: Bytes) -> Self {
        Self { prefix: prefix_of(&bytes), bytes }
    }

    fn copy_of(key: &[u8]) -> Self {
        Self::new(Bytes::copy_from_slice(key))
    }
}

fn prefix_of(key: &[u8]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| key.get(at).copied().unwrap_or(0)))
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
            let (lower, upper) = (Bound::Excluded(&wanted[..]), Bound::Unbounded);
            assert_eq!(map.range(lower, upper).next(), plain.range::<[u8], _>((lower, upper)).next());
        }
        assert!(!map.filter.is_empty());
        assert!(plain.iter().all(|(key, value)| map.get(key) == Some(value)));
        assert!(map.range(Bound::Unbounded, Bound::Unbounded).eq(&plain));
    }
}
