//! Which of a key's versions the bucket's present destination has acknowledged.
//!
//! A version that was queued and no longer waits has been acknowledged, unless it lies in a gap. So the head of a key
//! whose versions have all gone to the bucket's first destination records nothing.
//!
//! Only an acknowledged version is `COMPLETED`, and not one that a removed rule has dropped or a former destination has
//! received.

use super::{Head, PendingRange, RANGES_MAX};
use crate::Version;
use rondel_core::wire;

#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub(crate) struct Confirmations {
    /// The [epoch](crate::Settings::destination_epoch) of the destination that has acknowledged last.
    epoch: u64,
    /// Inclusive ranges of serials that this destination has not acknowledged, in ascending order.
    gaps: Vec<(u128, u128)>,
}

impl Confirmations {
    /// Whether the destination of this epoch has a version that was queued, and no longer waits.
    pub(crate) fn covers(&self, serial: u128, epoch: u64) -> bool {
        self.epoch == epoch && !self.gaps.iter().any(|(oldest, newest)| (*oldest..=*newest).contains(&serial))
    }

    fn close(&mut self, part: &PendingRange) {
        let remains = |&(oldest, newest): &(u128, u128)| {
            let below = (oldest < part.oldest).then(|| (oldest, newest.min(part.oldest - 1)));
            let above = (newest > part.newest).then(|| (oldest.max(part.newest + 1), newest));
            below.into_iter().chain(above)
        };
        self.gaps = self.gaps.iter().flat_map(remains).collect();
    }

    /// Sorts the gaps, and widens the last one to take in those beyond the limit.
    fn limit(&mut self) {
        self.gaps.sort_unstable();
        self.gaps.dedup();
        if let Some(newest) = self.gaps.iter().skip(RANGES_MAX - 1).map(|(_, newest)| *newest).max() {
            self.gaps.truncate(RANGES_MAX);
            self.gaps[RANGES_MAX - 1].1 = newest;
        }
    }
}

impl Head {
    /// Records that the destination of `epoch` has acknowledged these parts, except for the `dropped` serials.
    pub(super) fn confirm(&mut self, epoch: u64, parts: &[PendingRange], dropped: &[u128]) {
        let confirmations = &mut self.confirmations;
        if epoch > confirmations.epoch {
            let newest = self.versions.first().map_or(0, Version::serial);
            *confirmations = Confirmations { epoch, gaps: vec![(0, newest)] };
        }

        if epoch == confirmations.epoch {
            parts.iter().for_each(|part| confirmations.close(part));
            confirmations.gaps.extend(dropped.iter().map(|serial| (*serial, *serial)));
        } else {
            confirmations.gaps.extend(parts.iter().map(|part| (part.oldest, part.newest)));
        }
        self.trim_confirmations();
        self.confirmations.limit();
    }

    /// Removes the gaps that have no versions.
    pub(super) fn trim_confirmations(&mut self) {
        if self.versions.is_empty() {
            self.confirmations = Confirmations::default();
        }
        self.confirmations.gaps.retain(|&(oldest, newest)| {
            self.versions.iter().any(|version| (oldest..=newest).contains(&version.serial))
                || self.pages.iter().any(|page| page.oldest <= newest && oldest <= page.newest)
        });
    }
}
