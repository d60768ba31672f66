//! A blocked Bloom filter over the keys of an unconverted B-tree. It spares lookups of absent rows the disk, and exposes
//! corrupt keys, which have no checksum in format 4. ([Bloom], [Blocked Bloom])
//!
//! A false negative would lose a row. Each key is therefore added before its row commits, and the same transaction
//! persists the addition: as a list of key hashes per flush, or as the whole bit array once the lists are long. The
//! persisted filter has a checksum and records the last batch it covers. If it is corrupt or out of date, or its
//! size has changed, the file does without one until it is converted.
//!
//! The filter is no dependency's, since an upgrade must never change the positions of its bits.

mod kept;

pub(super) use kept::KeptFilter;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A block is one cache line, and a lookup touches one block.
const WORDS_PER_BLOCK: usize = 8;
const BLOCK_BYTES: usize = WORDS_PER_BLOCK * 8;
/// Bits set per key. Each probe uses nine bits of the hash.
const PROBES: u32 = 7;

/// The hash of a key. It is persisted, so neither the hash function nor the probe positions may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct KeyHash(u64);

impl KeyHash {
    /// Hashes an encoded key.
    fn of(key: &[u8]) -> Self {
        let hash = blake3::hash(key);
        Self(hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)))
    }

    /// Returns the probes within a block. The hash itself selects the block, so it is remixed here to make keys in one
    /// block differ.
    fn bits(self) -> impl Iterator<Item = (usize, u64)> {
        let mixed = (self.0 ^ (self.0 >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mixed = mixed ^ (mixed >> 29);
        (0..PROBES).map(move |probe| {
            let bit = (mixed >> (probe * 9)) & 511;
            // Below eight, whatever the width of `usize`.
            (usize::try_from(bit >> 6).unwrap_or(0), 1 << (bit & 63))
        })
    }
}

/// The Bloom filter of one data file. One thread adds keys; any thread may query.
#[derive(Debug)]
struct Filter {
    words: Box<[AtomicU64]>,
}

impl Filter {
    /// Creates an empty filter of `bytes`, rounded up to a whole block.
    fn new(bytes: usize) -> Self {
        let words = bytes.div_ceil(BLOCK_BYTES).max(1) * WORDS_PER_BLOCK;
        let words = (0..words).map(|_| AtomicU64::new(0)).collect();
        Self { words }
    }

    fn bytes(&self) -> usize {
        self.words.len() * 8
    }

    /// Returns whether the key is certainly absent.
    fn denies(&self, key: KeyHash) -> bool {
        let block = self.block(key);
        key.bits().any(|(word, bit)| block[word].load(Relaxed) & bit == 0)
    }

    /// Adds a key, and returns whether any bit changed.
    fn add(&self, key: KeyHash) -> bool {
        let block = self.block(key);
        let mut added = 0;
        for (word, bit) in key.bits() {
            added += u64::from(block[word].fetch_or(bit, Relaxed) & bit == 0);
        }
        added > 0
    }

    /// Serializes chunk `number` of the bit array. Returns `None` past the end, and an empty vector if no bit is set.
    fn piece(&self, number: usize, bytes: usize) -> Option<Vec<u8>> {
        let words = bytes / 8;
        let piece = self.words.get(number * words..)?;
        let piece = &piece[..words.min(piece.len())];
        if piece.is_empty() {
            return None;
        }
        if piece.iter().all(|word| word.load(Relaxed) == 0) {
            return Some(Vec::new());
        }
        Some(piece.iter().flat_map(|word| word.load(Relaxed).to_le_bytes()).collect())
    }

    /// Loads a persisted chunk, and returns whether it fits.
    fn restore(&self, number: usize, bytes: usize, piece: &[u8]) -> bool {
        let (kept, rest) = piece.as_chunks::<8>();
        let Some(words) = self.words.get(number * (bytes / 8)..) else { return false };
        if !rest.is_empty() || kept.len() > words.len() {
            return false;
        }
        for (word, kept) in words.iter().zip(kept) {
            word.fetch_or(u64::from_le_bytes(*kept), Relaxed);
        }
        true
    }

    fn block(&self, key: KeyHash) -> &[AtomicU64] {
        let blocks = (self.words.len() / WORDS_PER_BLOCK) as u128;
        // The upper half of the product is always below `blocks`.
        let block = usize::try_from((u128::from(key.0) * blocks) >> 64).unwrap_or(0);
        &self.words[block * WORDS_PER_BLOCK..][..WORDS_PER_BLOCK]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(number: u64) -> KeyHash {
        KeyHash::of(&number.to_be_bytes())
    }

    proptest! {
        #[test]
        fn no_key_that_was_added_is_denied(keys in proptest::collection::vec(any::<u64>(), 0..400), bytes in 1..5000_usize) {
            let filter = Filter::new(bytes);
            for (index, number) in keys.iter().enumerate() {
                filter.add(key(*number));
                prop_assert!(keys[..=index].iter().all(|known| !filter.denies(key(*known))));
            }
            let copy = Filter::new(bytes);
            for number in 0.. {
                let Some(piece) = filter.piece(number, 1024) else { break };
                prop_assert!(copy.restore(number, 1024, &piece));
            }
            prop_assert!(keys.iter().all(|known| !copy.denies(key(*known))));
        }
    }

    #[test]
    fn bits_on_disk_are_where_they_have_always_been() {
        let hash = KeyHash::of(b"a key");
        assert_eq!(hash, KeyHash(1_627_439_356_792_098_181));
        let bits: Vec<_> = hash
            .bits()
            .map(|(word, bit)| word * 64 + usize::try_from(bit.trailing_zeros()).unwrap())
            .collect();
        assert_eq!(bits, [381, 212, 479, 137, 127, 460, 491]);
    }

    #[test]
    fn with_ten_bits_for_each_key_it_denies_nearly_every_other_key() {
        let filter = Filter::new(100_000 * 10 / 8);
        (0..100_000).for_each(|number| {
            filter.add(key(number));
        });
        let mistaken = (1_000_000..1_100_000).filter(|number| !filter.denies(key(*number))).count();
        assert!(mistaken < 2_000, "{mistaken} of 100000");
    }
}
