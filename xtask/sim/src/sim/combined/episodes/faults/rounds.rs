//! Draws faults and membership changes that stay inside the fault model of registers.
//!
//! * A round loses at most a minority of `n` stores, including that of a node that dies and is removed by force. A
//!   read error counts as a loss, because a node distrusts a disk that has failed. A cluster with fewer than `n` nodes loses none,
//!   since one of its nodes may own a majority of the slots.
//! * No clone of a node runs, since two processes with one identity could make conflicting promises.
//! * A disk is rolled back only to a state of which the other members know that it is old.

use crate::sim::{
    operator::{Change, Kind},
    plan::small,
};
use rondel_core::{
    env::Rng,
    testing::nemesis::{Draw, Fault, FaultKind, Schedule},
};
use std::{collections::BTreeSet, time::Duration};

const ROUNDS: u32 = 2;
/// How long the faults of a round last.
const WINDOW: Duration = Duration::from_secs(35);
/// The distance between two rounds in a plan's schedule. It exceeds the longest round.
const ROUND_SPACING: Duration = Duration::from_secs(1_000);
/// The time in which gossip tells all members of a store's new batches, with a margin for writing them.
const GOSSIPED_AFTER: Duration = Duration::from_secs(15);
/// The time in which members have also persisted that knowledge, so that it survives their restart.
const PERSISTED_AFTER: Duration = Duration::from_secs(80);

/// A period of faults, which begins and ends with a settled cluster.
#[derive(Debug, Clone)]
pub(crate) struct Round {
    /// The round's start in the plan's schedule. The other times are relative to it.
    offset: Duration,
    /// The calm period between the disk snapshot of a rollback and the other faults.
    pub(crate) lead_in: Duration,
    pub(crate) changes: Vec<Change>,
}

impl Round {
    /// Returns the round's part of a plan's schedule.
    pub(crate) fn faults(&self, schedule: &Schedule) -> Schedule {
        let span = self.offset..self.offset + ROUND_SPACING;
        let faults = schedule.0.iter().filter(|fault| span.contains(&fault.at));
        Schedule(faults.map(|fault| Fault { at: fault.at - self.offset, ..fault.clone() }).collect())
    }

    pub(crate) fn duration(&self) -> Duration {
        self.lead_in + WINDOW
    }

    /// Returns a change with its time in the plan's schedule.
    pub(crate) fn in_schedule(&self, change: Change) -> Change {
        Change { at: self.offset + change.at, ..change }
    }
}

/// Returns the node that dies at the time of a change, and that the change then removes by force.
pub(super) fn victim(kind: Kind) -> Option<u32> {
    match kind {
        Kind::Remove { node } | Kind::Replace { old: node, .. } => Some(node),
        _ => None,
    }
}

pub(crate) fn is_rollback(fault: &Fault) -> bool {
    matches!(fault.kind, FaultKind::RollBack { .. })
}

/// Draws the rounds of a cluster, and one schedule with the faults of all of them.
pub(crate) fn draw(nodes: u32, n: u8, rng: &mut Rng) -> (Schedule, Vec<Round>) {
    let mut members = Members { current: (0..nodes).collect(), next: nodes, n: usize::from(n) };
    let (mut schedule, mut rounds) = (Schedule::default(), Vec::new());
    for index in 0..ROUNDS {
        let offset = ROUND_SPACING * index;
        let (faults, round) = members.draw_round(offset, rng);
        schedule.0.extend(faults.0.into_iter().map(|fault| Fault { at: offset + fault.at, ..fault }));
        rounds.push(round);
    }
    schedule.0.sort_by_key(|fault| fault.at);
    (schedule, rounds)
}

/// The members at the start of a round.
struct Members {
    current: Vec<u32>,
    /// The number of the next node that joins.
    next: u32,
    /// The replication factor.
    n: usize,
}

impl Members {
    /// Draws a round and its faults, whose times are relative to the round's start, and applies its membership changes.
    fn draw_round(&mut self, offset: Duration, rng: &mut Rng) -> (Schedule, Round) {
        let mut changes = self.draw_changes(rng);
        let mut faults = self.draw_faults(&changes, rng);
        let lead_in = make_rollbacks_detectable(&mut faults, &changes);
        changes.iter_mut().for_each(|change| change.at += lead_in);
        self.apply(&changes);
        (Schedule(faults), Round { offset, lead_in, changes })
    }

    fn draw_changes(&self, rng: &mut Rng) -> Vec<Change> {
        let (old, new) = (self.current[rng.index(self.current.len())], self.next);
        let (has_enough, has_spare) = (self.current.len() >= self.n, self.current.len() > self.n);
        let kinds = match rng.below(10) {
            0 => vec![Kind::Join { node: new }],
            1 if has_spare => vec![Kind::Leave { node: old }],
            1 | 2 if has_enough => vec![Kind::Join { node: new }, Kind::Leave { node: old }],
            1 | 2 => vec![Kind::Join { node: new }],
            3 if has_spare => vec![Kind::Remove { node: old }],
            3 | 4 if has_enough => vec![Kind::Replace { old, new }],
            _ => Vec::new(),
        };
        let mut at = Duration::ZERO;
        let timed = kinds.into_iter().map(|kind| {
            at += rng.between(Duration::ZERO, WINDOW * 2 / 5);
            Change { at, kind }
        });
        timed.collect()
    }

    fn draw_faults(&self, changes: &[Change], rng: &mut Rng) -> Vec<Fault> {
        let death = changes.iter().find_map(|change| Some((victim(change.kind)?, change.at)));
        let minority = if self.current.len() >= self.n { (self.n - 1) / 2 } else { 0 };
        let losses = u32::try_from(minority - usize::from(death.is_some())).unwrap_or_default();
        let destroyed_max = if rng.chance(0.6) { losses } else { 0 };
        let mut faults = Draw { nodes: self.next, window: WINDOW, destroyed_max }.schedule(rng).0;
        faults.retain(|fault| {
            let Some(node) = fault.kind.node() else { return true };
            // The end of a fault would restart a dead node, and a wiped leaver would return as a new member.
            let revives = death.is_some_and(|(dead, at)| dead == node && fault.at + fault.lasts >= at);
            let leaves = changes.iter().any(|change| change.kind == Kind::Leave { node });
            let wipes_leaver = leaves && matches!(fault.kind, FaultKind::Wipe { .. });
            self.current.contains(&node) && !revives && !wipes_leaver
        });

        let mut lost: BTreeSet<u32> = faults.iter().filter_map(|fault| fault.kind.destroys()).collect();
        lost.extend(death.map(|(dead, _)| dead));
        faults.retain(|fault| {
            let FaultKind::ReadErrors { node, .. } = fault.kind else { return true };
            if lost.len() < minority {
                lost.insert(node);
            }
            lost.contains(&node)
        });

        for fault in &mut faults {
            match fault.kind {
                // Most random bits are unused, so half of these faults aim at items.
                FaultKind::Rot { node, bits } if bits.is_multiple_of(2) => {
                    fault.kind = FaultKind::RotItems { node, items: 1 + small(rng, 6) };
                }
                FaultKind::Copy { node } => fault.kind = FaultKind::LoseLog { node },
                _ => {}
            }
        }
        faults
    }

    fn apply(&mut self, changes: &[Change]) {
        for change in changes {
            self.current.retain(|node| change.kind.leaver() != Some(*node));
            if let Kind::Join { node } | Kind::Replace { new: node, .. } = change.kind {
                self.current.push(node);
                self.next = node + 1;
            }
        }
    }
}

/// Moves the snapshots of rollbacks to the round's start, and delays everything else by the returned lead-in.
///
/// No operator may confirm voters after a rollback, so a ballot may need all voters. A round with a rollback therefore
/// keeps no fault that can cost a voter its identity.
fn make_rollbacks_detectable(faults: &mut Vec<Fault>, changes: &[Change]) -> Duration {
    if changes.iter().any(|change| victim(change.kind).is_some()) {
        faults.retain(|fault| !is_rollback(fault));
    }
    if !faults.iter().any(is_rollback) {
        return Duration::ZERO;
    }
    let has_join = changes.iter().any(|change| matches!(change.kind, Kind::Join { .. }));
    faults.retain(|fault| match fault.kind {
        FaultKind::RollBack { .. } | FaultKind::RotItems { .. } => true,
        // A new member that restarts has forgotten the batches that it had heard of.
        FaultKind::Blackout { .. } => !has_join,
        _ => fault.kind.destroys().is_none(),
    });
    let has_other_restart = faults.iter().filter(|fault| may_restart(&fault.kind)).count() > 1;
    let lead_in = if has_other_restart { PERSISTED_AFTER } else { GOSSIPED_AFTER };
    for fault in faults {
        if is_rollback(fault) {
            (fault.at, fault.lasts) = (Duration::ZERO, lead_in + fault.at + fault.lasts);
        } else {
            fault.at += lead_in;
        }
    }
    lead_in
}

fn may_restart(kind: &FaultKind) -> bool {
    match kind {
        FaultKind::Blackout { .. } => true,
        FaultKind::Isolate { .. }
        | FaultKind::Pause { .. }
        | FaultKind::Clock { .. }
        | FaultKind::Slow { .. } => false,
        _ => kind.node().is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_stay_inside_the_fault_model_and_use_all_of_it() {
        let mut destructive = BTreeSet::new();
        for seed in 0..1_000 {
            let (nodes, n) = [(3, 3), (4, 3), (5, 5)][seed % 3];
            let (schedule, rounds) = draw(nodes, n, &mut Rng::from_seed(seed as u64));
            let faults: Vec<_> = rounds.iter().map(|round| round.faults(&schedule)).collect();
            assert_eq!(faults.iter().map(|faults| faults.0.len()).sum::<usize>(), schedule.0.len());
            for (round, faults) in rounds.iter().zip(faults) {
                let mut lost = faults.destroys();
                lost.extend(round.changes.iter().filter_map(|change| victim(change.kind)));
                lost.extend(faults.0.iter().filter_map(|fault| match fault.kind {
                    FaultKind::ReadErrors { node, .. } => Some(node),
                    _ => None,
                }));
                assert!(lost.len() * 2 < usize::from(n), "seed {seed}");
                for fault in &faults.0 {
                    assert!(fault.at + fault.lasts <= round.duration(), "seed {seed}");
                    assert!(!is_rollback(fault) || fault.lasts > GOSSIPED_AFTER, "seed {seed}");
                    assert!(!matches!(fault.kind, FaultKind::Copy { .. }));
                    let name = fault.kind.to_string().split(' ').next().map(str::to_owned);
                    destructive.extend(name.filter(|_| fault.kind.destroys().is_some()));
                }
            }
        }
        assert_eq!(destructive.len(), 7, "{destructive:?}");
    }
}
