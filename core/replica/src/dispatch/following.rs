//! Topology updates: lets a request wait for a newer cluster state that a peer has revealed.

use super::Shared;
use crate::{consensus::Step, env::wake_in_order, ring::Partition, topology::Topology};
use rondel_proto::id::{NodeId, Ver};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// Pause before the peer that is ahead is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(300);

impl Shared {
    /// Subscribes to the topology.
    pub fn topologies(&self) -> watch::Receiver<Option<Arc<Topology>>> {
        self.routing.topology.subscribe()
    }

    /// Whether a loss of rows may concern registers, including those of a type that this program lacks.
    pub fn may_hold_registers(&self, topology: &Topology) -> bool {
        topology.registers().is_some() || self.master.register_services().next().is_some()
    }

    /// Waits until the cluster has enabled registers.
    pub async fn until_registers_are_used(&self) {
        let are_used =
            |topology: &Option<Arc<Topology>>| topology.as_ref().is_some_and(|it| it.registers().is_some());
        // This node holds the sender, so the channel stays open.
        let _ = wake_in_order(self.topologies().wait_for(are_used)).await.map(drop);
    }

    /// Waits for a topology in which `partition` has reached `ver` or was split, and requests it from the node
    /// `ahead`. Returns `None` if it has not arrived by `until`.
    pub async fn newer(
        &self,
        partition: Partition,
        ver: Ver,
        ahead: NodeId,
        until: Instant,
    ) -> Option<Arc<Topology>> {
        let mut topologies = self.topologies();
        loop {
            let topology = topologies.borrow_and_update().clone();
            let is_newer =
                |it: &Arc<Topology>| it.placement().slots(partition).is_none_or(|slots| slots.ver >= ver);
            if let Some(topology) = topology.filter(is_newer) {
                return Some(topology);
            }
            let now = self.env.now();
            if now >= until {
                return None;
            }
            if ahead != self.me {
                // If this fails, the topology still arrives in the usual way.
                let _ = self.routing.peers_ahead.send(ahead);
            }
            let _ =
                self.env.timeout_at(until.min(now + ASK_AGAIN), wake_in_order(topologies.changed())).await;
        }
    }

    /// Proposes ownership handoff steps to consensus. The caller must propose them again until they take effect.
    pub(crate) fn propose_steps(&self, steps: Vec<Step>) {
        // This fails only if the node has stopped.
        let _ = self.routing.proposed_steps.send(steps);
    }
}
