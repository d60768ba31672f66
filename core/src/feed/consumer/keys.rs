//! The keys that have failed alone on one node, and their backoffs. Pure.
//!
//! From cluster format 11 on, a key's marks store its backoff, so that a new version is due at once. The node then
//! remembers the key only to deliver it alone, and to end its backoff after an outage.

use bytes::Bytes;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// The most keys that a node remembers. While it has this many, it delivers all changes singly.
const KEYS_MAX: usize = 4_096;
/// How long a key is remembered after its retry was due. It was then skipped, or delivered by another node.
const OVERDUE_MAX: Duration = Duration::from_mins(10);

#[derive(Default)]
pub(super) struct FailedKeys {
    backoffs: BTreeMap<Bytes, Backoff>,
    /// The keys to read although their marks are not due.
    hurried: BTreeSet<Bytes>,
}

struct Backoff {
    failures: u32,
    until: Instant,
    is_in_marks: bool,
    /// The number of failures at which the end of an outage last cut the pause short.
    cut_short_at: Option<u32>,
}

impl FailedKeys {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.backoffs.contains_key(key)
    }

    pub(super) fn is_full(&self) -> bool {
        self.backoffs.len() >= KEYS_MAX
    }

    /// Whether a key backs off without a trace in its marks, so that only this node can report it.
    pub(super) fn has_unrecorded(&self) -> bool {
        self.backoffs.values().any(|backoff| !backoff.is_in_marks)
    }

    /// Whether this node must hold a key back, because its marks don't.
    pub(super) fn holds_back(&self, key: &[u8], now: Instant) -> bool {
        self.backoffs.get(key).is_some_and(|backoff| !backoff.is_in_marks && now < backoff.until)
    }

    pub(super) fn backs_off(&self, key: &[u8], now: Instant) -> bool {
        self.backoffs.get(key).is_some_and(|backoff| now < backoff.until)
    }

    /// Returns the failures of a key so far, given those that its marks record.
    pub(super) fn failures(&self, key: &[u8], recorded: u32) -> u32 {
        let unrecorded = self.backoffs.get(key).filter(|backoff| !backoff.is_in_marks);
        unrecorded.map_or(recorded, |backoff| backoff.failures.max(recorded))
    }

    pub(super) fn back_off(&mut self, key: &[u8], failures: u32, until: Instant) {
        let earlier = self.backoffs.get(key);
        if earlier.is_some() || !self.is_full() {
            let cut_short_at = earlier.and_then(|earlier| earlier.cut_short_at).filter(|at| *at <= failures);
            // A change's key may be a slice of a reply, which it would keep alive.
            let key = Bytes::copy_from_slice(key);
            self.backoffs.insert(key, Backoff { failures, until, is_in_marks: false, cut_short_at });
        }
    }

    /// Notes that the key's marks have its backoff.
    pub(super) fn set_recorded(&mut self, key: &[u8]) {
        if let Some(backoff) = self.backoffs.get_mut(key) {
            backoff.is_in_marks = true;
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        self.backoffs.remove(key);
        self.hurried.remove(key);
    }

    /// Forgets the keys that are no longer pending.
    pub(super) fn prune(&mut self, is_caught_up: bool, now: Instant) {
        self.backoffs
            .retain(|_, backoff| (backoff.is_in_marks || !is_caught_up) && now < backoff.until + OVERDUE_MAX);
    }

    /// Ends each pause, unless the previous one was cut short too. Many bad keys among good ones resemble an outage.
    pub(super) fn cut_short(&mut self, now: Instant) {
        for (key, backoff) in &mut self.backoffs {
            if now < backoff.until
                && backoff.cut_short_at.is_none_or(|failures| backoff.failures - failures > 1)
            {
                backoff.until = now;
                backoff.cut_short_at = Some(backoff.failures);
                self.hurried.extend(backoff.is_in_marks.then(|| key.clone()));
            }
        }
    }

    /// Removes up to `count` keys whose backoffs were cut short.
    pub(super) fn take_hurried(&mut self, count: usize) -> Vec<Bytes> {
        std::iter::from_fn(|| self.hurried.pop_first()).take(count).collect()
    }
}
