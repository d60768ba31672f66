//! When a run had which kind of fault, so that a checker excuses an anomaly only while its cause was present.

use std::{ops::RangeInclusive, time::Duration};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disturbance {
    /// A process is paused.
    Pause,
    /// A member does not serve, or a link is cut.
    Outage,
    WrongClock,
    /// A rewind, an undo or a restore writes to this bucket.
    Rewind(&'static str),
}

/// The periods of all disturbances, in the simulator's elapsed time.
#[derive(Debug, Default)]
pub(super) struct Disturbances(Vec<(Disturbance, RangeInclusive<Duration>)>);

impl Disturbances {
    pub(super) fn note(&mut self, kind: Disturbance, period: RangeInclusive<Duration>) {
        self.0.push((kind, period));
    }

    /// Whether a disturbance of this kind overlaps `period`.
    pub(super) fn occurred(&self, kind: Disturbance, period: RangeInclusive<Duration>) -> bool {
        self.0.iter().any(|(noted, during)| {
            *noted == kind && during.start() <= period.end() && period.start() <= during.end()
        })
    }
}
