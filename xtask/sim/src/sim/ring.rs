//! Ring changes: one seed in five splits its ring during the faults, and some of those also bound their fallback lists.

use super::operator::{Change, Kind};
use rondel_core::{env::Rng, ring::Bits};
use std::time::Duration;

/// The ring changes of one run.
pub(super) struct RingChanges {
    rng: Rng,
    partitions: u32,
}

impl RingChanges {
    /// Returns `None` for the seeds that keep their ring.
    pub(super) fn of(seed: u64, bits: Bits) -> Option<Self> {
        (seed % 5 == 4).then(|| Self { rng: Rng::from_seed(seed ^ 0x5B_11_77), partitions: 1 << bits.get() })
    }

    /// Adds a split at a random time in `from..to`, and keeps the changes in order.
    pub(super) fn split(&mut self, changes: &mut Vec<Change>, from: Duration, to: Duration) {
        self.partitions <<= 1 + self.rng.below(2);
        changes.push(Change {
            at: self.rng.between(from, to),
            kind: Kind::Split { partitions: self.partitions },
        });
        changes.sort_by_key(|change| change.at);
    }

    /// Bounds the fallback lists before all other changes, in half of the calls.
    pub(super) fn bound_fallbacks(&mut self, changes: &mut Vec<Change>) {
        if self.rng.chance(0.5) {
            let count = [1, 2][self.rng.index(2)];
            changes.insert(0, Change { at: Duration::ZERO, kind: Kind::BoundFallbacks { count } });
        }
    }
}
