//! Following the decided state: how a request that has met a newer one goes on.

use super::Shared;
use crate::{ring::Partition, sequence::Step, topology::Topology};
use rondel_proto::id::{NodeId, Ver};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// Who knows more is asked again after this long.
const ASK_AGAIN: Duration = Duration::from_millis(300);

impl Shared {
    /// The topology, and every change of it.
    pub(crate) fn topologies(&self) -> watch::Receiver<Option<Arc<Topology>>> {
        self.routing.topology.subscribe()
    }

    /// The topology as soon as its partition is at this `ver`. Another node has shown to know it, and is asked. None if it
    /// does not come in time.
    pub(crate) async fn newer(
        &self,
        partition: Partition,
        ver: Ver,
        ahead: NodeId,
        until: Instant,
    ) -> Option<Arc<Topology>> {
        let mut topologies = self.topologies();
        loop {
            let topology = topologies.borrow_and_update().clone();
            if let Some(topology) = topology.filter(|topology| topology.ver(partition) >= ver) {
                return Some(topology);
            }
            let now = self.env.now();
            if now >= until {
                return None;
            }
            if ahead != self.me {
                // Without a node to ask, the topology comes as it comes to everybody.
                let _ = self.routing.peers_ahead.send(ahead);
            }
            let _ = self.env.timeout_at(until.min(now + ASK_AGAIN), topologies.changed()).await;
        }
    }

    /// Wants these steps decided. They are proposed again by whoever has the evidence, as long as it holds.
    pub(crate) fn propose_steps(&self, steps: Vec<Step>) {
        // The node has ended otherwise.
        let _ = self.routing.proposed_steps.send(steps);
    }
}
