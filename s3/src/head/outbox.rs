//! A head's outbox: the events and versions that wait for delivery. It stays small during an outage of any length.
//!
//! The change that adds, annotates or removes a version also records what to deliver. Events spill into pages, and the
//! oldest are dropped when those are full. Versions wait as ranges of serials, and are sent as they are then.
//!
//! A range gets a new id whenever it gains a change, and an acknowledgement names the id. Otherwise a version that is
//! tagged while it is being sent would keep its old tags at the destination.

use super::{Blob, Failure, Head};
use crate::Event;
use rondel_core::wire;

/// Further versions widen the last range.
pub(crate) const RANGES_MAX: usize = 32;
/// The most events of a queue in the head. It has that many only while no page can be written.
const EVENTS_MAX: usize = 2_000;
const EVENT_PAGES_MAX: usize = 1_000;

#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub(crate) struct Outbox {
    /// One for each webhook that has undelivered events.
    pub(crate) queues: Vec<EventQueue>,
    /// The versions that wait for replication. New ranges go at the end.
    pub(crate) ranges: Vec<PendingRange>,
}

/// The undelivered events of one webhook, oldest first. Those in pages come before those in the head.
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub(crate) struct EventQueue {
    pub(crate) target: String,
    pub(crate) pages: Vec<EventPage>,
    pub(crate) events: Vec<Event>,
}

/// Describes an encoded `Vec<Event>`.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct EventPage {
    pub(crate) blob: Blob,
    /// The time of the first event, in Unix milliseconds.
    pub(crate) since_ms: u64,
    /// The sequencer of the last event.
    pub(crate) last: u128,
    pub(crate) len: u64,
}

/// A range of serials whose versions the replica may lack, or have in an earlier state.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(crate) struct PendingRange {
    /// Grows whenever a version is added, so that an earlier delivery can't acknowledge it.
    pub(crate) id: u128,
    pub(crate) newest: u128,
    pub(crate) oldest: u128,
    /// When the range was added, in Unix milliseconds.
    pub(crate) since_ms: u64,
}

#[wire(released = none)]
pub(crate) enum OutboxChange {
    /// Removes a webhook's events up to a sequencer.
    Notified { target: String, through: u128 },
    /// Removes each of these parts from the ranges with its id, and makes room in a full list.
    Replicated(Vec<PendingRange>),
    /// Replaces the oldest events in the head with their page, and closes its upload.
    Spill { target: String, page: EventPage },
    /// Adds all versions for replication.
    Resync,
}

impl EventQueue {
    /// Returns the time of the oldest event, in Unix milliseconds.
    pub(crate) fn since_ms(&self) -> Option<u64> {
        self.pages.first().map(|page| page.since_ms).or(self.events.first().map(|event| event.time_ms))
    }
}

impl PendingRange {
    /// Returns what remains of this range after the delivery of `sent`.
    fn without(self, sent: Self) -> [Option<Self>; 2] {
        if sent.id != self.id {
            return [Some(self), None];
        }
        [
            (self.oldest < sent.oldest).then(|| Self { newest: self.newest.min(sent.oldest - 1), ..self }),
            (self.newest > sent.newest).then(|| Self { oldest: self.oldest.max(sent.newest + 1), ..self }),
        ]
    }

    fn merge(&mut self, other: Self) {
        self.id = self.id.max(other.id);
        self.newest = self.newest.max(other.newest);
        self.oldest = self.oldest.min(other.oldest);
        self.since_ms = self.since_ms.min(other.since_ms);
    }
}

impl Outbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.ranges.is_empty()
    }

    pub(crate) fn queue(&self, target: &str) -> Option<&EventQueue> {
        self.queues.iter().find(|queue| queue.target == target)
    }

    pub(crate) fn awaits_replication(&self, serial: u128) -> bool {
        self.ranges.iter().any(|range| (range.oldest..=range.newest).contains(&serial))
    }

    pub(super) fn queue_mut(&mut self, target: &str) -> &mut EventQueue {
        let at = self.queues.iter().position(|queue| queue.target == target).unwrap_or_else(|| {
            self.queues.push(EventQueue { target: target.to_owned(), ..EventQueue::default() });
            self.queues.len() - 1
        });
        &mut self.queues[at]
    }

    pub(super) fn add_range(&mut self, new: PendingRange) {
        let same = self.ranges.iter().position(|held| held.newest == new.newest && held.oldest == new.oldest);
        match self.ranges.get_mut(same.unwrap_or(RANGES_MAX - 1)) {
            Some(held) => held.merge(new),
            None => self.ranges.push(new),
        }
    }

    fn acknowledge(&mut self, parts: Vec<PendingRange>) {
        for sent in parts {
            self.ranges = self.ranges.iter().flat_map(|range| range.without(sent)).flatten().collect();
        }

        // Ranges that keep failing must leave room for new ones. The versions between two merged ranges are sent again.
        while self.ranges.len() >= RANGES_MAX - 1 {
            self.ranges.sort_by_key(|range| range.oldest);
            let gap_below = |at: &usize| self.ranges[*at].oldest.saturating_sub(self.ranges[at - 1].newest);
            let closest = (1..self.ranges.len()).min_by_key(gap_below).unwrap_or(1);

            let upper = self.ranges.remove(closest);
            self.ranges[closest - 1].merge(upper);
        }
    }
}

impl Head {
    pub(super) fn change_outbox(&mut self, change: OutboxChange) -> Result<(), Failure> {
        match change {
            OutboxChange::Notified { target, through } => {
                let queue = self.outbox.queue_mut(&target);
                queue.events.retain(|event| event.sequencer > through);
                let delivered: Vec<_> = queue.pages.extract_if(.., |page| page.last <= through).collect();
                delivered.iter().for_each(|page| self.release(page.blob.upload, 0));
            }
            OutboxChange::Replicated(parts) => self.outbox.acknowledge(parts),
            OutboxChange::Spill { target, page } => {
                self.close_upload(page.blob.upload)?;
                let queue = self.outbox.queue_mut(&target);
                if queue.events.extract_if(.., |event| event.sequencer <= page.last).count() as u64
                    != page.len
                {
                    return Err(Failure::Conflict);
                }
                queue.pages.push(page);
            }
            // `record_effects` adds the range.
            OutboxChange::Resync => {}
        }
        Ok(())
    }

    /// Removes empty entries, and drops the oldest events of full queues. Returns the number of dropped events.
    pub(super) fn trim_outbox(&mut self) -> u64 {
        self.outbox.queues.retain(|queue| queue.since_ms().is_some());
        if self.versions.is_empty() && self.record.is_none() {
            self.outbox.ranges.clear();
        }

        let mut dropped = 0;
        let mut pages = Vec::new();
        for queue in &mut self.outbox.queues {
            dropped += queue.events.drain(..queue.events.len().saturating_sub(EVENTS_MAX)).count() as u64;
            pages.extend(queue.pages.drain(..queue.pages.len().saturating_sub(EVENT_PAGES_MAX)));
        }
        for page in pages {
            dropped += page.len;
            self.release(page.blob.upload, 0);
        }
        dropped
    }
}
