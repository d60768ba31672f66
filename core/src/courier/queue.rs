//! The keys that one courier has for one destination, and their backoffs. Pure.
//!
//! A key has at most one delivery at a time. Keys that fail wait apart, so they hold up no others.

use crate::env::Backoff;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

/// The most unfinished deliveries. Those of large versions wait among them for their turn.
const RUNNING_MAX: usize = 128;
/// After this many deliveries in a row have achieved nothing, the destination only gets probes.
const OUTAGE_FAILURES: u32 = 16;
const PROBE_PAUSE: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct KeyQueue<K> {
    keys: BTreeMap<K, QueuedKey>,
    waiting: VecDeque<K>,
    backing_off: BTreeSet<(Instant, K)>,
    running: usize,
    failures_in_a_row: u32,
    next_probe: Option<Instant>,
    last_error: String,
}

#[derive(Default)]
struct QueuedKey {
    failures: u32,
    has_error: bool,
    /// The key has been written since its delivery began.
    is_changed: bool,
}

/// How the delivery of a key has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "shared only within Rondel")]
pub enum DeliveryOutcome {
    Drained,
    /// It has made progress, and more is left.
    Unfinished,
    /// What is left waits for a disabled rule.
    HeldBack,
    Failed(String),
}

#[derive(Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "shared only within Rondel")]
pub enum QueueStep<K> {
    Deliver {
        key: K,
        is_probe: bool,
    },
    /// Nothing is due before this time, unless a key arrives or a delivery ends.
    Wait(Option<Instant>),
    Empty,
}

impl<K: Ord + Clone> KeyQueue<K> {
    /// Returns the number of keys that are due, and wait for their turn.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn is_in_outage(&self) -> bool {
        self.failures_in_a_row >= OUTAGE_FAILURES
    }

    /// Returns the latest error, as long as a key that has had one is undelivered.
    pub(super) fn error(&self) -> Option<&str> {
        self.keys.values().any(|key| key.has_error).then_some(&self.last_error)
    }

    /// Adds a key, unless `capacity` keys wait already. Returns whether the queue has it.
    pub(super) fn offer(&mut self, key: K, is_hint: bool, capacity: usize) -> bool {
        if let Some(known) = self.keys.get_mut(&key) {
            known.is_changed |= is_hint;
            return true;
        }

        // Many keys that fail resemble an outage. A new key is the likeliest to prove otherwise.
        let goes_first = is_hint && self.is_in_outage();
        if self.waiting.len() >= capacity {
            let Some(last) = goes_first.then(|| self.waiting.pop_back()).flatten() else { return false };
            self.keys.remove(&last);
        }

        self.keys.insert(key.clone(), QueuedKey::default());
        if goes_first {
            self.waiting.push_front(key)
        } else {
            self.waiting.push_back(key)
        }
        true
    }

    pub(super) fn step(&mut self, now: Instant) -> QueueStep<K> {
        while self.backing_off.first().is_some_and(|(due, _)| *due <= now) {
            self.waiting.extend(self.backing_off.pop_first().map(|(_, key)| key));
        }
        if self.keys.is_empty() {
            return QueueStep::Empty;
        }

        let is_probe = self.is_in_outage();
        if let Some(next_probe) = self.next_probe.filter(|next_probe| is_probe && now < *next_probe) {
            return QueueStep::Wait(Some(next_probe));
        }
        let Some(key) = (self.running < RUNNING_MAX).then(|| self.waiting.pop_front()).flatten() else {
            return QueueStep::Wait(self.backing_off.first().map(|(due, _)| *due));
        };

        self.keys.entry(key.clone()).or_default().is_changed = false;
        self.running += 1;
        self.next_probe = Some(now + PROBE_PAUSE);
        QueueStep::Deliver { key, is_probe }
    }

    /// Ends a delivery. A failed key is forgotten if the queue has `capacity` others, and comes again with a scan.
    pub(super) fn finish(&mut self, key: K, outcome: DeliveryOutcome, capacity: usize, now: Instant) {
        self.running -= 1;
        let earlier = self.keys.remove(&key).unwrap_or_default();

        let has_error = match outcome {
            DeliveryOutcome::Drained | DeliveryOutcome::Unfinished => {
                self.failures_in_a_row = 0;
                if earlier.is_changed || outcome == DeliveryOutcome::Unfinished {
                    self.keys.insert(key.clone(), QueuedKey::default());
                    self.waiting.push_back(key);
                }
                return;
            }
            DeliveryOutcome::HeldBack => false,
            DeliveryOutcome::Failed(error) => {
                self.last_error = error;
                true
            }
        };

        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
        let has_no_error_left = has_error && self.error().is_none();
        if self.keys.len() < capacity || has_no_error_left {
            let failures = earlier.failures.saturating_add(1);
            let pause = Backoff::new(BACKOFF_MIN, BACKOFF_MAX).pause_after(failures);
            self.keys.insert(key.clone(), QueuedKey { failures, has_error, is_changed: false });
            self.backing_off.insert((now + pause, key));
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests need any instant")]
mod tests {
    use super::*;

    const CAPACITY: usize = 100;

    fn next_key(queue: &mut KeyQueue<String>, now: Instant) -> Option<String> {
        if let QueueStep::Deliver { key, .. } = queue.step(now) { Some(key) } else { None }
    }

    #[test]
    fn a_key_that_is_written_during_its_delivery_is_delivered_again_afterwards() {
        let mut queue = KeyQueue::<String>::default();
        let now = Instant::now();
        queue.offer("key".into(), true, CAPACITY);

        for is_hint in [true, false] {
            let key = next_key(&mut queue, now).unwrap();
            queue.offer(key.clone(), is_hint, CAPACITY);
            assert_eq!(queue.step(now), QueueStep::Wait(None));
            queue.finish(key, DeliveryOutcome::Drained, CAPACITY, now);
        }
        assert_eq!(queue.step(now), QueueStep::Empty);
    }

    #[test]
    fn an_outage_allows_one_probe_a_second_and_a_new_key_goes_first() {
        let mut queue = KeyQueue::<String>::default();
        let now = Instant::now();
        assert_eq!((0..200).filter(|key| queue.offer(key.to_string(), false, CAPACITY)).count(), CAPACITY);

        let mut attempts = 0;
        while let Some(key) = next_key(&mut queue, now) {
            queue.finish(key, DeliveryOutcome::Failed("down".into()), CAPACITY, now);
            attempts += 1;
        }
        assert_eq!((attempts, queue.error()), (OUTAGE_FAILURES, Some("down")));

        let later = now + PROBE_PAUSE;
        queue.offer("new".into(), true, CAPACITY);
        assert_eq!([(); 2].map(|()| next_key(&mut queue, later)), [Some("new".into()), None]);
        queue.finish("new".into(), DeliveryOutcome::Drained, CAPACITY, later);
        assert_eq!(std::iter::from_fn(|| next_key(&mut queue, later)).count(), CAPACITY);
    }
}
