//! Ring inspection: read-only views of the placement and of a key's preference list.

use crate::{
    node::{Cluster, Operator},
    ring::{Phase, Use},
    topology::Topology,
    vnode::{Vnode, service_code},
};
use rondel_proto::id::{Epoch, NodeId};

/// The committed placement of all slots.
#[doc(alias = "placement")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RingView {
    /// The epoch of the cluster state that this was taken from.
    pub epoch: Epoch,
    /// The slots, indexed by partition and then by slot number.
    pub partitions: Vec<Vec<SlotView>>,
}

/// The ownership of one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotView {
    /// The owner. In [`Phase::Fill`] it is the node whose store is lost.
    pub owner: NodeId,
    /// The next owner. It is committed before handoff begins, while the slot is still [`Phase::Stable`].
    pub next: Option<NodeId>,
    /// The phase of the slot's ownership handoff.
    pub phase: Phase,
}

/// An entry of a key's active preference list: the node that currently serves one slot.
#[doc(alias = "preference list")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedSlot {
    /// The partition of the key.
    pub partition: u16,
    /// The node.
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    /// Whether the node owns the slot. Otherwise it is a fallback.
    pub is_owner: bool,
}

impl Cluster {
    /// Returns the active preference list for a key's first `n` slots, as this node sees it. Empty until the cluster is
    /// formed.
    #[doc(alias = "preference list")]
    #[doc(alias = "preflist")]
    #[must_use]
    pub fn serves_key<V: Vnode>(&self, key: &[u8], n: u8) -> Vec<ServedSlot> {
        let shared = &self.0.shared;
        let Some(topology) = shared.topology() else { return Vec::new() };
        let code = service_code(V::NAME);
        let reach = shared.reach(code);
        let up = |node| reach.up(node) && (node != shared.me || shared.master.service(code).is_some());
        let partition = topology.partition(V::position(key));
        let list = topology.preference_list(partition).active(n.into(), Use::Read, up);
        let slot = |slot: u8| {
            let serving = list.entries().iter().find(|entry| entry.slots() >> slot & 1 == 1)?;
            Some(ServedSlot {
                partition: partition.index(),
                node: serving.node,
                name: topology.members.get(&serving.node)?.name.clone(),
                is_owner: serving.owned >> slot & 1 == 1,
            })
        };
        (0..n).filter_map(slot).collect()
    }

    /// Returns the number of slots per partition, which is the largest replication factor. `None` while this node is
    /// not ready.
    #[doc(alias = "replication factor")]
    #[must_use]
    pub fn replicas(&self) -> Option<u8> {
        self.0.shared.topology_for_requests().ok().map(|topology| topology.replicas())
    }

    /// Returns the placement as this node knows it, or `None` until the cluster is formed.
    #[must_use]
    pub fn ring(&self) -> Option<RingView> {
        self.0.shared.topology().as_deref().map(RingView::of)
    }
}

impl RingView {
    pub(super) fn of(topology: &Topology) -> Self {
        let partitions = (0..).zip(&topology.placement().partitions).map(|(partition, entries)| {
            let slots = (0..).zip(&entries.slots).map(|(slot, entry)| SlotView {
                owner: entry.owner.node,
                next: entry
                    .next
                    .map(|next| next.node)
                    .or_else(|| topology.target().get(&(partition, slot)).copied()),
                phase: entry.phase,
            });
            slots.collect()
        });
        Self { epoch: topology.epoch, partitions: partitions.collect() }
    }
}

impl Operator<'_> {
    /// Returns the committed format of the cluster state, which every member can read, or `None` until the cluster is
    /// formed.
    #[must_use]
    pub fn state_format(self) -> Option<u32> {
        Some(self.0.shared.topology()?.format())
    }
}
