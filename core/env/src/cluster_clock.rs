//! Lock-free readings of cluster time (docs/internals/membership.md).
//!
//! A node publishes that time as offsets from the boot clock, which is monotonic and counts suspension. A jump of the
//! wall clock therefore never shows in a reading.

use crate::Env;
use std::{
    sync::{
        OnceLock,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Instant,
};

/// Stands for an offset that is not known.
const UNKNOWN: i64 = i64::MIN;

/// The milliseconds to add to [`Env::boot_ms`] to get Unix times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOffsets {
    /// For [`Env::unix_ms`].
    pub now_ms: i64,
    /// For [`Env::passed_ms`], if the node knows it.
    pub passed_ms: Option<i64>,
}

impl ClockOffsets {
    /// A wall clock that is this close to cluster time is used in its place, since NTP is more precise than a poll.
    pub const TOLERANCE_MS: u64 = 1_000;
}

/// Both cluster times at one instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    /// See [`Env::unix_ms`].
    pub now_ms: u64,
    /// See [`Env::passed_ms`].
    pub passed_ms: u64,
}

/// The published offsets. Each is valid by itself, so a reader may see them from different updates.
pub(crate) struct ClusterClock {
    /// The origin of the boot clock, for a backend that has none. It is set at the first reading, because a backend that
    /// only provides a disk has no clock at all.
    origin: OnceLock<Instant>,
    now_offset_ms: AtomicI64,
    passed_offset_ms: AtomicI64,
}

impl ClusterClock {
    pub(crate) fn new() -> Self {
        Self { origin: OnceLock::new(), now_offset_ms: UNKNOWN.into(), passed_offset_ms: UNKNOWN.into() }
    }
}

#[doc(hidden)]
impl Env {
    /// Returns an environment with separate offsets and workers, so that the nodes of one process do not affect each other.
    #[must_use]
    pub fn with_own_clock(&self) -> Self {
        Self::new(self.0.backend.clone())
    }

    /// Reads the boot clock, whose origin is arbitrary.
    #[must_use]
    pub fn boot_ms(&self) -> i64 {
        let since_origin =
            || self.now().saturating_duration_since(*self.0.clock.origin.get_or_init(|| self.now()));
        let elapsed = self.0.backend.boot_time().unwrap_or_else(since_origin);
        i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX)
    }

    /// Publishes cluster time to all clones of this environment.
    pub fn set_clock_offsets(&self, offsets: ClockOffsets) {
        self.0.clock.now_offset_ms.store(offsets.now_ms, Relaxed);
        self.0.clock.passed_offset_ms.store(offsets.passed_ms.unwrap_or(UNKNOWN), Relaxed);
    }

    /// Reads both cluster times for the cost of one.
    #[must_use]
    pub fn read_clock(&self) -> ClockReading {
        let wall_ms = self.wall_ms();
        let now_offset_ms = self.0.clock.now_offset_ms.load(Relaxed);
        if now_offset_ms == UNKNOWN {
            return ClockReading { now_ms: wall_ms, passed_ms: wall_ms };
        }

        let boot_ms = self.boot_ms();
        let time_at = |offset_ms| {
            let unix_ms = u64::try_from(boot_ms.saturating_add(offset_ms)).unwrap_or(0);
            if unix_ms.abs_diff(wall_ms) <= ClockOffsets::TOLERANCE_MS { wall_ms } else { unix_ms }
        };

        let now_ms = time_at(now_offset_ms);
        let passed_ms = match self.0.clock.passed_offset_ms.load(Relaxed) {
            UNKNOWN => 0,
            offset_ms => time_at(offset_ms).min(now_ms),
        };
        ClockReading { now_ms, passed_ms }
    }
}
