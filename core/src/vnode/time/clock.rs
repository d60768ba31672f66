//! The node's hybrid logical clock: wall clock time, but later than every timestamp issued or seen (\[HLC\],
//! docs/internals/protocols.md §6).

use crate::causal::{Horizon, later_than};
use rondel_proto::id::Hlc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::Notify;

#[derive(Debug)]
pub(crate) struct NodeClock {
    last: AtomicU64,
    /// The timestamp at which the horizon must be advanced.
    near: AtomicU64,
    /// Notified when a timestamp reaches `near`.
    comes_near: Notify,
}

impl NodeClock {
    /// Creates a clock that starts above `floor`, the bound of the previous process's timestamps.
    pub(crate) fn new(floor: Hlc) -> Self {
        Self { last: AtomicU64::new(floor.0), near: AtomicU64::new(0), comes_near: Notify::new() }
    }

    /// Issues a timestamp that is later than `seen` and all earlier ones, and not before the wall clock.
    pub(crate) fn next(&self, unix_ms: u64, seen: Hlc) -> Hlc {
        let after = |last: u64| later_than(Hlc(last), unix_ms, [seen]);
        // The closure is total, so the update always succeeds.
        let step = |last| Some(after(last).0);
        let last = self.last.fetch_update(Relaxed, Relaxed, step).unwrap_or_else(|last| last);
        let given = after(last);
        if given.0 >= self.near.load(Relaxed) {
            self.comes_near.notify_one();
        }
        given
    }

    /// Returns the last timestamp issued.
    pub(crate) fn last(&self) -> Hlc {
        Hlc(self.last.load(Relaxed))
    }

    /// Records the new durable horizon.
    pub(crate) fn set_horizon(&self, horizon: Horizon) {
        self.near.store(horizon.durable().0.saturating_sub((Horizon::LEAD_MS / 2) << 16), Relaxed);
    }

    /// Completes once a timestamp has approached the horizon since the last call.
    pub(crate) async fn is_near(&self) {
        self.comes_near.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_grow_whatever_the_calendar_does() {
        let clock = NodeClock::new(Hlc(5 << 16));
        let first = clock.next(3, Hlc(0));
        assert_eq!(first, Hlc((5 << 16) + 1), "not below what the process before may have given");
        let ahead = clock.next(9, Hlc(0));
        assert_eq!(ahead, Hlc(9 << 16));
        let back = clock.next(2, Hlc(0));
        assert_eq!(back, Hlc((9 << 16) + 1));
        let beyond = clock.next(2, Hlc(20 << 16));
        assert_eq!(beyond, Hlc((20 << 16) + 1));
    }
}
