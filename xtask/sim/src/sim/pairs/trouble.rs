//! The kinds of fault in a pair run, and how a seed schedules two of them.

use crate::sim::{
    operator::{Change, Kind},
    plan::small,
};
use rondel_core::{
    env::Rng,
    testing::{
        CrashMode, Spoil,
        nemesis::{Fault, FaultKind, Schedule},
    },
};
use std::{fmt, time::Duration};

/// What can befall a node, or be done with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trouble {
    /// It is killed, and away for minutes.
    Kill,
    /// Its power goes, for minutes.
    PowerCut,
    /// It stands still for some seconds, again and again.
    ShortPause,
    /// It stands still for minutes.
    LongPause,
    /// It is cut off from all others.
    Partition,
    /// One other node does not hear it, or it does not hear that one.
    OneWay,
    /// Its disk is slow.
    Slow,
    /// Its calendar clock is wrong.
    Clock,
    /// Its disk has no room.
    Full,
    /// It loses a file of its rows.
    LostFile,
    /// It loses its disk, and takes its place again.
    Wiped,
    /// It comes back with an old copy of its data directory.
    OldCopy,
    /// A further node joins.
    Join,
    /// It leaves.
    Leave,
    /// Another node takes its place while it is away.
    Replace,
    /// It is removed by force while it hangs, is cut off or is dead.
    Remove,
}

impl Trouble {
    pub(crate) const ALL: [Self; 16] = [
        Self::Kill,
        Self::PowerCut,
        Self::ShortPause,
        Self::LongPause,
        Self::Partition,
        Self::OneWay,
        Self::Slow,
        Self::Clock,
        Self::Full,
        Self::LostFile,
        Self::Wiped,
        Self::OldCopy,
        Self::Join,
        Self::Leave,
        Self::Replace,
        Self::Remove,
    ];

    /// How many pairs there are, those of a kind with itself included.
    pub(crate) const PAIRS: usize = Self::ALL.len() * (Self::ALL.len() + 1) / 2;

    /// One of the pairs; neighbours have little in common.
    pub(crate) fn pair(number: u64) -> [Self; 2] {
        let pairs = Self::ALL.iter().enumerate();
        let pairs = pairs.flat_map(|(at, one)| Self::ALL[at..].iter().map(|other| [*one, *other]));
        // A step that has no divisor in common with the number of pairs passes through all of them.
        let place = number % Self::PAIRS as u64 * 29 % Self::PAIRS as u64;
        let (_, pair) =
            (0..).zip(pairs).find(|(at, _)| *at == place).expect("a place is below the number of pairs");
        pair
    }

    fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::PowerCut => "power cut",
            Self::ShortPause => "short pause",
            Self::LongPause => "long pause",
            Self::Partition => "partition",
            Self::OneWay => "one-way cut",
            Self::Slow => "slow node",
            Self::Clock => "wrong clock",
            Self::Full => "full disk",
            Self::LostFile => "lost file",
            Self::Wiped => "wiped disk",
            Self::OldCopy => "old copy",
            Self::Join => "join",
            Self::Leave => "leave",
            Self::Replace => "replace",
            Self::Remove => "forced removal",
        }
    }

    /// Whether the members change.
    fn is_of_members(self) -> bool {
        matches!(self, Self::Join | Self::Leave | Self::Replace | Self::Remove | Self::Wiped)
    }

    /// Whether a store may lose what it has acknowledged.
    pub(super) fn destroys(self) -> bool {
        matches!(self, Self::LostFile | Self::Wiped | Self::OldCopy | Self::Remove | Self::Replace)
    }

    /// Whether a write that its client has given up may be done later, or once more: a node stood still with
    /// it, or could not be heard.
    fn delays_writes(self) -> bool {
        !matches!(
            self,
            Self::Kill
                | Self::PowerCut
                | Self::Full
                | Self::LostFile
                | Self::Wiped
                | Self::OldCopy
                | Self::Join
                | Self::Leave
        )
    }

    /// Whether the node misses what is written meanwhile.
    fn is_absence(self) -> bool {
        matches!(self, Self::Kill | Self::PowerCut | Self::ShortPause | Self::LongPause | Self::Partition)
    }

    /// Whether it lasts, so that another can come in the middle of it.
    pub(super) fn lasts(self) -> bool {
        matches!(
            self,
            Self::Kill
                | Self::PowerCut
                | Self::LongPause
                | Self::Partition
                | Self::OneWay
                | Self::Slow
                | Self::Clock
                | Self::Full
        )
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.name())
    }
}

/// One trouble of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Spell {
    pub(crate) trouble: Trouble,
    pub(crate) node: u32,
    /// When it begins, from the beginning of the faults.
    pub(crate) at: Duration,
    pub(crate) lasts: Duration,
}

impl fmt::Display for Spell {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { trouble, node, at, lasts } = self;
        write!(out, "{trouble} of node {node} at {} s for {} s", at.as_secs(), lasts.as_secs())
    }
}

/// The nodes that a pair needs: a majority is to be left that can decide, and as many members as there are
/// copies. And how many copies there are: more than disks that are lost.
pub(super) fn nodes_and_copies(pair: [Trouble; 2]) -> (u32, u8) {
    let copies = if pair.iter().all(|trouble| trouble.destroys()) { 5 } else { 3 };
    let fewer = pair.iter().filter(|trouble| matches!(trouble, Trouble::Leave | Trouble::Remove)).count();
    let deciders = if pair.iter().any(|trouble| trouble.is_of_members()) { 5 } else { 3 };
    let fewer = u32::try_from(fewer).unwrap_or_default();
    (deciders.max(u32::from(copies) + fewer), copies)
}

/// Lets both troubles of a pair happen so that one comes while the other is there.
pub(super) fn draw(pair: [Trouble; 2], nodes: u32, rng: &mut Rng) -> [Spell; 2] {
    let first = small(rng, nodes);
    let second = (first + 1 + small(rng, nodes - 1)) % nodes;
    // What lasts comes first, and of two alike either.
    let [one, other] = pair;
    let [one, other] =
        if other.lasts() && (!one.lasts() || rng.chance(0.5)) { [other, one] } else { [one, other] };
    let at = Duration::from_millis(6_000 + rng.below(2_000));
    let lasts = |trouble: Trouble, rng: &mut Rng| match trouble.lasts() {
        true => Duration::from_secs(70 + rng.below(110)),
        false => Duration::from_secs(25 + rng.below(20)),
    };
    let one = Spell { trouble: one, node: first, at, lasts: lasts(one, rng) };
    let later = if one.trouble.lasts() { 1_000 + rng.below(24_000) } else { rng.below(1_500) };
    let at = at + Duration::from_millis(later);
    let mut other = Spell { trouble: other, node: second, at, lasts: lasts(other, rng) };
    if one.trouble.lasts() && other.trouble.lasts() && rng.chance(0.5) {
        // Both are back at the same time.
        other.lasts = one.at + one.lasts - other.at;
    }
    let mut spells = [one, other];
    for (next, spell) in (nodes..).zip(&mut spells).filter(|(_, spell)| spell.trouble == Trouble::Join) {
        spell.node = next;
    }
    spells
}

/// Whether of two writes that do not know of each other the later one wins for certain: clocks are right, and
/// no write comes late.
pub(super) fn keeps_order(pair: [Trouble; 2]) -> bool {
    !pair.iter().any(|trouble| trouble.delays_writes())
}

/// Whether all copies that an update may have are there in the end: no disk is lost, and nobody is removed who
/// is dead.
pub(super) fn keeps_all(pair: [Trouble; 2]) -> bool {
    !pair.iter().any(|trouble| trouble.destroys())
}

/// In a third of all runs what was missed comes slowly: all disks are slow for more than a minute afterwards.
pub(super) fn add_slow_return(spells: &[Spell; 2], nodes: u32, schedule: &mut Schedule, rng: &mut Rng) {
    let over = spells.iter().map(|spell| spell.at + spell.lasts).max().unwrap_or_default();
    let are_away = spells.iter().all(|spell| spell.trouble.is_absence());
    if are_away && rng.chance(0.33) {
        let (lasts, factor) = (Duration::from_secs(75 + rng.below(30)), 300 + small(rng, 1_000));
        let slow = |node| Fault { at: over, lasts, kind: FaultKind::Slow { node, factor } };
        schedule.0.extend((0..nodes).map(slow));
    }
}

impl Spell {
    /// What it is made of; further nodes have numbers from `next` on.
    pub(super) fn add_to(
        &self,
        schedule: &mut Schedule,
        changes: &mut Vec<Change>,
        next: u32,
        rng: &mut Rng,
    ) {
        let Self { trouble, node, at, lasts } = *self;
        let mut fault = |at: Duration, lasts: Duration, kind| schedule.0.push(Fault { at, lasts, kind });
        let mut change = |at: Duration, kind| changes.push(Change { at, kind });
        let soon = Duration::from_millis(300);
        match trouble {
            Trouble::Kill => fault(at, lasts, FaultKind::Kill { node }),
            Trouble::PowerCut => {
                let mode = CrashMode::ALL[rng.index(CrashMode::ALL.len())];
                fault(at, lasts, FaultKind::Crash { node, mode });
            }
            Trouble::ShortPause => {
                // Of two nodes with this trouble both stand still and go on at the same time: neither has seen
                // the other down.
                let mut now = Duration::from_secs(at.as_secs().next_multiple_of(9));
                while now + Duration::from_secs(7) < at + lasts {
                    let still = Duration::from_millis(3_500 + now.as_secs() * 977 % 2_500);
                    fault(now, still, FaultKind::Pause { node });
                    now += Duration::from_secs(9);
                }
            }
            Trouble::LongPause => fault(at, lasts, FaultKind::Pause { node }),
            Trouble::Partition => fault(at, lasts, FaultKind::Isolate { node }),
            Trouble::OneWay => {
                let other = if node == 0 { 1 } else { node - 1 };
                let (from, to) = if rng.chance(0.5) { (node, other) } else { (other, node) };
                fault(at, lasts, FaultKind::OneWay { from, to });
            }
            Trouble::Slow => fault(at, lasts, FaultKind::Slow { node, factor: 30 + small(rng, 600) }),
            Trouble::Clock => {
                let ahead = 3_000 + i64::from(small(rng, 600_000));
                let skew_ms = if rng.chance(0.5) { ahead } else { -ahead };
                fault(at, lasts, FaultKind::Clock { node, skew_ms });
            }
            Trouble::Full => fault(at, lasts, FaultKind::Full { node }),
            Trouble::LostFile => {
                // Once more before: what the log has of a file is there at once.
                fault(at.saturating_sub(Duration::from_secs(4)), soon, FaultKind::Kill { node });
                let how = Spoil::ALL[rng.index(Spoil::ALL.len())];
                let lost = match small(rng, 3) {
                    2 => FaultKind::LoseLog { node },
                    file => FaultKind::LoseFile { node, file, how },
                };
                fault(at, soon, lost);
            }
            Trouble::OldCopy => {
                let before = Duration::from_millis(500);
                fault(before, at - before, FaultKind::RollBack { node });
            }
            Trouble::Wiped => change(at, Kind::Rejoin { node }),
            Trouble::Join => change(at, Kind::Join { node }),
            Trouble::Leave => change(at, Kind::Leave { node }),
            Trouble::Replace | Trouble::Remove => {
                fault(
                    at,
                    lasts,
                    match small(rng, 3) {
                        0 => FaultKind::Kill { node },
                        1 => FaultKind::Isolate { node },
                        _ => FaultKind::Pause { node },
                    },
                );
                let kind = match trouble {
                    Trouble::Remove => Kind::Remove { node },
                    _ => Kind::Replace { old: node, new: next },
                };
                change(at + Duration::from_millis(200 + rng.below(8_000)), kind);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_pair_has_its_turn_and_both_of_it_overlap() {
        let mut seen = BTreeSet::new();
        for number in 0..Trouble::PAIRS as u64 {
            let pair = Trouble::pair(number);
            assert!(seen.insert(pair), "{pair:?} comes twice");
            let (nodes, copies) = nodes_and_copies(pair);
            assert!(nodes >= u32::from(copies));
            let [one, other] = draw(pair, nodes, &mut Rng::from_seed(number));
            assert!(one.node != other.node && one.at <= other.at && other.at < one.at + one.lasts);
        }
        assert_eq!(seen.len(), 136);
    }
}
