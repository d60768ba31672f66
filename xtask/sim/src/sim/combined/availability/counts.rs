//! Counts of the judged requests, which show that the oracle does not pass by judging nothing.

use super::oracle::RequestKind;
use std::{collections::BTreeMap, fmt};

/// What else is going on while a request is judged.
#[derive(Debug, Clone, Copy)]
pub(super) struct Circumstances {
    pub(super) has_cut: bool,
    pub(super) has_moving_slots: bool,
    pub(super) has_graceful_stop: bool,
}

/// The judged requests of a run or a sweep. Has an entry for each kind that its clusters offer.
#[derive(Debug, Clone, Default)]
pub(crate) struct JudgedCounts(BTreeMap<RequestKind, KindCounts>);

#[derive(Debug, Clone, Copy, Default)]
struct KindCounts {
    during_cuts: usize,
    during_moves: usize,
    during_stops: usize,
}

impl JudgedCounts {
    pub(super) fn new(has_registers: bool) -> Self {
        let kinds = RequestKind::ALL.into_iter().filter(|kind| has_registers || !kind.needs_registers());
        Self(kinds.map(|kind| (kind, KindCounts::default())).collect())
    }

    pub(super) fn count(&mut self, kind: RequestKind, circumstances: Circumstances) {
        let counts = self.0.entry(kind).or_default();
        counts.during_cuts += usize::from(circumstances.has_cut);
        counts.during_moves += usize::from(circumstances.has_moving_slots);
        counts.during_stops += usize::from(circumstances.has_graceful_stop);
    }

    /// Returns a kind of which no request was judged during a cut.
    pub(super) fn unjudged(&self) -> Option<RequestKind> {
        self.0.iter().find(|(_, counts)| counts.during_cuts == 0).map(|(kind, _)| *kind)
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (kind, more) in &other.0 {
            let counts = self.0.entry(*kind).or_default();
            counts.during_cuts += more.during_cuts;
            counts.during_moves += more.during_moves;
            counts.during_stops += more.during_stops;
        }
    }
}

impl fmt::Display for JudgedCounts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:<16}{:>12}{:>14}{:>16}", "judged during", "cuts", "moving slots", "graceful stops")?;
        for (kind, KindCounts { during_cuts, during_moves, during_stops }) in &self.0 {
            let kind = format!("{kind:?}");
            write!(out, "\n{kind:<16}{during_cuts:>12}{during_moves:>14}{during_stops:>16}")?;
        }
        Ok(())
    }
}
