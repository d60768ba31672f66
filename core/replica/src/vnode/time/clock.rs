//! The node's hybrid logical clock: cluster time, but later than every timestamp issued or seen \[HLC\].
//!
//! Future timestamps are the exception. A write still exceeds the one that it replaces, but the clock does not keep it, so
//! it never spreads to other keys. Stored timestamps are never rewritten, since an old value with a new timestamp could
//! beat a later write.

use crate::causal::{Horizon, is_future, later_than};
use rondel_proto::id::Hlc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::Notify;

#[derive(Debug)]
#[doc(hidden)]
pub struct NodeClock {
    last: AtomicU64,
    /// The latest timestamp that the clock has not kept.
    discarded: AtomicU64,
    /// The timestamp at which the horizon must be advanced.
    near: AtomicU64,
    /// Notified when a timestamp reaches `near`.
    comes_near: Notify,
}

impl NodeClock {
    /// Creates a clock that starts above `floor`, the bound of the previous process's timestamps.
    pub fn new(floor: Hlc, now_ms: u64) -> Self {
        let last = if Self::is_future(floor, now_ms) { lead_limit(now_ms) } else { floor };
        Self {
            last: last.0.into(),
            discarded: floor.0.into(),
            near: AtomicU64::new(0),
            comes_near: Notify::new(),
        }
    }

    /// Whether only a wrong clock explains a timestamp.
    pub fn is_future(time: Hlc, now_ms: u64) -> bool {
        is_future(time.0 >> 16, now_ms)
    }

    /// Issues a timestamp that is later than `seen` and [`Self::last`], and not before `now_ms`.
    pub(crate) fn next(&self, now_ms: u64, seen: Hlc) -> Hlc {
        let adopted = (seen <= lead_limit(now_ms)).then_some(seen);
        let after = |last: u64| later_than(unless_future(Hlc(last), now_ms), now_ms, adopted);
        // The closure is total, so the update always succeeds.
        let step = |last| Some(after(last).0);
        let last = self.last.try_update(Relaxed, Relaxed, step).unwrap_or_else(|last| last);

        let kept = after(last);
        if kept.0 >= self.near.load(Relaxed) {
            self.comes_near.notify_one();
        }
        if last.max(seen.0) > kept.0 {
            self.discarded.fetch_max(last.max(seen.0), Relaxed);
        }
        kept.max(Hlc(seen.0.saturating_add(1)))
    }

    /// Returns the last timestamp issued, or zero if that has turned out to be in the future.
    pub fn last(&self, now_ms: u64) -> Hlc {
        unless_future(Hlc(self.last.load(Relaxed)), now_ms)
    }

    /// Returns how far the latest future timestamp that the clock has met is ahead, or 0 if there is none.
    pub fn future_lead_ms(&self, now_ms: u64) -> u64 {
        let latest = Hlc(self.last.load(Relaxed).max(self.discarded.load(Relaxed)));
        if Self::is_future(latest, now_ms) { (latest.0 >> 16) - now_ms } else { 0 }
    }

    /// Asks for a new horizon if the time has gone back, since no timestamp would approach the current one.
    pub fn check_horizon(&self, now_ms: u64) {
        if Self::is_future(Hlc(self.near.load(Relaxed)), now_ms) {
            self.comes_near.notify_one();
        }
    }

    /// Records the new durable horizon.
    pub fn set_horizon(&self, horizon: Horizon) {
        self.near.store(horizon.durable().0.saturating_sub((Horizon::LEAD_MS / 2) << 16), Relaxed);
    }

    /// Completes once a timestamp has approached the horizon since the last call.
    pub async fn is_near(&self) {
        self.comes_near.notified().await;
    }
}

/// Returns the latest timestamp that the clock adopts from elsewhere.
fn lead_limit(now_ms: u64) -> Hlc {
    Hlc(now_ms.saturating_add(Horizon::LEAD_MS).saturating_mul(1 << 16))
}

fn unless_future(time: Hlc, now_ms: u64) -> Hlc {
    if NodeClock::is_future(time, now_ms) { Hlc(0) } else { time }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_grow_whatever_the_calendar_does() {
        let clock = NodeClock::new(Hlc(5 << 16), 3);
        let first = clock.next(3, Hlc(0));
        assert_eq!(first, Hlc((5 << 16) + 1), "not below what the process before may have given");
        let ahead = clock.next(9, Hlc(0));
        assert_eq!(ahead, Hlc(9 << 16));
        let back = clock.next(2, Hlc(0));
        assert_eq!(back, Hlc((9 << 16) + 1));
        let beyond = clock.next(2, Hlc(20 << 16));
        assert_eq!(beyond, Hlc((20 << 16) + 1));
    }

    const FUTURE: Hlc = Hlc(1_000_000 << 16);

    #[test]
    fn a_future_timestamp_stays_with_its_key() {
        let clock = NodeClock::new(Hlc(0), 5);
        assert!(clock.next(5, FUTURE) > FUTURE);
        assert_eq!(clock.next(6, Hlc(0)), Hlc(6 << 16));
        assert_eq!(clock.future_lead_ms(10), 999_990);
    }

    #[test]
    fn the_clock_returns_when_the_time_is_corrected() {
        let clock = NodeClock::new(Hlc(0), 5);
        assert_eq!(clock.next(1_000_000, Hlc(0)), FUTURE);
        assert_eq!(clock.next(6, Hlc(0)), Hlc(6 << 16));
        assert_eq!(clock.future_lead_ms(10), 999_990);
    }

    #[test]
    fn a_future_bound_on_disk_leads_no_more_than_a_restart() {
        let clock = NodeClock::new(FUTURE, 5);
        assert_eq!(clock.next(5, Hlc(0)).0 >> 16, 5 + Horizon::LEAD_MS);
        assert_eq!(clock.future_lead_ms(10), 999_990);
    }
}
