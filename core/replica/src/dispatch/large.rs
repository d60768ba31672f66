//! Routing of large requests. They use the bulk transport, which has its own socket, congestion windows and threads, so
//! that small requests do not queue behind them.
//!
//! Both transports serve all messages. A large frame has a stream of its own on either, so it is never ordered with others.
//!
//! Stream priorities would not do instead, since the streams of a connection share its congestion window and its socket.

use super::{Outgoing, Score, Shared, SizeClass};
use crate::{transport::Transport, vnode::master::core_message};
use rondel_proto::id::NodeId;
use std::time::Duration;

/// How often a drain checks for requests in flight.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);

impl Shared {
    /// Returns the response times by which a service's reads rank and hedge a peer.
    pub(crate) fn read_score(&self, node: NodeId, service: usize) -> Score {
        self.score_of(node, self.read_class(service))
    }

    /// Waits up to `timeout` for the replies to this node's large requests. The bulk transport can't drain by itself,
    /// because it also carries long polls.
    pub async fn drain_large_requests(&self, timeout: Duration) {
        let is_drained = || self.peers().keys().all(|node| self.score_of(*node, SizeClass::Large).is_idle());
        self.drain(timeout, is_drained).await;
    }

    /// Waits up to `timeout` for the replies to this node's requests of both sizes to one peer.
    pub async fn drain_requests_to(&self, peer: NodeId, timeout: Duration) {
        let is_idle = |class| self.score_of(peer, class).is_idle();
        self.drain(timeout, || is_idle(SizeClass::Small) && is_idle(SizeClass::Large)).await;
    }

    async fn drain(&self, timeout: Duration, is_drained: impl Fn() -> bool) {
        let until = self.env.now() + timeout;
        while !is_drained() && self.env.now() < until {
            self.env.sleep(DRAIN_INTERVAL).await;
        }
    }

    /// Returns a request's size class, and the transport that carries it.
    pub(super) fn route(&self, to: NodeId, service: usize, request: &Outgoing) -> (SizeClass, &Transport) {
        let message = request.head.message;
        let class = match message {
            core_message::FETCH => self.read_class(service),
            core_message::ABSORB_BATCH => SizeClass::Large,
            _ => SizeClass::of(&request.body),
        };
        // A stopping peer drops its bulk requests, which would leave the outcome of a forwarded update unknown.
        let is_idempotent = || {
            matches!(message, core_message::ABSORB | core_message::ABSORB_BATCH)
                || self.master.services[service].has_large_items
        };
        if class == SizeClass::Small || !is_idempotent() {
            return (class, &self.transport);
        }

        // A relay has little bandwidth, and a stalled connection has none.
        if !self.bulk.is_direct(to) && self.transport.is_direct(to) {
            self.bulk.connect(to);
            return (class, &self.transport);
        }

        // Clients must not depend on the bulk port, which a firewall may block, or on a connection to an earlier process.
        if self
            .bulk
            .run_of(to)
            .is_some_and(|run| self.transport.run_of(to).is_none_or(|current| current == run))
        {
            return (class, &self.bulk);
        }
        self.bulk.connect(to);
        (class, &self.transport)
    }

    fn read_class(&self, service: usize) -> SizeClass {
        if self.master.services[service].has_large_items { SizeClass::Large } else { SizeClass::Small }
    }
}
