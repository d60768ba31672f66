//! Ring events: changes of the partitions and their owners.

use super::ring_view::RingView;
use crate::{
    node::{Cluster, NodeState},
    ring::Partition,
    topology::Topology,
    vnode::Vnode,
};
use std::{fmt, sync::Arc};
use tokio::sync::watch;

/// A stream of the ring's states: see [`Cluster::ring_events`].
pub struct RingEvents {
    topologies: watch::Receiver<Option<Arc<Topology>>>,
    state: watch::Receiver<NodeState>,
    last: Option<RingView>,
}

impl Cluster {
    /// Subscribes to the ring. The first event is its current state, and a slow subscriber skips to the newest.
    #[must_use]
    pub fn ring_events(&self) -> RingEvents {
        RingEvents { topologies: self.shared().topologies(), state: self.state(), last: None }
    }

    /// Returns the ring's partitions in order, or none until the cluster is formed.
    #[must_use]
    pub fn partitions(&self) -> Vec<Partition> {
        self.shared()
            .topology()
            .into_iter()
            .flat_map(|topology| topology.placement().bits.partitions())
            .collect()
    }

    /// Returns the partition of a service's key, or `None` until the cluster is formed.
    #[must_use]
    pub fn partition_of<V: Vnode>(&self, key: impl AsRef<[u8]>) -> Option<Partition> {
        Some(self.shared().topology()?.partition(V::position(key.as_ref())))
    }
}

impl RingEvents {
    /// Waits until a slot has changed or the ring was split. Returns `None` once this node has stopped.
    pub async fn next(&mut self) -> Option<RingView> {
        loop {
            if *self.state.borrow_and_update() == NodeState::Stopped {
                return None;
            }
            let ring = self.topologies.borrow_and_update().as_deref().map(RingView::of);
            if ring.as_ref().map(|ring| &ring.partitions) != self.last.as_ref().map(|last| &last.partitions) {
                self.last.clone_from(&ring);
                return ring;
            }

            let changed = tokio::select! { biased;
                changed = self.state.changed() => changed,
                changed = self.topologies.changed() => changed,
            };
            changed.ok()?;
        }
    }
}

impl fmt::Debug for RingEvents {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("RingEvents").finish_non_exhaustive()
    }
}
