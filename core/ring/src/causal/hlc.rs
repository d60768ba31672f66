//! Hybrid logical clocks: timestamps that follow the wall clock and respect causality \[HLC\].
//!
//! A write's timestamp is later than every timestamp that it replaces. Otherwise a value from a node with a fast clock
//! would win against its replacement from a node with a slow one.
//!
//! The upper 48 bits are Unix milliseconds, and the lower 16 a counter that overflows into them. Unless a wrong time is
//! corrected, a node's clock never goes back: it stays below a durable [`Horizon`], and restarts above the last one.

use crate::env::ClockOffsets;
use rondel_proto::id::Hlc;

/// The width of the logical counter.
const COUNTER_BITS: u32 = 16;

/// Returns the first timestamp that is later than `last` and all of `seen`, and not before the wall clock time
/// `now_ms`.
///
/// Timestamps saturate in the year 10889.
#[doc(alias = "hybrid logical clock")]
#[must_use]
pub fn later_than(last: Hlc, now_ms: u64, seen: impl IntoIterator<Item = Hlc>) -> Hlc {
    let latest = seen.into_iter().fold(last, Hlc::max);
    Hlc(latest.0.saturating_add(1).max(calendar(now_ms).0))
}

/// Returns whether only a wrong clock explains a time of writing. A right one can be ahead by its lead after a restart,
/// and by the tolerated skew.
#[must_use]
pub fn is_future(written_ms: u64, now_ms: u64) -> bool {
    written_ms > now_ms.saturating_add(Horizon::LEAD_MS + ClockOffsets::TOLERANCE_MS)
}

fn calendar(now_ms: u64) -> Hlc {
    Hlc(now_ms.min(u64::MAX >> COUNTER_BITS) << COUNTER_BITS)
}

/// The durable upper bound of a node's timestamps. A timestamp may leave the node only once the bound covers it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Horizon {
    durable: Hlc,
}

impl Horizon {
    /// How far the horizon is set ahead of the wall clock, in milliseconds. After a restart the clock may lead by this
    /// much.
    pub const LEAD_MS: u64 = 2_000;

    /// Resumes from the horizon that was read at startup. New timestamps continue above it.
    #[must_use]
    pub fn resume(durable: Hlc) -> Self {
        Self { durable }
    }

    /// Returns the last horizon known to be durable. A restarted clock begins after it.
    #[must_use]
    pub fn durable(&self) -> Hlc {
        self.durable
    }

    /// Returns whether `time` may leave the node.
    #[must_use]
    pub fn allows(&self, time: Hlc) -> bool {
        time <= self.durable
    }

    /// Returns the next horizon to persist, if less than half of the lead remains or the last issued timestamp, `last`,
    /// is too close to the current one.
    ///
    /// The lead is added to the wall clock, because leads added to `last` would accumulate over restarts. A clock that
    /// is ahead of the wall clock only advances its counter, which has 65,536 values per millisecond.
    #[must_use]
    pub fn due(&self, last: Hlc, now_ms: u64) -> Option<Hlc> {
        let counts_on = last.0.saturating_add(1 << COUNTER_BITS);
        let ahead = |lead_ms| Hlc(calendar(now_ms).0.saturating_add(lead_ms << COUNTER_BITS).max(counts_on));
        (self.durable < ahead(Self::LEAD_MS / 2))
            .then(|| ahead(Self::LEAD_MS))
            .filter(|next| *next > self.durable)
    }

    /// Records that `horizon` is durable.
    pub fn made_durable(&mut self, horizon: Hlc) {
        self.durable = self.durable.max(horizon);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_counter_runs_while_the_calendar_stands() {
        let first = later_than(Hlc(0), 1_000, []);
        assert_eq!(first, Hlc(1_000 << 16));
        assert_eq!(later_than(first, 1_000, []), Hlc((1_000 << 16) + 1));
        assert_eq!(later_than(first, 999, []), Hlc((1_000 << 16) + 1), "the calendar went back");
        assert_eq!(later_than(first, 1_001, []), Hlc(1_001 << 16));
        assert_eq!(later_than(first, 1_000, [Hlc(5), Hlc(2_000 << 16)]), Hlc((2_000 << 16) + 1));
        assert_eq!(later_than(Hlc((7 << 16) + 0xFFFF), 7, []), Hlc(8 << 16), "the counter runs over");
    }

    #[test]
    fn the_end_of_time_is_no_panic() {
        assert_eq!(later_than(Hlc(u64::MAX), u64::MAX, [Hlc(u64::MAX)]), Hlc(u64::MAX));
        assert_eq!(Horizon::resume(Hlc(u64::MAX)).due(Hlc(u64::MAX), u64::MAX), None);
    }

    #[test]
    fn restarts_do_not_add_up() {
        let (mut durable, mut now_ms) = (Hlc(0), 1 << 40);
        for _ in 0..100 {
            let mut horizon = Horizon::resume(durable);
            let mut last = horizon.durable();
            for _ in 0..3 {
                last = later_than(last, now_ms, []);
                horizon.due(last, now_ms).into_iter().for_each(|next| horizon.made_durable(next));
                now_ms += 1;
            }
            durable = horizon.durable();
        }
        let ahead_ms = (durable.0 >> COUNTER_BITS) - now_ms;
        assert!(ahead_ms <= Horizon::LEAD_MS + 100, "{ahead_ms} ms");
    }

    proptest! {
        #[test]
        fn a_time_is_later_than_everything_seen_and_no_earlier_than_the_calendar(
            last in 0..u64::MAX,
            now_ms in 0u64..1 << 48,
            seen in prop::collection::vec(0..u64::MAX, 0..5),
        ) {
            let time = later_than(Hlc(last), now_ms, seen.iter().copied().map(Hlc));
            prop_assert!(time > Hlc(last) && seen.iter().all(|&it| time > Hlc(it)));
            prop_assert!(time.0 >> 16 >= now_ms);
            let causes = seen.iter().copied().chain([last]).max().unwrap();
            prop_assert!(time.0 == causes + 1 || time.0 == now_ms << 16, "not later than it need be");
        }

        #[test]
        fn no_time_is_given_twice_over_crashes(
            steps in prop::collection::vec((0u64..3_000, 0u8..8), 1..60),
        ) {
            let mut horizon = Horizon::resume(Hlc(0));
            let (mut last, mut latest, mut now_ms, mut writing) = (Hlc(0), Hlc(0), 1 << 40, None);
            for (passed, what) in steps {
                now_ms += passed;
                match what {
                    0 => {
                        (horizon, last, writing) = (Horizon::resume(horizon.durable()), horizon.durable(), None);
                        now_ms -= 2_500;
                    }
                    1..3 => writing.take().into_iter().for_each(|next| horizon.made_durable(next)),
                    _ => {
                        let time = later_than(last, now_ms, []);
                        if horizon.allows(time) {
                            prop_assert!(time > latest);
                            (last, latest) = (time, time);
                        }
                        writing = writing.or_else(|| horizon.due(last, now_ms));
                    }
                }
            }
        }
    }
}
