//! What a node knows about whether a peer answers right now. The failure detector needs two seconds to say so.
//!
//! Every reply is evidence. Without recent evidence a node sends a *probe*, which the peer answers without a queue or a disk.
//! So a peer that is merely slow never counts as silent.

use std::time::{Duration, Instant};

/// How long a reply vouches for its peer, beyond the round trip. A write is lost only with a peer that fails within this time.
const FRESH_FOR: Duration = Duration::from_millis(25);
/// How long a probe may be unanswered, beyond two round trips. One of them allows for a lost datagram.
const SILENCE_MIN: Duration = Duration::from_millis(120);

/// The replies and probes of one peer.
#[derive(Debug, Clone, Copy, Default)]
pub struct Contact {
    /// When the newest request that the peer has answered was sent. A late reply says nothing about the path to the peer.
    confirmed_at: Option<Instant>,
    heard_at: Option<Instant>,
    /// Since when this node has probed the peer in vain.
    probed_since: Option<Instant>,
    failed_at: Option<Instant>,
    is_probing: bool,
    /// The shortest round trip on the connection.
    shortest_round_trip: Duration,
    /// How long the last two answered probes took, or a later request if that was faster.
    probe_times: [Duration; 2],
}

impl Contact {
    /// Records the reply to a request that was sent at `sent`.
    pub fn answered(&mut self, sent: Instant, now: Instant) {
        self.confirmed_at = self.confirmed_at.max(Some(sent));
        self.heard_at = Some(now);
        // The path may have become shorter since the last probes.
        self.probe_times = self.probe_times.map(|time| time.min(now.saturating_duration_since(sent)));
        self.probed_since.take_if(|since| *since <= sent);
    }

    /// Records that a request needs evidence. Returns whether the caller must send a probe, since none is in flight.
    pub fn begin_probe(&mut self, now: Instant, round_trip: Option<Duration>) -> bool {
        self.shortest_round_trip = round_trip.unwrap_or(self.shortest_round_trip);
        self.probed_since.get_or_insert(now);
        !std::mem::replace(&mut self.is_probing, true)
    }

    /// Records the end of the probe that was sent at `sent`.
    pub fn end_probe(&mut self, sent: Instant, now: Instant, is_answered: bool) {
        self.is_probing = false;
        match is_answered {
            true => {
                self.probe_times = [self.probe_times[1], now.saturating_duration_since(sent)];
                self.answered(sent, now);
            }
            false => self.failed_at = Some(now),
        }
    }

    /// Whether a probe is in flight, and the peer has been silent for too long. `slowdown` is this node's own.
    #[must_use]
    pub fn is_silent(&self, now: Instant, slowdown: u32) -> bool {
        self.is_probing && self.silent_at(slowdown).is_some_and(|at| at <= now)
    }

    /// Returns when a request that waits for the peer should look at it again.
    #[must_use]
    pub fn look_again_at(&self, now: Instant, slowdown: u32) -> Instant {
        self.silent_at(slowdown).filter(|at| *at > now).unwrap_or(now + self.fresh_for())
    }

    /// Returns when the peer counts as silent, unless it answers before.
    pub(super) fn silent_at(&self, slowdown: u32) -> Option<Instant> {
        let since = self.probed_since?;
        let last_sign = self.heard_at.map_or(since, |heard| heard.max(since));
        Some(last_sign + (SILENCE_MIN + 2 * self.round_trip()) * slowdown)
    }

    /// Returns how long a reply counts as recent.
    pub(super) fn fresh_for(&self) -> Duration {
        FRESH_FOR + self.round_trip()
    }

    /// Takes the minimum of two probes, so that a route change raises the estimate, but one pause of the peer does not.
    #[must_use]
    pub fn round_trip(&self) -> Duration {
        self.shortest_round_trip.max(self.probe_times[0].min(self.probe_times[1]))
    }

    /// Whether the last two probes, and all requests since, have taken at least `limit`.
    #[must_use]
    pub fn is_slower_than(&self, limit: Duration) -> bool {
        self.probe_times.iter().all(|time| *time >= limit)
    }

    #[must_use]
    pub fn is_fresh(&self, now: Instant) -> bool {
        self.confirmed_at.is_some_and(|at| now <= at + self.fresh_for())
    }

    /// Whether the answer to a probe is later than the round trip explains.
    #[must_use]
    pub fn is_overdue(&self, now: Instant) -> bool {
        self.probed_since.is_some_and(|since| now > since + self.fresh_for())
    }

    pub(super) fn probed_since(&self) -> Option<Instant> {
        self.probed_since
    }

    pub(super) fn has_answered_since(&self, since: Instant) -> bool {
        self.confirmed_at >= Some(since)
    }

    pub(super) fn has_failed_since(&self, since: Instant) -> bool {
        self.failed_at >= Some(since)
    }
}
