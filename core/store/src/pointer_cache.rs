//! The value pointer cache: finds a flushed row's record in the value log without a lookup in the data files.
//!
//! An entry takes 12 bytes, because it has only a few bits of its key's hash. A hit may therefore belong to another key,
//! which the reader detects from the key in the record. Invariant: after [`PointerCache::replace`], no earlier pointer
//! of that key is left, since that record would pass the check.

use super::stored::Place;
use parking_lot::{Mutex, MutexGuard};
use twox_hash::xxhash3_64;

/// Number of independently locked shards.
const SHARDS: usize = 16;
/// Entries per set. A new entry evicts the oldest of its set.
const WAYS: usize = 8;
const ENTRY_BYTES: usize = 12;
const TAG_BITS: u32 = 14;
/// The widths of the tag, the record's length and offset, and both halves of the segment number. A pointer that does
/// not fit is not cached.
const FIELD_BITS: [u32; 5] = [TAG_BITS, 16, 26, 24, 16];

/// An entry of zeroes is free, since no tag is 0.
type Entry = [u8; ENTRY_BYTES];
type Set = [Entry; WAYS];

/// A set-associative cache from encoded keys to value pointers. It takes no memory until it is needed.
pub(super) struct PointerCache {
    shards: [Mutex<Vec<Set>>; SHARDS],
    sets_per_shard: usize,
}

impl PointerCache {
    pub(super) fn new(bytes_max: u64) -> Self {
        let sets_per_shard = usize::try_from(bytes_max).unwrap_or(0) / (SHARDS * size_of::<Set>());
        Self { shards: Default::default(), sets_per_shard }
    }

    /// Returns the pointer of `key`, or rarely that of another key. It lacks [`Place::saved`], which reads do not need.
    pub(super) fn get(&self, key: &[u8]) -> Option<Place> {
        let (shard, set, tag) = self.locate(key);
        unpack(shard.get(set)?.iter().find(|entry| tag_of(entry) == tag)?)
    }

    /// Replaces or removes the pointer of `key`. Memory is allocated only if `is_needed`.
    pub(super) fn replace(&self, key: &[u8], place: Option<Place>, is_needed: impl FnOnce() -> bool) {
        let (mut shard, set, tag) = self.locate(key);
        let new = place.and_then(|place| pack(tag, place));
        if shard.is_empty() && new.is_some() && is_needed() {
            *shard = vec![Set::default(); self.sets_per_shard];
        }
        let Some(set) = shard.get_mut(set) else { return };
        if let Some(old) = set.iter_mut().find(|entry| tag_of(entry) == tag) {
            *old = new.unwrap_or_default();
        } else if let Some(new) = new {
            let evicted = set.iter().position(|entry| tag_of(entry) == 0).unwrap_or(WAYS - 1);
            set.copy_within(..evicted, 1);
            set[0] = new;
        }
    }

    /// Returns the allocated memory, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let sets = self.shards.iter().map(|shard| shard.lock().len());
        (sets.sum::<usize>() * size_of::<Set>()) as u64
    }

    /// Removes all entries, and releases their memory.
    pub(super) fn clear(&self) {
        for shard in &self.shards {
            *shard.lock() = Vec::new();
        }
    }

    /// Returns a key's shard, the index of its set, and its tag.
    fn locate(&self, key: &[u8]) -> (MutexGuard<'_, Vec<Set>>, usize, u64) {
        let hash = xxhash3_64::Hasher::oneshot(key);
        let (index, tag) = ((hash >> 32) as usize, (hash % (1 << TAG_BITS)).max(1));
        let shard = self.shards[index % SHARDS].lock();
        (shard, index / SHARDS % self.sets_per_shard.max(1), tag)
    }
}

fn tag_of(entry: &Entry) -> u64 {
    u64::from(u16::from_le_bytes([entry[0], entry[1]])) % (1 << TAG_BITS)
}

fn pack(tag: u64, Place { segment, offset, bytes, .. }: Place) -> Option<Entry> {
    let fields = [tag, bytes.into(), offset.into(), segment % (1 << 32), segment >> 32];
    let packed = fields.into_iter().zip(FIELD_BITS).try_rfold(0_u128, |packed, (field, bits)| {
        (field >> bits == 0).then_some(packed << bits | u128::from(field))
    })?;
    packed.to_le_bytes().first_chunk().copied()
}

fn unpack(entry: &Entry) -> Option<Place> {
    let mut packed = u128::from_le_bytes(std::array::from_fn(|at| entry.get(at).copied().unwrap_or(0)));
    let [_, bytes, offset, low, high] = FIELD_BITS.map(|bits| {
        let field = packed % (1 << bits);
        packed >>= bits;
        u32::try_from(field).ok()
    });
    Some(Place {
        segment: u64::from(high?) << 32 | u64::from(low?),
        offset: offset?,
        bytes: bytes?,
        saved: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGEST: Place =
        Place { segment: 0xFFFF_00FF_FFFF, offset: (1 << 26) - 1, bytes: 0xFFFF, saved: 0 };

    #[test]
    fn a_removal_or_a_pointer_that_does_not_fit_evicts_the_earlier_one() {
        let cache = PointerCache::new(1 << 16);
        for later in [
            None,
            Some(Place { bytes: 1 << 16, ..LARGEST }),
            Some(Place { offset: 1 << 26, ..LARGEST }),
            Some(Place { segment: 1 << 24, ..LARGEST }),
            Some(Place { segment: 1 << 48, ..LARGEST }),
        ] {
            cache.replace(b"key", Some(LARGEST), || true);
            assert_eq!(cache.get(b"key"), Some(LARGEST));
            cache.replace(b"key", later, || false);
            assert_eq!(cache.get(b"key"), None);
        }
    }

    #[test]
    fn a_cache_that_is_not_needed_or_has_no_room_stays_empty() {
        for (bytes_max, is_needed) in [(1 << 16, false), (0, true)] {
            let cache = PointerCache::new(bytes_max);
            cache.replace(b"key", Some(LARGEST), || is_needed);
            assert_eq!((cache.get(b"key"), cache.bytes()), (None, 0));
        }
    }

    #[test]
    fn an_overfull_cache_never_returns_a_replaced_pointer() {
        let (cache, mut rng) = (PointerCache::new(4 << 10), rondel_env::Rng::from_seed(1));
        let (mut newest, mut hits) = ([None; 1_000], 0);
        for offset in 0..20_000 {
            let number = rng.index(newest.len());
            let (key, segment) = (number.to_le_bytes(), number as u64);
            if let Some(own) = cache.get(&key).filter(|place| place.segment == segment) {
                assert_eq!(Some(own), newest[number]);
                hits += 1;
            }
            newest[number] = rng.chance(0.8).then_some(Place { segment, offset, bytes: 1, saved: 0 });
            cache.replace(&key, newest[number], || true);
        }
        assert!(hits > 4_000, "{hits}");
    }
}
