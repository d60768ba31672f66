//! Timers of a service: the message that they send, and when each part of the ring is next due.

use bytes::Bytes;
use rondel_proto::id::Position;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of ring parts that are scheduled separately. It equals the minimum number of index shards.
pub const PARTS: usize = 64;

pub struct Wake {
    /// The message that a timer sends.
    pub message: u16,
    pub body: Bytes,
    /// A lower bound of each part's next due time, in Unix milliseconds. It starts at 0, for unknown.
    next_ms: [AtomicU64; PARTS],
}

impl Wake {
    pub fn new((message, body): (u16, Bytes)) -> Self {
        Self { message, body, next_ms: [const { AtomicU64::new(0) }; PARTS] }
    }

    /// Records a timer whose index entry is now readable.
    pub(crate) fn note(&self, position: Position, ms: u64) {
        self.schedule_check(part_of(position), ms);
    }

    /// Schedules a check of `part` no later than `ms`.
    pub fn schedule_check(&self, part: usize, ms: u64) {
        self.next_ms[part].fetch_min(ms, Ordering::AcqRel);
    }

    /// Makes every part due. A worker calls this when it starts, because an earlier run may have taken a part without
    /// scheduling its next check.
    pub fn schedule_all_checks(&self) {
        (0..PARTS).for_each(|part| self.schedule_check(part, 0));
    }

    /// Returns whether `part` is due. If so, the caller must check it and schedule the next check.
    pub fn take(&self, part: usize, now_ms: u64) -> bool {
        let next_ms = &self.next_ms[part];
        next_ms.load(Ordering::Acquire) <= now_ms && next_ms.swap(u64::MAX, Ordering::AcqRel) <= now_ms
    }

    /// Returns the earliest due time of all parts.
    pub fn next_ms(&self) -> u64 {
        self.next_ms.iter().map(|next_ms| next_ms.load(Ordering::Acquire)).min().unwrap_or(u64::MAX)
    }
}

fn part_of(position: Position) -> usize {
    usize::try_from(position.0 >> (u64::BITS - PARTS.ilog2())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_looked_at_from_its_next_time_on_and_once() {
        let wake = Wake::new((1, Bytes::new()));
        assert!((0..PARTS).all(|part| wake.take(part, 1)), "at the start nobody knows");
        assert_eq!(wake.next_ms(), u64::MAX);
        wake.note(Position(u64::MAX), 900);
        wake.note(Position(u64::MAX), 700);
        assert_eq!((wake.next_ms(), wake.take(PARTS - 1, 699)), (700, false));
        assert!(wake.take(PARTS - 1, 700) && !wake.take(PARTS - 1, 1_000) && !wake.take(0, 1_000));
    }
}
