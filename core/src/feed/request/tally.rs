//! What the reports of a key's replicas prove. Pure.
//!
//! Two quorums must intersect, or a consumer could see a key go back. So reports count only at one partition version, a
//! moving slot needs both of its sides, and lost ranges and corrupt rows don't count.

use crate::{
    caspaxos::Quorums,
    ring::PartitionSlots,
    vnode::{ReplicaReport, marks::MarkDeferral},
};
use rondel_proto::id::NodeId;
use std::ops::RangeInclusive;

/// The states that a read returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// Unacknowledged states that are due.
    Due,
    /// Unacknowledged states, also if they are deferred after a failure.
    Pending,
    /// Every state, also if it is acknowledged.
    Current,
}

/// The reports of a key's owners, all from one partition version.
pub(super) struct Tally<'a> {
    slots: &'a PartitionSlots,
    pub(super) reports: Vec<(NodeId, ReplicaReport)>,
    /// The highest replication factor of any reported row.
    pub(super) n: u8,
    /// While the replication factor changes, majorities need not intersect. All owners of this many slots must then
    /// report, and all owners of the first `n` must agree.
    unanimous_n: Option<u8>,
    wanted: Wanted,
    /// The coordinator's time, in Unix milliseconds.
    now_ms: u64,
}

impl<'a> Tally<'a> {
    pub(super) fn new(
        slots: &'a PartitionSlots,
        reports: Vec<(NodeId, ReplicaReport)>,
        n_vals: Option<&RangeInclusive<u8>>,
    ) -> Self {
        let stored =
            || reports.iter().filter(|(_, report)| report.version.is_some()).map(|(_, report)| report.n);
        let replicas = u8::try_from(slots.slots.len()).unwrap_or(u8::MAX);
        let n = stored().max().unwrap_or(replicas).min(replicas);

        let declared =
            n_vals.filter(|n_vals| n_vals.start() < n_vals.end()).map(|n_vals| n.max(*n_vals.end()));
        let observed = stored().any(|other| other < n).then_some(n);
        let unanimous_n = declared.or(observed);
        Self { slots, reports, n, unanimous_n, wanted: Wanted::Due, now_ms: 0 }
    }

    pub(super) fn wanting(self, wanted: Wanted, now_ms: u64) -> Self {
        Self { wanted, now_ms, ..self }
    }

    /// Whether the read must not return this version.
    pub(super) fn is_withheld(&self, version: u64) -> bool {
        let waiting = self.deferral_of(version).filter(|deferral| deferral.due_ms > self.now_ms);
        match self.wanted {
            Wanted::Due => self.is_acknowledged(version) || waiting.is_some(),
            Wanted::Pending => {
                self.is_acknowledged(version) || waiting.is_some_and(|deferral| deferral.awaits_expiry)
            }
            Wanted::Current => false,
        }
    }

    /// Whether the read must return the key as deleted, because no owner has a row.
    pub(super) fn reports_absence(&self) -> bool {
        self.wanted == Wanted::Current && self.reports.iter().all(|(_, report)| report.version.is_none())
    }

    /// Returns the latest deferral of this version.
    pub(super) fn deferral_of(&self, version: u64) -> Option<MarkDeferral> {
        self.marks_of(version).flatten().max_by_key(|deferral| (deferral.round, deferral.is_requeued))
    }

    /// Returns the latest deferral of this version if a marked replica lacks it, and so lists the key too early.
    pub(super) fn missed_deferral(&self, version: u64) -> Option<MarkDeferral> {
        let latest = self.deferral_of(version)?;
        self.marks_of(version).any(|held| held.is_none_or(|held| held.round < latest.round)).then_some(latest)
    }

    fn marks_of(&self, version: u64) -> impl Iterator<Item = Option<MarkDeferral>> {
        let reports = self.reports.iter().map(|(_, report)| report);
        reports
            .filter(move |report| report.is_marked && report.version == Some(version))
            .map(|it| it.deferral)
    }

    /// Whether a replica proves that the consumer has acknowledged this version.
    pub(super) fn is_acknowledged(&self, version: u64) -> bool {
        // The witness must have exactly this version. A stale replica would otherwise hide a later write.
        let is_witness = |report: &ReplicaReport| report.is_witness && report.version == Some(version);
        !self.deferral_of(version).is_some_and(|deferral| deferral.is_requeued)
            && self.reports.iter().any(|(_, report)| is_witness(report))
    }

    /// Returns the distinct versions of the marked rows.
    pub(super) fn marked_versions(&self) -> Vec<u64> {
        let marked = self.reports.iter().filter(|(_, report)| report.is_marked);
        let mut versions: Vec<u64> = marked.filter_map(|(_, report)| report.version).collect();
        versions.sort_unstable();
        versions.dedup();
        versions
    }

    /// Whether enough owners have reported to include every version that was ever delivered.
    pub(super) fn has_quorum(&self) -> bool {
        self.is_quorum(&|node| self.report_of(node).is_some())
    }

    /// Returns the version that a quorum holds.
    pub(super) fn agreed_version(&self) -> Option<u64> {
        let mut versions = self.reports.iter().filter_map(|(_, report)| report.version);
        versions.find(|version| self.is_quorum(&|node| self.holds(node, *version)))
    }

    pub(super) fn holds(&self, node: NodeId, version: u64) -> bool {
        self.report_of(node).is_some_and(|report| report.version == Some(version))
    }

    /// Returns the owners that have reported another version, with their slots.
    pub(super) fn lacking(&self, version: u64) -> Vec<(NodeId, u16)> {
        let mut owners = Quorums::new(self.slots, self.n).acceptors();
        owners.retain(|(node, _)| self.report_of(*node).is_some() && !self.holds(*node, version));
        owners
    }

    /// Whether the nodes that `counts` selects intersect every other quorum of the key.
    pub(super) fn is_quorum(&self, counts: &dyn Fn(NodeId) -> bool) -> bool {
        let quorums = Quorums::new(self.slots, self.n);

        // A moving slot counts only with both of its sides, since the next read may ask either.
        quorums.can_accept(counts)
            && self.unanimous_n.is_none_or(|most| {
                let all = Quorums::new(self.slots, most).acceptors();
                all.iter().all(|(node, _)| self.report_of(*node).is_some())
                    && quorums.acceptors().iter().all(|(node, _)| counts(*node))
            })
    }

    fn report_of(&self, node: NodeId) -> Option<&ReplicaReport> {
        self.reports.iter().find(|(other, _)| *other == node).map(|(_, report)| report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::{Occupant, Phase, SlotEntry};
    use rondel_proto::id::{StoreId, Ver};

    /// Returns the version that these reports agree on, given as node, version and replication factor. Nodes 0 to 2 own
    /// the slots, and the first slot is in `phase` on its way to node 3.
    fn agreed(phase: Phase, rows: &[(u128, u64, u8)], n_vals: RangeInclusive<u8>) -> Option<u64> {
        let owner = |number| Occupant { node: NodeId(number), store: StoreId(number) };
        let mut slots: Vec<_> = (0..3).map(|number| SlotEntry::stable(owner(number))).collect();
        slots[0] = SlotEntry { phase, next: (phase != Phase::Stable).then(|| owner(3)), ..slots[0] };

        let report = |&(node, version, n)| {
            (NodeId(node), ReplicaReport { version: Some(version), n, ..ReplicaReport::default() })
        };
        let reports = rows.iter().map(report).collect();
        Tally::new(&PartitionSlots { ver: Ver(0), slots }, reports, Some(&n_vals)).agreed_version()
    }

    #[test]
    fn a_moving_slot_counts_only_if_both_sides_hold_the_version() {
        let one_side = [(0, 7, 3), (1, 7, 3), (3, 6, 3)];
        assert_eq!(agreed(Phase::Dual, &one_side, 3..=3), None);

        let both_sides = [(0, 7, 3), (1, 7, 3), (3, 7, 3)];
        assert_eq!(agreed(Phase::Dual, &both_sides, 3..=3), Some(7));
        assert_eq!(agreed(Phase::Fill, &both_sides, 3..=3), None);
    }

    #[test]
    fn surplus_replicas_do_not_outvote_the_only_owner_after_n_was_lowered() {
        let rows = [(0, 8, 1), (1, 7, 3), (2, 7, 3)];
        for (rows, n_vals) in [(&rows[..], 1..=1), (&rows[1..], 1..=3)] {
            assert_eq!(agreed(Phase::Stable, rows, n_vals), None);
        }
    }
}
