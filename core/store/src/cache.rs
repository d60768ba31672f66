//! The row cache: bounded and scan-resistant. It also caches the absence of a row.
//!
//! One large row displaces thousands of small ones, and most are chunks that are written once and read once. A
//! doorkeeper therefore admits a large row only on its second recent write, or its second recent read.

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quick_cache::{
    Options, OptionsBuilder, Weighter,
    unsync::{Cache, DefaultLifecycle},
};
use rustc_hash::FxBuildHasher;
use std::{collections::VecDeque, hash::BuildHasher};

/// Memory per entry beyond its key and value: the cache's slots and two reference counts.
const ENTRY_OVERHEAD_BYTES: u64 = 160;
/// The number of independently locked shards follows the cache's size instead of the CPU count, so that a simulation
/// evicts alike on all machines.
const SHARDS_MIN: usize = 8;
const SHARDS_MAX: usize = 256;
const SHARD_BYTES: u64 = 32 << 20;
/// Only sizes the list of recently evicted keys.
const TYPICAL_ROW_BYTES: u64 = 1024;
/// Slot memory that a shard may keep, however few rows it holds.
const SLOT_BYTES_MIN: u64 = 64 << 10;
/// Rows above this size must pass the doorkeeper.
const SMALL_ROW_BYTES_MAX: usize = 64 << 10;
/// Refused accesses that the doorkeeper remembers.
const REFUSED_MAX: usize = 256;

#[derive(Clone, Copy, Hash)]
enum Access {
    Read,
    Write,
}

#[derive(Clone)]
struct Weight;

impl Weighter<Bytes, Option<Bytes>> for Weight {
    fn weight(&self, key: &Bytes, value: &Option<Bytes>) -> u64 {
        (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64 + ENTRY_OVERHEAD_BYTES
    }
}

type Shard = Cache<Bytes, Option<Bytes>, Weight, FxBuildHasher>;

/// Maps encoded keys to rows. `None` marks a row known to be absent.
pub(super) struct RowCache {
    shards: Box<[RwLock<Shard>]>,
    /// The options of each shard.
    options: Options,
    bytes_max: u64,
    /// The doorkeeper: hashes of the latest accesses to large rows that were not admitted, oldest first.
    refused: Mutex<VecDeque<u64>>,
}

impl RowCache {
    pub(super) fn new(bytes_max: u64) -> Self {
        let shards =
            usize::try_from(bytes_max / SHARD_BYTES).unwrap_or(SHARDS_MAX).clamp(SHARDS_MIN, SHARDS_MAX);
        let shard_bytes = bytes_max.div_ceil(shards as u64);
        let items = usize::try_from(shard_bytes / TYPICAL_ROW_BYTES).unwrap_or(usize::MAX).max(32);
        let options = OptionsBuilder::new()
            .weight_capacity(shard_bytes)
            .estimated_items_capacity(items)
            .build()
            .expect("every required option is set");
        Self {
            shards: (0..shards).map(|_| RwLock::new(shard(&options))).collect(),
            options,
            bytes_max,
            refused: Mutex::default(),
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.shard_of(key).read().get(key).cloned()
    }

    /// Caches the result of a read.
    pub(super) fn put(&self, key: Bytes, value: Option<Bytes>) {
        self.offer(key, value, Access::Read);
    }

    /// Caches a written row. A removal only evicts the entry: removals often come in bulk, and may never be read again.
    pub(super) fn replace(&self, key: &Bytes, value: Option<&Bytes>) {
        match value {
            Some(value) => self.offer(key.clone(), Some(value.clone()), Access::Write),
            None => drop(self.shard_of(key).write().remove(key)),
        }
    }

    /// Evicts all rows.
    pub(super) fn clear(&self) {
        self.shards.iter().for_each(|each| *each.write() = shard(&self.options));
    }

    /// Drops entries for absent rows, and shrinks oversized shards.
    pub(super) fn tidy_up(&self) {
        for each in &self.shards {
            let mut each = each.write();
            each.retain(|_, row| row.is_some());
            let slot_bytes = each.memory_used().total() as u64;
            if slot_bytes <= SLOT_BYTES_MIN.max(2 * each.weight()) {
                continue;
            }
            let mut fewer = shard(&self.options);
            for (key, value) in each.drain() {
                // Copy the surviving entries, which would otherwise pin fragmented memory.
                let copy = |bytes: Bytes| Bytes::copy_from_slice(&bytes);
                fewer.insert(copy(key), value.map(copy));
            }
            *each = fewer;
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        let weight = |each: &RwLock<Shard>| each.read().weight();
        self.shards.iter().map(weight).sum()
    }

    /// Returns whether the cache is at least three quarters full, which suggests that the store's rows do not fit.
    pub(super) fn is_nearly_full(&self) -> bool {
        self.bytes() >= self.bytes_max / 4 * 3
    }

    /// Caches a row if it is admitted. Its previous version is evicted either way.
    fn offer(&self, key: Bytes, value: Option<Bytes>, access: Access) {
        let mut shard = self.shard_of(&key).write();
        let is_small = value.as_ref().is_none_or(|value| value.len() <= SMALL_ROW_BYTES_MAX);
        if is_small || shard.peek(&key).is_some_and(Option::is_some) || self.admit_large(&key, access) {
            shard.insert(key, value);
        } else {
            shard.remove(&key);
        }
    }

    /// Returns whether the same access was refused recently, and otherwise remembers it.
    fn admit_large(&self, key: &[u8], access: Access) -> bool {
        let hash = FxBuildHasher.hash_one((key, access));
        let mut refused = self.refused.lock();
        if refused.contains(&hash) {
            return true;
        }

        if refused.len() == REFUSED_MAX {
            refused.pop_front();
        }
        refused.push_back(hash);
        false
    }

    fn shard_of(&self, key: &[u8]) -> &RwLock<Shard> {
        // Use the middle bits: each shard indexes by the lowest and highest bits of the same hash.
        &self.shards[(FxBuildHasher.hash_one(key) >> 32) as usize % self.shards.len()]
    }
}

fn shard(options: &Options) -> Shard {
    Cache::with_options(options.clone(), Weight, FxBuildHasher, DefaultLifecycle::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u32) -> Bytes {
        Bytes::copy_from_slice(&n.to_be_bytes())
    }

    #[test]
    fn the_bound_holds_and_absences_are_known() {
        let cache = RowCache::new(64 << 10);
        for n in 0..2000 {
            cache.put(key(n), Some(Bytes::from(vec![0; 300])));
        }
        assert!(cache.bytes() <= 64 << 10, "{}", cache.bytes());
        cache.put(key(5000), None);
        assert_eq!(cache.get(&key(5000)), Some(None));
        assert_eq!(cache.get(&key(5001)), None);
    }

    #[test]
    fn a_row_too_large_ends_the_version_that_it_replaces() {
        let cache = RowCache::new(64 << 10);
        cache.put(key(1), Some(Bytes::from_static(b"old")));
        cache.put(key(1), Some(Bytes::from(vec![0; 1 << 20])));
        assert_eq!(cache.get(&key(1)), None);
    }

    #[test]
    fn chunks_that_are_written_and_read_once_evict_neither_small_nor_hot_large_rows() {
        let cache = RowCache::new(64 << 20);
        let chunk = Bytes::from(vec![0; 1 << 20]);
        for n in 0..2000 {
            cache.replace(&key(n), Some(&chunk.slice(..100)));
        }
        for _ in 0..2 {
            cache.replace(&key(2000), Some(&chunk));
            cache.put(key(2001), Some(chunk.clone()));
        }

        for n in 3000..4000 {
            cache.put(key(n), None);
            cache.replace(&key(n), Some(&chunk));
            cache.put(key(n), Some(chunk.clone()));
            assert!(cache.get(&key(n)).is_none());
        }
        cache.replace(&key(2000), Some(&chunk.slice(..600_000)));

        assert!((0..=2001).all(|n| cache.get(&key(n)).is_some()));
        assert_eq!(cache.get(&key(2000)).flatten().unwrap().len(), 600_000);
    }

    #[test]
    fn eviction_is_the_same_every_time() {
        let survivors = || {
            let cache = RowCache::new(64 << 10);
            for n in 0..3000 {
                cache.put(key(n), Some(Bytes::from(vec![0; (n % 700) as usize])));
                cache.get(&key(n / 2));
            }
            (0..3000).filter(|n| cache.get(&key(*n)).is_some()).collect::<Vec<_>>()
        };
        assert_eq!(survivors(), survivors());
    }

    #[test]
    fn rows_that_were_removed_leave_nothing_behind() {
        let cache = RowCache::new(64 << 20);
        let slot_bytes =
            || cache.shards.iter().map(|shard| shard.write().memory_used().total()).sum::<usize>() as u64;
        let value = Bytes::from(vec![0; 100]);
        for n in 0..100_000 {
            cache.replace(&key(n), Some(&value));
        }
        let full = slot_bytes();
        cache.tidy_up();
        assert_eq!(slot_bytes(), full, "all of it is in use");
        for n in 10..100_000 {
            cache.replace(&key(n), None);
        }
        cache.tidy_up();
        assert!(
            slot_bytes() <= SLOT_BYTES_MIN * SHARDS_MIN as u64,
            "{} of {full} bytes are left",
            slot_bytes()
        );
        assert!((0..10).all(|n| cache.get(&key(n)) == Some(Some(value.clone()))));
        assert_eq!(cache.get(&key(10)), None);
    }
}
