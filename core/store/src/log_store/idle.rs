//! Idle detection, and the release of memory and spare log files on an idle store.

use super::Log;
use crate::StoreError;
use std::{
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

/// A store is idle if it receives at most this many bytes in `IDLE_AFTER`.
const IDLE_BYTES_MAX: u64 = 1 << 20;
const IDLE_AFTER: Duration = Duration::from_secs(30);
/// A store tidies its runs after it has been idle for this long. That leaves time for the flush, which would add a run,
/// and for the next part of a bulk load.
const COMPACT_AFTER: Duration = Duration::from_secs(120);
/// An idle store flushes to free memory if its memtables hold more than `1 / IDLE_MEMTABLE_SHARE` of their limit.
const IDLE_MEMTABLE_SHARE: u64 = 128;
/// Free log files that an idle store keeps: just the next one it will need.
const FREE_MAX_WHEN_IDLE: usize = 1;

/// Whether a store is receiving writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    Busy,
    Idle,
}

/// A period in which a store has received few writes.
pub(super) struct QuietPeriod {
    /// The bytes of writes that do not count against the period.
    ignored_bytes: u64,
    since: Instant,
    has_trimmed_cache: bool,
}

impl QuietPeriod {
    /// Starts a period in a store that has accepted `taken_bytes` of writes.
    pub(super) fn new(taken_bytes: u64, now: Instant) -> Self {
        Self { ignored_bytes: taken_bytes, since: now, has_trimmed_cache: false }
    }

    /// Starts a new period if too many writes have arrived. Returns whether the store is idle.
    pub(super) fn update(&mut self, taken_bytes: u64, now: Instant) -> bool {
        if taken_bytes.saturating_sub(self.ignored_bytes) > IDLE_BYTES_MAX {
            *self = Self::new(taken_bytes, now);
        }
        now.saturating_duration_since(self.since) >= IDLE_AFTER
    }

    /// Discounts writes of the store's own garbage collection.
    pub(super) fn ignore(&mut self, bytes: u64) {
        self.ignored_bytes += bytes;
    }
}

impl Log {
    /// Releases the memory and spare log files of an idle store, and later allows compaction.
    pub(super) async fn release_when_idle(&self, quiet: &mut QuietPeriod) -> Result<(), StoreError> {
        if self.serving.view.memtable_bytes() > self.serving.config.backlog_bytes_max / IDLE_MEMTABLE_SHARE {
            self.request_flush();
            return Ok(());
        }

        // Trim only once, so that a read-only workload keeps its cache.
        if !std::mem::replace(&mut quiet.has_trimmed_cache, true) {
            self.serving.view.tidy_up();
        }

        let until = quiet.ignored_bytes + IDLE_BYTES_MAX + 1;
        if self.serving.env.now().saturating_duration_since(quiet.since) >= COMPACT_AFTER
            && self.idle_until_bytes.swap(until, Relaxed) != until
        {
            self.flush.notify_one();
        }
        self.remove_surplus(FREE_MAX_WHEN_IDLE).await
    }

    /// Returns whether the store has been idle for `COMPACT_AFTER`, and still is.
    pub(super) fn load(&self) -> Load {
        let is_idle = self.serving.space.taken_bytes() < self.idle_until_bytes.load(Relaxed);
        if is_idle { Load::Idle } else { Load::Busy }
    }
}
