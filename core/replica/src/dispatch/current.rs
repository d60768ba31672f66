//! Freshness cache: the keys whose newest version this node has read since it may last have missed writes. See
//! `request::first`.

use crate::store::RowKey;
use rustc_hash::FxBuildHasher;
use std::{
    hash::{BuildHasher as _, Hash},
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

/// Number of cache entries. On a collision the later key wins, and the other is read again.
const KEYS_MAX: usize = 1 << 18;

#[derive(Default)]
pub(crate) struct Current {
    places: OnceLock<Box<[AtomicU64]>>,
    times_full: AtomicU64,
}

/// A hash of a key and of the conditions under which its last read is still current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark(u64);

impl Mark {
    /// `since` must change whenever this node may have missed a write.
    pub(crate) fn of(at: &RowKey, since: impl Hash) -> Self {
        Self(FxBuildHasher.hash_one((at, since)) | 1)
    }
}

impl Current {
    pub(crate) fn has(&self, mark: Mark) -> bool {
        self.place(mark).load(Ordering::Relaxed) == mark.0
    }

    pub(crate) fn note(&self, mark: Mark) {
        self.place(mark).store(mark.0, Ordering::Relaxed);
    }

    /// Records that this node refused a write because its disk was full. Other owners may coordinate updates instead.
    pub(crate) fn was_full(&self) {
        self.times_full.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how often the disk has been found full.
    pub(crate) fn times_full(&self) -> u64 {
        self.times_full.load(Ordering::Relaxed)
    }

    fn place(&self, mark: Mark) -> &AtomicU64 {
        let places = self.places.get_or_init(|| (0..KEYS_MAX).map(|_| AtomicU64::new(0)).collect());
        let high = usize::try_from(mark.0 >> 32).unwrap_or_default();
        &places[high % KEYS_MAX]
    }
}
