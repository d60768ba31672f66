//! The steps of a graceful stop that keep other nodes' requests from failing.
//!
//! A node that simply closed its connections would leave the outcome of forwarded writes unknown, and its peers would
//! wait for it until their failure detectors had marked it down. Each step has a timeout, so no peer can prevent a stop.
//!
//! 1. The node announces that it avoids coordination, and waits for the members' acknowledgements.
//! 2. It refuses forwarded operations as not run, so their senders try the next owner. It finishes the updates, Paxos rounds
//!    and transactions that it has accepted, and delivers its hints. Meanwhile it still serves as a replica.
//! 3. It refuses all requests for data, and announces that it has no services, so its peers mark it down. Each peer then
//!    confirms that it has no request in flight to the node, since a delayed write would be lost with the connection.

use crate::{node::Node, reply::Outcome};
use futures_util::future::join_all;
use rondel_proto::{Wire as _, id::NodeId, message};
use std::time::Duration;

/// How long a stopping node waits at each step.
const STEP_MAX: Duration = Duration::from_secs(2);
/// How often a stopping node checks whether it has delivered its hints.
const HINTS_INTERVAL: Duration = Duration::from_millis(20);

/// Asks a peer to reply once it has no request in flight to the sender.
#[message(id = 140, crate = rondel_proto, released = none)]
pub(crate) struct DrainRequests {}

impl Node {
    /// Leaves coordination to the other owners, and finishes what this node has accepted. Returns the peers that have
    /// acknowledged the announcement.
    pub(super) async fn stop_coordinating(&self) -> Vec<NodeId> {
        if !self.answers_members() || *self.shared.lifecycle.left.borrow() {
            return Vec::new();
        }

        let informed = self.announce(self.shared.peers().keys().copied().collect()).await;
        let finished = async {
            self.shared.lifecycle.coordination.finish().await;
            // Hints that stay on a stopped node can make listings fail until it returns.
            while self.shared.topology().is_some_and(|topology| self.shared.expedite_hints(&topology)) {
                self.shared.env.sleep(HINTS_INTERVAL).await;
            }
        };
        let _ = self.shared.env.timeout(STEP_MAX, finished).await;
        informed
    }

    /// Makes `peers` mark this stopped node down, and waits until their last requests to it have been answered.
    pub(super) async fn drain_peers(&self, peers: Vec<NodeId>) {
        let drained = async {
            let informed = self.announce(peers).await;
            // A peer of an earlier release refuses, and only the transport's own drain covers its requests.
            join_all(informed.into_iter().map(|peer| self.ask_within(peer, &DrainRequests {}, STEP_MAX)))
                .await;
        };
        let _ = self.shared.env.timeout(STEP_MAX, drained).await;
    }

    pub(crate) async fn on_drain_requests(&self, from: NodeId) -> Outcome {
        self.shared.drain_requests_to(from, STEP_MAX).await;
        Ok(().encode())
    }

    /// Pushes this node's facts to those of `peers` that are up, and returns the ones that have acknowledged them.
    pub(super) async fn announce(&self, mut peers: Vec<NodeId>) -> Vec<NodeId> {
        let statuses = self.shared.peers();
        peers.retain(|peer| statuses.get(peer).is_some_and(|status| status.up));
        if peers.is_empty() {
            return peers;
        }

        self.health.set_own(self.own_facts(), self.batches());
        let delta = &self.health.own_delta();
        let pushes = peers
            .into_iter()
            .map(|peer| async move { self.ask_within(peer, delta, STEP_MAX).await.is_ok().then_some(peer) });
        join_all(pushes).await.into_iter().flatten().collect()
    }
}
