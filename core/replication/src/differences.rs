//! Difference tracking for cross-cluster replication: remembers between rounds which hash tree leaves (cells) differ,
//! to decide which to compare row by row and which to skip.

use super::{message::CellRange, sink::Brought};
use rustc_hash::{FxHashMap, FxHashSet};
use std::{
    mem,
    time::{Duration, Instant},
};

/// How long a differing leaf that yielded no rows is skipped, unless its hashes change.
const LEFT_ALONE: Duration = Duration::from_secs(600);
/// A permanent difference, where one cluster has data that the other must not get, changes with every write. Fruitless
/// scans of such leaves are limited to about one part in this many of a node's time.
const RESTS: u32 = 20;

/// A service and one of its leaves.
type Cell = (usize, u16);
/// The local and the remote hash of a leaf.
pub(super) type Sums = (u64, u64);

/// Differing leaves, with their local and remote hashes.
pub(super) type Differing = Vec<(CellRange, Sums)>;

/// A leaf that still differs after a scan.
#[derive(Debug, Clone, Copy)]
struct Looked {
    sums: Sums,
    /// This cluster has every row that the remote leaf had at this time; `None` if rows were skipped.
    whole_at: Option<Instant>,
    /// The scan yielded no rows.
    is_vain: bool,
}

/// A leaf with a large row, from its first transfer until a round has compared it again.
#[derive(Debug, Clone, Copy)]
struct LargeLeaf {
    /// This cluster has every row that the remote leaf had at this time.
    whole_at: Option<Instant>,
    stage: TransferStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransferStage {
    Running,
    /// The transfer has ended in this round, whose hashes may be older.
    Ended,
    /// The transfer has ended before this round.
    Comparable,
}

/// The differing leaves of one link.
pub(super) struct Differences {
    /// Scanned leaves, as of the last round. While their hashes are unchanged, another scan is useless: it is the
    /// remote cluster that lacks rows.
    looked: FxHashMap<Cell, Looked>,
    /// Scanned leaves, as of this round. Leaves that have converged drop out.
    looked_now: FxHashMap<Cell, Looked>,
    looked_since: Instant,
    /// Leaves that differed in the last round; `differing` has this round's. Writes in flight arrive between the two.
    suspects: FxHashSet<Cell>,
    differing: FxHashSet<Cell>,
    began: Instant,
    /// Time that this round has spent on fruitless scans. Later rounds skip those leaves until `rests_until`, even if
    /// they change.
    spent: Duration,
    rests_until: Instant,
    /// The earliest time since which a changed but skipped leaf may lack rows.
    unsure_since: Option<Instant>,
    large: FxHashMap<Cell, LargeLeaf>,
    /// The hashes of the pieces, by their first leaves, that differ only in leaves whose transfer is running.
    waiting_pieces: FxHashMap<Cell, Sums>,
    /// The time up to which this cluster has all remote writes, apart from those in `large`.
    compared_at: Option<Instant>,
}

impl Differences {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            looked: FxHashMap::default(),
            looked_now: FxHashMap::default(),
            looked_since: now,
            suspects: FxHashSet::default(),
            differing: FxHashSet::default(),
            began: now,
            spent: Duration::ZERO,
            rests_until: now,
            unsure_since: None,
            large: FxHashMap::default(),
            waiting_pieces: FxHashMap::default(),
            compared_at: None,
        }
    }

    pub(super) fn begin_round(&mut self, now: Instant) {
        self.looked = mem::take(&mut self.looked_now);
        if now.saturating_duration_since(self.looked_since) > LEFT_ALONE {
            self.looked.clear();
            self.looked_since = now;
        }
        self.suspects = mem::take(&mut self.differing);
        for (cell, leaf) in self.large.iter_mut().filter(|(_, leaf)| leaf.stage != TransferStage::Running) {
            leaf.stage = TransferStage::Comparable;
            self.suspects.insert(*cell);
        }
        (self.began, self.unsure_since) = (now, None);
        let spent = mem::take(&mut self.spent);
        if !spent.is_zero() {
            self.rests_until = now + (spent * RESTS).min(LEFT_ALONE);
        }
    }

    /// Retains the leaves to scan now: those that also differed in the last round, and are not being skipped. Returns
    /// whether a skipped leaf has rows that its last scan left out.
    pub(super) fn keep_suspects(&mut self, service: usize, cells: &mut Differing) -> bool {
        let mut are_left_out = false;
        cells.retain(|(range, sums)| {
            let cell = (service, range.first);
            if is_in_transfer(&self.large, cell) {
                return false;
            }
            if let Some(looked) = self.looked.get(&cell).copied() {
                let is_same = looked.sums == *sums && looked.whole_at.is_some();
                let whole_at = if is_same { Some(self.began) } else { looked.whole_at };
                self.looked_now.insert(cell, Looked { whole_at, ..looked });
                if is_same {
                    return false;
                }
                if looked.is_vain && self.began < self.rests_until {
                    match whole_at {
                        Some(at) => {
                            self.unsure_since = Some(self.unsure_since.map_or(at, |since| since.min(at)));
                        }
                        None => are_left_out = true,
                    }
                    return false;
                }
            }
            self.differing.insert(cell);
            self.suspects.contains(&cell)
        });
        are_left_out
    }

    /// Records the result of a scan of these leaves that ran from `since` to `now`.
    pub(super) fn looked_through<'a>(
        &mut self,
        service: usize,
        cells: impl Iterator<Item = &'a (CellRange, Sums)>,
        Brought { rows, is_whole, .. }: Brought,
        [since, now]: [Instant; 2],
    ) {
        let is_vain = rows == 0;
        if is_vain {
            self.spent += now.saturating_duration_since(since);
        }
        let looked = |sums: Sums| Looked { sums, whole_at: is_whole.then_some(since), is_vain };
        let cells = cells.map(|(cell, sums)| ((service, cell.first), looked(*sums)));
        self.looked_now.extend(cells.filter(|(cell, _)| !is_in_transfer(&self.large, *cell)));
    }

    /// Records that a leaf is fetched outside the rounds, which skip it meanwhile.
    pub(super) fn begin_transfer(&mut self, service: usize, leaf: CellRange) {
        let cell = (service, leaf.first);
        let whole_at = self.large.get(&cell).map_or(self.compared_at, |earlier| earlier.whole_at);
        self.large.insert(cell, LargeLeaf { whole_at, stage: TransferStage::Running });
        self.looked_now.remove(&cell);
    }

    /// Records the end of a transfer. `scan` has the arguments of [`Self::looked_through`], unless the leaf must be fetched again.
    pub(super) fn end_transfer(
        &mut self,
        service: usize,
        leaf: (CellRange, Sums),
        scan: Option<(Brought, [Instant; 2])>,
    ) {
        self.waiting_pieces.clear();
        let cell = (service, leaf.0.first);
        let Some(ended) = self.large.remove(&cell) else { return };
        if let Some((brought, span)) = scan {
            self.looked_through(service, [leaf].iter(), brought, span);
        }

        let whole_since = scan.and_then(|(brought, [since, _])| brought.is_whole.then_some(since));
        self.large.insert(
            cell,
            LargeLeaf { whole_at: whole_since.or(ended.whole_at), stage: TransferStage::Ended },
        );
    }

    /// Records the differing leaves of a piece, so that later rounds can skip it while it only waits for transfers.
    pub(super) fn note_piece(
        &mut self,
        service: usize,
        (piece, sums): (CellRange, Sums),
        leaves: &Differing,
    ) {
        let is_running = |(leaf, _): &(CellRange, Sums)| {
            self.large.get(&(service, leaf.first)).is_some_and(|it| it.stage == TransferStage::Running)
        };
        if !leaves.is_empty() && leaves.iter().all(is_running) {
            self.waiting_pieces.insert((service, piece.first), sums);
        }
    }

    /// Whether nothing has changed in a piece that only waits for transfers. Its leaves would take bandwidth from them.
    pub(super) fn is_waiting(&self, service: usize, (piece, sums): (CellRange, Sums)) -> bool {
        self.waiting_pieces.get(&(service, piece.first)) == Some(&sums)
    }

    pub(super) fn is_transferring(&self) -> bool {
        self.large.values().any(|leaf| leaf.stage != TransferStage::Comparable)
    }

    pub(super) fn has_large_leaves(&self) -> bool {
        !self.large.is_empty()
    }

    /// Records that this round has compared everything, and returns the time up to which this cluster has all remote writes.
    /// `before` is the start of the previous round, if that was complete too.
    pub(super) fn complete_round(&mut self, before: Option<Instant>) -> Option<Instant> {
        self.compared_at = self.whole_at(before.or(self.compared_at));
        self.large.retain(|_, leaf| leaf.stage != TransferStage::Comparable);
        self.large.values().map(|leaf| leaf.whole_at).fold(self.compared_at, Option::min)
    }

    fn whole_at(&self, before: Option<Instant>) -> Option<Instant> {
        // Leaves that differ for the first time lack only writes made since the previous round.
        let is_news = self.differing.iter().any(|cell| !self.suspects.contains(cell));
        let whole_at = if is_news { before } else { Some(self.began) };
        whole_at.map(|at| self.unsure_since.map_or(at, |unsure| unsure.min(at)))
    }
}

fn is_in_transfer(large: &FxHashMap<Cell, LargeLeaf>, cell: Cell) -> bool {
    large.get(&cell).is_some_and(|leaf| leaf.stage != TransferStage::Comparable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_sim::Sim;

    const CELL: CellRange = CellRange { first: 7, last: 7 };

    fn is_looked_through(differences: &mut Differences, sums: Sums) -> bool {
        let mut cells = vec![(CELL, sums)];
        differences.keep_suspects(0, &mut cells);
        !cells.is_empty()
    }

    #[test]
    fn what_differs_in_vain_is_left_alone_for_as_long_as_looking_deserves() {
        let start = Sim::new(1).node_env(0).now();
        let at = |secs: u64| start + Duration::from_secs(secs);
        let mut differences = Differences::new(start);
        assert!(!is_looked_through(&mut differences, (1, 2)), "it may be on its way");
        differences.begin_round(at(2));
        assert!(is_looked_through(&mut differences, (1, 2)));
        let brought = |rows: usize| Brought { rows, ..Brought::default() };
        differences.looked_through(0, [(CELL, (1, 2))].iter(), brought(0), [at(2), at(3)]);
        differences.begin_round(at(4));
        assert!(!is_looked_through(&mut differences, (1, 2)), "nothing has changed");
        assert_eq!(differences.whole_at(Some(at(2))), Some(at(4)));
        differences.begin_round(at(6));
        assert!(!is_looked_through(&mut differences, (1, 3)), "looking has just taken a second");
        assert_eq!(
            differences.whole_at(Some(at(4))),
            Some(at(4)),
            "nothing was missing when it was still the same"
        );
        differences.begin_round(at(25));
        assert!(!is_looked_through(&mut differences, (1, 3)));
        differences.begin_round(at(27));
        assert!(is_looked_through(&mut differences, (1, 3)), "it has rested");
        differences.looked_through(0, [(CELL, (1, 3))].iter(), brought(1), [at(27), at(28)]);
        differences.begin_round(at(30));
        assert!(is_looked_through(&mut differences, (2, 4)), "what brings something is never left alone");
    }

    #[test]
    fn a_large_leaf_holds_back_the_lag_until_it_has_arrived() {
        let start = Sim::new(1).node_env(0).now();
        let at = |secs: u64| start + Duration::from_secs(secs);
        let mut differences = Differences::new(start);
        let round = |differences: &mut Differences, secs: u64| {
            differences.begin_round(at(secs));
            let is_scanned = is_looked_through(differences, (1, 2));
            if is_scanned {
                differences.begin_transfer(0, CELL);
            }
            (is_scanned, differences.complete_round(Some(at(secs - 2))))
        };
        assert_eq!(round(&mut differences, 2), (false, Some(at(0))));
        assert_eq!(round(&mut differences, 4), (true, Some(at(0))));
        assert_eq!(round(&mut differences, 6), (false, Some(at(0))), "one transfer at a time");

        differences.end_transfer(0, (CELL, (1, 2)), None);
        assert_eq!(round(&mut differences, 8), (true, Some(at(0))), "a failed transfer does not rest");

        differences.end_transfer(0, (CELL, (1, 2)), Some((Brought::default(), [at(8), at(9)])));
        assert_eq!(round(&mut differences, 10), (false, Some(at(10))), "the remote leaf has nothing new");
    }

    #[test]
    fn what_had_to_be_left_out_rests_and_is_tried_again_though_nothing_has_changed() {
        let start = Sim::new(1).node_env(0).now();
        let at = |secs: u64| start + Duration::from_secs(secs);
        let mut differences = Differences::new(start);
        let mut left = |secs: u64| {
            let mut cells = vec![(CELL, (1, 2))];
            differences.begin_round(at(secs));
            let are_left_out = differences.keep_suspects(0, &mut cells);
            if !cells.is_empty() {
                let brought = Brought { is_whole: false, ..Brought::default() };
                differences.looked_through(0, cells.iter(), brought, [at(secs), at(secs + 1)]);
            }
            (cells.len(), are_left_out)
        };
        assert_eq!([2, 4, 6, 20].map(&mut left), [(0, false), (1, false), (0, true), (0, true)]);
        assert_eq!([30, 32].map(left), [(0, false), (1, false)]);
    }
}
