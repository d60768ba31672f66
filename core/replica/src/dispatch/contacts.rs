//! The [`Contact`] with each peer that a request has had to probe.

use super::{MAP_SHARDS, Shared, micros_until};
use crate::{
    reply::{FailureCode, Outcome, ReplyTo},
    routing::Contact,
    vnode::master::core_message,
};
use bytes::Bytes;
use dashmap::DashMap;
use rondel_proto::{frame::Head, id::NodeId};
use rustc_hash::FxBuildHasher;
use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// It exceeds the failure detection time, so a probe of a dead peer ends when that is marked down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) struct Contacts {
    by_peer: DashMap<NodeId, Contact, FxBuildHasher>,
    pub(crate) probe_ended: Notify,
}

impl Default for Contacts {
    fn default() -> Self {
        let by_peer = DashMap::with_hasher_and_shard_amount(FxBuildHasher, MAP_SHARDS);
        Self { by_peer, probe_ended: Notify::new() }
    }
}

impl Contacts {
    pub(crate) fn with(&self, peer: NodeId) -> Contact {
        self.by_peer.get(&peer).map(|contact| *contact).unwrap_or_default()
    }

    /// Records the reply to a request that was sent at `sent`.
    pub(super) fn answered(&self, peer: NodeId, sent: Instant, now: Instant) {
        if let Some(mut contact) = self.by_peer.get_mut(&peer) {
            contact.answered(sent, now);
        }
    }
}

impl Shared {
    /// Whether a peer leaves a probe unanswered.
    pub(crate) fn is_silent(&self, peer: NodeId, now: Instant) -> bool {
        self.peers.contacts.with(peer).is_silent(now, self.env.lag().slowdown())
    }

    /// Whether a peer may be about to count as silent.
    pub(crate) fn is_overdue(&self, peer: NodeId, now: Instant) -> bool {
        self.peers.contacts.with(peer).is_overdue(now)
    }

    /// Waits for a peer's reply, and returns `None` as soon as the peer is silent.
    pub(crate) async fn unless_silent<T>(
        self: &Arc<Self>,
        peer: NodeId,
        service: usize,
        reply: impl Future<Output = T>,
    ) -> Option<T> {
        let contacts = &self.peers.contacts;
        let mut reply = pin!(reply);
        if peer == self.me {
            return Some(reply.await);
        }

        while !self.is_silent(peer, self.env.now()) {
            let look_at = contacts.with(peer).look_again_at(self.env.now(), self.env.lag().slowdown());
            if let Ok(reply) = self.env.timeout_at(look_at, &mut reply).await {
                return Some(reply);
            }
            if !contacts.with(peer).is_fresh(self.env.now()) {
                self.probe(peer, service);
            }
        }
        None
    }

    /// Probes a peer that has not just answered. Returns when to look whether it is silent.
    pub(crate) fn probe_unless_fresh(self: &Arc<Self>, peer: NodeId, service: usize) -> Instant {
        let now = self.env.now();
        if peer != self.me && !self.peers.contacts.with(peer).is_fresh(now) {
            self.probe(peer, service);
        }
        self.peers.contacts.with(peer).look_again_at(now, self.env.lag().slowdown())
    }

    /// Records a peer's reply to a request that was sent at `sent`, and not through [`Shared::send`].
    pub fn note_reply(&self, peer: NodeId, sent: Instant) {
        self.peers.contacts.answered(peer, sent, self.env.now());
    }

    /// Probes a peer on behalf of a request to `service`, unless a probe is in flight.
    pub(crate) fn probe(self: &Arc<Self>, peer: NodeId, service: usize) {
        let sent = self.env.now();
        let round_trip = self.transport.shortest_round_trip(peer);
        let must_send = self.peers.contacts.by_peer.entry(peer).or_default().begin_probe(sent, round_trip);
        if !must_send {
            return;
        }

        let shared = self.clone();
        let reply = ReplyTo::new(move |outcome: Outcome| {
            // A refusal is an answer too. The request will get its own, with the cause.
            let is_lost = outcome.is_err_and(|failure| {
                matches!(
                    failure.code,
                    FailureCode::Disconnected | FailureCode::Unreachable | FailureCode::Expired
                )
            });

            let contacts = &shared.peers.contacts;
            contacts.by_peer.entry(peer).or_default().end_probe(sent, shared.env.now(), !is_lost);
            contacts.probe_ended.notify_waiters();
        });

        // The control stream bypasses the requests that wait for the peer, so a backlog does not look like silence.
        let deadline_us = micros_until(sent + PROBE_TIMEOUT, sent);
        let head = Head { deadline_us, ..self.head(service, core_message::PING) };
        self.transport.control(peer, head, &[], Bytes::new(), reply);
    }
}
