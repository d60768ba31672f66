//! Pending comparisons: the ranges that anti-entropy must compare, because this node may lack writes that have no hint.
//!
//! Hints can be lost with their holder, and then no member reports them. A node that was marked down, or hears of a possible
//! loss of hints, is therefore *uncompared* until anti-entropy has compared its partitions with all other owners that are up.
//!
//! Writes that a member had in flight when it stopped exist only on the replicas that acknowledged them. Reads find them, since
//! they ask several owners. Coverage queries treat this node as incomplete until the same comparison has run.
//!
//! In a one-way network partition, only one side may notice the failure at first. For a second or two, the other side can
//! deny keys that were written meanwhile.

use crate::ring::Arcs;

#[derive(Debug, Default)]
pub struct PendingComparisons {
    /// The ranges that await a comparison after this node's own absence, or after a loss of hints.
    pub after_absence: PendingRanges,
    /// The ranges that await a comparison after the restart of another owner.
    pub after_peer_restart: PendingRanges,
}

/// The numbers of events before a comparison began. The comparison says nothing about later ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ComparisonStart {
    absences: u64,
    peer_restarts: u64,
}

impl PendingComparisons {
    /// Begins a comparison, if one is due.
    pub fn begin(&self) -> Option<ComparisonStart> {
        let is_due = !self.after_absence.ranges.is_empty() || !self.after_peer_restart.ranges.is_empty();
        is_due.then_some(ComparisonStart {
            absences: self.after_absence.events,
            peer_restarts: self.after_peer_restart.events,
        })
    }

    /// Records a comparison with all other owners, in all ranges but `except`.
    pub fn finish(&mut self, start: ComparisonStart, except: Arcs) {
        self.after_absence.finish(start.absences, except);
        self.after_peer_restart.finish(start.peer_restarts, except);
    }
}

/// The ranges that one kind of event has left uncompared, and the number of such events.
#[derive(Debug, Default)]
pub struct PendingRanges {
    pub ranges: Arcs,
    pub events: u64,
}

impl PendingRanges {
    pub fn add(&mut self, ranges: Arcs) {
        self.events += 1;
        self.ranges.add(ranges);
    }

    fn finish(&mut self, events_at_start: u64, except: Arcs) {
        if self.events == events_at_start {
            self.ranges = self.ranges.and(except);
        }
    }
}
