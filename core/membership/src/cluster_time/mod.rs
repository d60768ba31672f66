//! Cluster time: a node stamps by the later of two clocks, and destroys by the earlier (docs/internals/membership.md).
//!
//! *Agreed time* follows the majority of the voters' wall clocks at once. *Steady time* follows it only after a whole
//! confirmation period, so it does not pass the true time unless most clocks are ahead for that long. The later of the
//! two is *cluster time*, and the earlier is *passed time*. With a single clock, a slow one would give a new value an
//! expiry in the past, and a fast one would apply a lifecycle rule to fresh objects.
//!
//! The rules are:
//! * Agreed time needs replies from a majority of all voters. With the median of any replies, an isolated node would
//!   believe its own wrong clock.
//! * A node's own clock wins no dispute. If the replies disagree after a restart, it adopts the earliest plausible one.
//!   A voter that restarts two hours ahead while another is down would otherwise hide live values.
//! * Steady time follows only what has lasted. If a site's time server is a year ahead for a few minutes, the values
//!   that expire within that year survive.
//! * A node catches up with the majority's steady time. A new store copies it, and destroys nothing until then, since
//!   its disk may have been replaced while most clocks were ahead.
//! * Cluster time has a *floor*: the time of the last majority that had not jumped back. Steady time lags after an
//!   outage, so a node that boots with a dead clock battery would otherwise acknowledge sessions that have already
//!   expired. Passed time ignores the floor.
//!
//! Two removals go by cluster time, because clients already see their data as deleted: a write replaces the siblings
//! that read as expired, and S3 collects the chunks of replaced objects.
//!
//! This is a pure state machine. Every time in it is an offset in milliseconds from the node's boot clock, so it changes
//! only with a poll. `node::peers::time_polls` supplies the samples, and publishes the result.

mod record;
#[cfg(test)]
mod tests;

pub use record::TimeRecord;

use crate::env::ClockOffsets;

/// A majority that is further behind steady time has jumped back. Drift and ordinary steps of NTP stay below this.
const BEHIND_STEADY_MAX_MS: i64 = 60_000;

/// A range of offsets, with both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetRange {
    pub low: i64,
    pub high: i64,
}

/// One voter's reply to a poll.
#[derive(Debug, Clone, Copy)]
pub struct ClockSample {
    /// The voter's wall clock. The range is as wide as the round trip was long.
    pub wall: OffsetRange,
    /// A lower bound of the voter's steady time, if it has any.
    pub steady: Option<i64>,
    /// A lower bound of the voter's floor, if it has any.
    pub floor: Option<i64>,
}

/// The part of a node's time that survives a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SteadyTime {
    /// The store is new.
    Unknown,
    /// An earlier release has left an estimate from its own wall clock alone.
    AtMost(i64),
    Known {
        offset: i64,
        period: ConfirmationPeriod,
    },
}

/// The successful polls since steady time last followed the majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfirmationPeriod {
    pub(crate) polled_ms: u64,
    /// Covers the results of all these polls.
    pub(crate) seen: OffsetRange,
}

/// A node's agreed and steady time.
#[derive(Debug)]
pub struct Timekeeper {
    agreed: i64,
    steady: SteadyTime,
    /// The time of the last majority that had not jumped back. It survives a restart.
    floor: Option<i64>,
    confirmed_after_ms: u64,
    /// Whether a majority has reported its steady time since the node started.
    has_caught_up: bool,
    /// Whether a majority has agreed on the time since the node started.
    has_heard_agreement: bool,
}

impl Timekeeper {
    /// Starts with the node's wall clock in place of agreed time.
    pub fn new(wall: i64, steady: SteadyTime, floor: Option<i64>, confirmed_after_ms: u64) -> Self {
        Self {
            agreed: wall,
            steady,
            floor,
            confirmed_after_ms,
            has_caught_up: false,
            has_heard_agreement: false,
        }
    }

    pub fn agreed(&self) -> i64 {
        self.agreed
    }

    pub fn steady(&self) -> SteadyTime {
        self.steady
    }

    pub fn floor(&self) -> Option<i64> {
        self.floor
    }

    pub fn offsets(&self) -> ClockOffsets {
        let steady = self.steady.offset();
        ClockOffsets {
            now_ms: steady.into_iter().chain(self.floor).fold(self.agreed, i64::max),
            passed_ms: steady.map(|steady| steady.min(self.agreed)),
        }
    }

    /// Applies the replies that a poll of `voters` voters has so far. Returns the range that holds the majority's time,
    /// or `None` if too few have replied. Further replies can only narrow it.
    pub fn observe(&mut self, samples: &[ClockSample], voters: usize) -> Option<OffsetRange> {
        let majority = voters / 2 + 1;
        let low = nth_highest(samples.iter().map(|sample| sample.wall.low), majority)?;
        let high = nth_highest(samples.iter().map(|sample| sample.wall.high), samples.len() + 1 - majority)?;
        let range = OffsetRange { low, high };

        // Agreed time began at the node's own wall clock, which must not win against another by default.
        self.has_heard_agreement |= range.is_narrow();
        if !self.has_heard_agreement
            && let Some(chosen) = self.earliest_plausible(samples)
        {
            self.agreed = chosen;
            self.floor.get_or_insert(chosen);
        }
        self.agreed = range.nearest_to(self.agreed);

        // A floor settles later disputes, so it must not begin with an unsettled one.
        let is_disputed = high.saturating_sub(low) > BEHIND_STEADY_MAX_MS;
        let has_jumped_back = self.steady.offset() > Some(high.saturating_add(BEHIND_STEADY_MAX_MS));
        if !has_jumped_back && (self.floor.is_some() || !is_disputed) {
            self.floor = Some(range.nearest_to(self.floor.unwrap_or(low)));
        }

        // Steady time stands still while the node is down, so the node catches up with its peers.
        let of_majority = nth_highest(samples.iter().filter_map(|sample| sample.steady), majority);
        if let (SteadyTime::Known { offset, .. }, Some(of_majority)) = (&mut self.steady, of_majority) {
            // Without the cap, peers whose period ends later would undo every step back.
            let cap = if self.has_caught_up { self.agreed } else { i64::MAX };
            *offset = of_majority.min(cap).max(*offset);
        }
        Some(range)
    }

    /// Raises steady time to agreed time without the confirmation period. Returns false if the voters have not agreed on a time.
    pub fn confirm(&mut self) -> bool {
        match &mut self.steady {
            SteadyTime::Known { offset, period } if self.has_heard_agreement => {
                *offset = self.agreed.max(*offset);
                period.seen = period.seen.covering(OffsetRange { low: *offset, high: *offset });
                true
            }
            _ => false,
        }
    }

    /// Chooses among wall clocks that disagree: the earliest one that has not fallen behind the highest floor. Its error
    /// is at most the downtime of the nodes, whereas a later clock may be ahead by any amount.
    fn earliest_plausible(&self, samples: &[ClockSample]) -> Option<i64> {
        let floor = samples.iter().filter_map(|sample| sample.floor).chain(self.floor).max()?;
        let walls = samples.iter().map(|sample| sample.wall);
        let plausible = walls.filter(|wall| wall.high.saturating_add(BEHIND_STEADY_MAX_MS) >= floor);

        let earliest = plausible.min_by_key(|wall| wall.high)?;
        Some(earliest.nearest_to(self.agreed).max(floor))
    }

    /// Like [`Self::observe`], with all replies of a poll. If it has succeeded, it counts as `interval_ms` of the
    /// confirmation period.
    pub fn finish_poll(
        &mut self,
        samples: &[ClockSample],
        voters: usize,
        interval_ms: u64,
    ) -> Option<OffsetRange> {
        let range = self.observe(samples, voters)?;
        let of_voters = samples.iter().filter_map(|sample| sample.steady);
        let of_majority = nth_highest(of_voters.clone(), voters / 2 + 1);
        self.has_caught_up |= of_majority.is_some();

        let begin_period =
            |offset| SteadyTime::Known { offset, period: ConfirmationPeriod { polled_ms: 0, seen: range } };
        self.steady = match self.steady {
            // Wall clocks are trusted only if no voter knows better, as in a new cluster.
            SteadyTime::Unknown => begin_period(of_majority.or(of_voters.min()).unwrap_or(range.low)),
            SteadyTime::AtMost(estimate) => begin_period(of_majority.unwrap_or(estimate.min(range.low))),
            SteadyTime::Known { offset, period } => {
                let polled_ms = period.polled_ms.saturating_add(interval_ms);
                let seen = period.seen.covering(range);
                if polled_ms >= self.confirmed_after_ms {
                    begin_period(seen.nearest_to(offset))
                } else {
                    SteadyTime::Known { offset, period: ConfirmationPeriod { polled_ms, seen } }
                }
            }
        };
        Some(range)
    }
}

impl SteadyTime {
    pub fn offset(self) -> Option<i64> {
        match self {
            Self::Known { offset, .. } => Some(offset),
            Self::Unknown | Self::AtMost(_) => None,
        }
    }

    /// Converts the offsets for a base clock that is `behind_ms` behind their current one.
    pub fn rebased(self, behind_ms: i64) -> Self {
        let shift = |offset: i64| offset.saturating_add(behind_ms);
        match self {
            Self::Unknown => Self::Unknown,
            Self::AtMost(estimate) => Self::AtMost(shift(estimate)),
            Self::Known { offset, period } => {
                let seen = OffsetRange { low: shift(period.seen.low), high: shift(period.seen.high) };
                Self::Known { offset: shift(offset), period: ConfirmationPeriod { seen, ..period } }
            }
        }
    }
}

impl OffsetRange {
    /// Whether the range determines the time as well as a node needs it.
    pub fn is_narrow(self) -> bool {
        self.high.abs_diff(self.low) <= ClockOffsets::TOLERANCE_MS
    }

    fn nearest_to(self, offset: i64) -> i64 {
        offset.max(self.low).min(self.high)
    }

    fn covering(self, other: Self) -> Self {
        Self { low: self.low.min(other.low), high: self.high.max(other.high) }
    }
}

/// Returns the highest offset that `count` of `offsets` reach.
fn nth_highest(offsets: impl Iterator<Item = i64>, count: usize) -> Option<i64> {
    let mut offsets: Vec<i64> = offsets.collect();
    offsets.sort_unstable();
    offsets.get(offsets.len().checked_sub(count)?).copied()
}
