//! What a lane remembers of the large rows that have just changed: their latest deltas, and the versions that they contain.
//!
//! This lets several owners coordinate writes to one key at once. A journal describes an item, not a row: it holds for as
//! long as the row has the journal's digest. Losing it only makes a coordinator send a whole item.

use super::interval::{ArchivedStep, Step};
use crate::{store::RowKey, vnode::state::Digest};
use rustc_hash::FxHashMap;
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// A step is sent with later writes for this long. By then each replica has it, or is hung.
const STEP_LIFETIME: Duration = Duration::from_secs(2);
/// The bytes of earlier deltas that accompany a write: those of about 140 concurrent additions to a set.
const STEP_BYTES_MAX: usize = 16 << 10;
/// The contained versions that a journal lists. Each change adds up to two.
const VERSIONS_MAX: usize = 512;
/// The journals of a lane, each of at most about 32 KiB.
const JOURNALS_MAX: usize = 256;

/// The journals of one lane.
#[derive(Default)]
pub(in crate::vnode) struct Journals(FxHashMap<RowKey, Journal>);

impl Journals {
    /// Returns the journal of a row whose item has this digest.
    pub(in crate::vnode) fn of(&mut self, at: &RowKey, digest: Digest, now: Instant) -> &mut Journal {
        if self.0.get(at).is_none_or(|journal| journal.digest != digest) {
            self.make_room();
            let journal =
                Journal { digest, used_at: now, contained: VecDeque::new(), steps: VecDeque::new() };
            // The key may be a slice of a large receive buffer.
            self.0.insert(RowKey { key: at.key.to_vec().into(), ..*at }, journal);
        }

        let journal = self.0.get_mut(at).expect("a missing journal was just inserted");
        journal.used_at = now;
        journal.steps.retain(|(added_at, _)| *added_at + STEP_LIFETIME > now);
        journal
    }

    /// Drops the journals of idle rows.
    pub(in crate::vnode) fn tidy_up(&mut self, now: Instant) {
        self.0.retain(|_, journal| journal.used_at + STEP_LIFETIME > now);
        self.0.shrink_to_fit();
    }

    fn make_room(&mut self) {
        if self.0.len() >= JOURNALS_MAX {
            let oldest = self.0.values().map(|journal| journal.used_at).min();
            self.0.retain(|_, journal| Some(journal.used_at) != oldest);
        }
    }
}

/// The recent history of one item.
pub(in crate::vnode) struct Journal {
    digest: Digest,
    used_at: Instant,
    /// The digests of other versions that the item contains, oldest first.
    contained: VecDeque<u64>,
    /// The consecutive changes that have led to the item, oldest first.
    steps: VecDeque<(Instant, Step)>,
}

impl Journal {
    pub(in crate::vnode) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().map(|(_, step)| step)
    }

    /// Returns those of a coordinator's steps that the item lacks, or `None` if it may lack an earlier one too.
    pub(in crate::vnode) fn missing<'a>(&self, steps: &'a [ArchivedStep]) -> Option<Vec<&'a ArchivedStep>> {
        if self.contains(steps.last()?.origin.to_native()) {
            return Some(Vec::new());
        }

        let first = steps.iter().rposition(|step| self.contains(step.before.to_native()))?;
        Some(steps[first..].iter().filter(|step| !self.contains(step.origin.to_native())).collect())
    }

    /// Records that these deltas, each given with its origin, have led to the item with `digest`.
    pub(in crate::vnode) fn advance<'a>(
        &mut self,
        deltas: impl IntoIterator<Item = (u64, &'a [u8])>,
        digest: Digest,
    ) {
        let mut before = std::mem::replace(&mut self.digest, digest).0;
        self.note_contained(before);

        for (origin, delta) in deltas {
            self.note_contained(origin);
            self.steps.push_back((self.used_at, Step { before, origin, delta: delta.to_vec() }));
            // The versions in between have no digest. The result contains them, so it stands in for them.
            before = digest.0;
        }

        let mut bytes: usize = self.steps().map(|step| step.delta.len()).sum();
        while bytes > STEP_BYTES_MAX
            && let Some((_, oldest)) = self.steps.pop_front()
        {
            bytes -= oldest.delta.len();
        }
    }

    /// Records that the item contains the version with this digest.
    pub(in crate::vnode) fn note_contained(&mut self, version: u64) {
        if self.contained.len() == VERSIONS_MAX {
            self.contained.pop_front();
        }
        self.contained.push_back(version);
    }

    fn contains(&self, version: u64) -> bool {
        version == self.digest.0 || self.contained.contains(&version)
    }
}
