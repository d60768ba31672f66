//! The receipts that this process has dropped from busy registers.
//!
//! A call is entered before its round is chosen. So a call that is absent has had no receipt dropped here, but one that is
//! present need not have taken effect.

use super::receipts::RETRY_WINDOW_S;
use rustc_hash::FxHashSet;

/// A set of this many calls takes 4.5 MiB.
const GENERATION_CALLS_MAX: usize = 450_000;
/// The margin covers the uncertainty of the clock.
const GENERATION_S: u64 = RETRY_WINDOW_S + 60;

/// The calls whose receipts one process has dropped, in two generations. Times are Unix seconds.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct DroppedReceipts {
    pub(super) process: u64,
    pub(super) generation_calls_max: usize,
    newer: Generation,
    older: Generation,
    /// The end of the last generation that is gone.
    forgotten_until_s: u64,
}

#[derive(Debug, Clone, Default)]
struct Generation {
    calls: FxHashSet<u64>,
    began_s: u64,
    ended_s: u64,
}

impl DroppedReceipts {
    /// `process` must be random.
    #[must_use]
    pub fn new(process: u64) -> Self {
        Self {
            process,
            generation_calls_max: GENERATION_CALLS_MAX,
            newer: Generation::default(),
            older: Generation::default(),
            forgotten_until_s: 0,
        }
    }

    pub(super) fn contains(&self, call: u64) -> bool {
        self.newer.calls.contains(&call) || self.older.calls.contains(&call)
    }

    pub(super) fn forgotten_until_s(&self) -> u64 {
        self.forgotten_until_s
    }

    pub(super) fn insert(&mut self, call: u64, now_s: u64) {
        let is_full = self.newer.calls.len() >= self.generation_calls_max;
        if is_full || now_s.abs_diff(self.newer.began_s) >= GENERATION_S {
            let next = Generation { began_s: now_s, ..Generation::default() };
            self.forgotten_until_s = self.older.ended_s;
            self.older = std::mem::replace(&mut self.newer, next);
        }

        self.newer.calls.insert(call);
        self.newer.ended_s = now_s;
    }
}
