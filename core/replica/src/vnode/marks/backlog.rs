//! The in-memory copy of a feed's marks, while they are few.
//!
//! A consumer that keeps up leaves the store full of removed marks, which every range scan would have to skip. Marks that
//! wait for an expiry stay on disk, and a survey loads them once they are due.

use super::{Mark, Place};
use crate::topology::Topology;
use rondel_proto::id::NodeId;
use std::{collections::BTreeMap, ops::Bound};

/// A larger backlog is listed from the store.
const BYTES_MAX: usize = 1 << 20;
/// The approximate memory of an entry, without its key.
const ENTRY_BYTES: usize = 96;

#[derive(Default)]
pub(super) struct Backlog {
    phase: Phase,
    /// While loading, `None` stands for a removal that the loader may not have seen.
    marks: BTreeMap<Place, Option<Mark>>,
    bytes: usize,
    /// The earliest expiry among the marks that are left out, in Unix milliseconds.
    next_expiry_ms: Option<u64>,
}

#[derive(Default, PartialEq, Eq)]
enum Phase {
    #[default]
    OnDisk,
    Loading,
    Complete,
}

impl Backlog {
    /// Returns the marks after a place, unless only the store has them all.
    pub(super) fn after(&self, place: &Place) -> Option<impl Iterator<Item = (&Place, Mark)>> {
        let marks = self.marks.range((Bound::Excluded(place), Bound::Unbounded));
        (self.phase == Phase::Complete).then(|| marks.filter_map(|(place, mark)| Some((place, (*mark)?))))
    }

    /// Whether the store may have a mark that is due, and that only a survey can load.
    pub(super) fn is_incomplete(&self, now_ms: u64) -> bool {
        self.phase != Phase::Complete || self.next_expiry_ms.is_some_and(|due_ms| due_ms <= now_ms)
    }

    /// Records a lane's write or removal of a mark.
    pub(super) fn set(&mut self, place: Place, mark: Option<Mark>) {
        let expiry_ms = mark.and_then(Mark::expiry_ms);
        self.leave_out(expiry_ms);
        self.insert(place, mark.filter(|_| expiry_ms.is_none()));
    }

    /// Notes when a mark that stays on disk is due.
    pub(super) fn leave_out(&mut self, expiry_ms: Option<u64>) {
        self.next_expiry_ms = self.next_expiry_ms.into_iter().chain(expiry_ms).min();
    }

    fn insert(&mut self, place: Place, mark: Option<Mark>) {
        let bytes = weight(&place);
        match self.phase {
            Phase::OnDisk => {}
            Phase::Complete if mark.is_none() => self.bytes -= self.marks.remove(&place).map_or(0, |_| bytes),
            Phase::Loading | Phase::Complete => {
                self.bytes += self.marks.insert(place, mark).map_or(bytes, |_| 0)
            }
        }

        if self.bytes > BYTES_MAX {
            *self = Self::default();
        }
    }

    pub(super) fn begin_loading(&mut self) {
        *self = Self { phase: Phase::Loading, ..Self::default() };
    }

    /// Adds a mark that was read from the store, unless a lane has reported a later state.
    pub(super) fn load(&mut self, place: &Place, mark: Mark) {
        if self.phase == Phase::Loading
            && !self.marks.contains_key(place)
            // The key is copied, since a slice would pin the store's buffer.
            && let Some(place) = Place::from_bytes(place.as_bytes().to_vec())
        {
            self.insert(place, Some(mark));
        }
    }

    pub(super) fn finish_loading(&mut self) {
        if self.phase == Phase::Loading {
            self.marks.retain(|_, mark| mark.is_some());
            self.bytes = self.marks.keys().map(weight).sum();
            self.phase = Phase::Complete;
        }
    }
}

fn weight(place: &Place) -> usize {
    ENTRY_BYTES + place.as_bytes().len()
}

/// The size and age of a feed's backlog on one node.
#[derive(Clone, Default)]
pub struct BacklogSummary {
    /// The number of marks, including those of stray replicas.
    pub(crate) marks: u64,
    /// This node's share of the pending keys, in millionths. The live owners of a key divide it among them.
    pub pending_ppm: u64,
    /// The time and place of the oldest mark of a key that this node owns.
    pub oldest: Option<(u64, Place)>,
    /// The place of an owned key whose mark has an error.
    pub failing: Option<Place>,
}

impl BacklogSummary {
    pub(super) fn add(
        &mut self,
        topology: &Topology,
        is_up: &dyn Fn(NodeId) -> bool,
        place: &Place,
        mark: Mark,
    ) {
        self.marks += 1;

        let partition = topology.slots(topology.partition(place.position()));
        let replicas = || partition.slots.iter().take(mark.n.into()).flat_map(|slot| slot.write_set());
        let own = replicas().filter(|owner| *owner == topology.me()).count() as u64;
        if own == 0 {
            return;
        }

        let live = replicas().filter(|owner| is_up(owner.node)).count() as u64;
        self.pending_ppm += 1_000_000 * own / live.max(own);
        if self.oldest.as_ref().is_none_or(|(since_ms, _)| mark.since_ms < *since_ms) {
            self.oldest = Some((mark.since_ms, place.clone()));
        }
        if mark.deferral.is_some_and(|deferral| deferral.has_error) {
            self.failing.get_or_insert_with(|| place.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_proto::id::Position;

    fn place(number: u64) -> Place {
        Place::before(Position(number))
    }

    fn mark(version: u64) -> Mark {
        Mark { version, ..Mark::CORRUPT }
    }

    fn versions(backlog: &Backlog) -> Option<Vec<u64>> {
        Some(backlog.after(&Place::START)?.map(|(_, mark)| mark.version).collect())
    }

    #[test]
    fn writes_during_a_load_override_what_it_has_read() {
        let mut backlog = Backlog::default();
        backlog.begin_loading();
        backlog.set(place(1), None);
        backlog.set(place(2), Some(mark(20)));
        (1..=3).for_each(|number| backlog.load(&place(number), mark(number)));
        assert_eq!(versions(&backlog), None);

        backlog.finish_loading();
        assert_eq!(versions(&backlog), Some(vec![20, 3]));
    }

    #[test]
    fn a_load_that_overflows_leaves_the_backlog_on_disk() {
        let mut backlog = Backlog::default();
        backlog.begin_loading();
        (1..=(BYTES_MAX / ENTRY_BYTES) as u64).for_each(|number| backlog.load(&place(number), mark(number)));
        backlog.finish_loading();

        assert_eq!(versions(&backlog), None);
        assert!(backlog.marks.is_empty());
    }
}
