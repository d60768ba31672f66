//! What the time oracle has judged, so that a sweep shows when it judges too little.

use std::{collections::BTreeMap, fmt};

/// A property that the oracle has confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TimeCheck {
    Timestamp,
    StillLive,
    Expired,
    LastWriteWins,
    Lifecycle,
}

/// The judgements of a run or a sweep.
#[derive(Debug, Clone, Default)]
pub(crate) struct TimeCounts(BTreeMap<TimeCheck, CheckCounts>);

#[derive(Debug, Clone, Copy, Default)]
struct CheckCounts {
    all: usize,
    during_cuts: usize,
}

impl TimeCounts {
    pub(super) fn count(&mut self, check: TimeCheck, has_cut: bool) {
        let counts = self.0.entry(check).or_default();
        counts.all += 1;
        counts.during_cuts += usize::from(has_cut);
    }

    /// Describes a property that was never judged, or never during a cut although that is possible.
    pub(crate) fn unjudged(&self) -> Option<String> {
        use TimeCheck::*;
        [Timestamp, StillLive, Expired, LastWriteWins, Lifecycle].into_iter().find_map(|check| {
            let counts = self.0.get(&check).copied().unwrap_or_default();
            let count = if check == Lifecycle { counts.all } else { counts.during_cuts };
            (count == 0).then(|| format!("{check:?}"))
        })
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (check, more) in &other.0 {
            let counts = self.0.entry(*check).or_default();
            counts.all += more.all;
            counts.during_cuts += more.during_cuts;
        }
    }
}

impl fmt::Display for TimeCounts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:<16}{:>12}{:>14}", "wrong clocks", "judged", "during cuts")?;
        for (check, CheckCounts { all, during_cuts }) in &self.0 {
            let check = format!("{check:?}");
            write!(out, "\n{check:<16}{all:>12}{during_cuts:>14}")?;
        }
        Ok(())
    }
}
