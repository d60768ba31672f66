//! Who owns which slot, as decided: for people who want to see it.

use super::Cluster;
use crate::{
    ring::{Phase, Use},
    vnode::Vnode,
};
use rondel_proto::id::{Epoch, NodeId};

/// The slots of a ring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RingView {
    /// Which entry of the decided sequence it was.
    pub epoch: Epoch,
    /// The slots of each partition, both in order.
    pub partitions: Vec<Vec<SlotView>>,
}

/// A slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotView {
    /// The owner; in [`Phase::Fill`] the one whose store is gone.
    pub owner: NodeId,
    /// Who is to own it. That is decided before the slot begins to move, while it is still [`Phase::Stable`].
    pub next: Option<NodeId>,
    /// How far the move has got.
    pub phase: Phase,
}

/// Who serves a slot of a key at this moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedSlot {
    /// The partition of the key.
    pub partition: u16,
    /// The node.
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    /// Whether it owns the slot. If not, it stands in for the owner.
    pub is_owner: bool,
}

impl Cluster {
    /// Who would serve a request for a key now, for each of its first `n` slots, as this node sees it; nothing until the
    /// cluster is formed.
    #[must_use]
    pub fn serves_key<V: Vnode>(&self, key: &[u8], n: u8) -> Vec<ServedSlot> {
        let shared = &self.0.shared;
        let Some(topology) = shared.topology() else { return Vec::new() };
        let (peers, me) = (shared.peers(), shared.me);
        let up = |node: NodeId| node == me || peers.get(&node).is_some_and(|peer| peer.up);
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

    /// How many slots each partition has: the most copies that a key can have. Nothing while this node takes no requests.
    #[must_use]
    pub fn replicas(&self) -> Option<u8> {
        self.0.shared.topology_for_requests().ok().map(|topology| topology.replicas())
    }

    /// Who owns which slot, as far as this node knows; nothing until the cluster is formed.
    #[must_use]
    pub fn ring(&self) -> Option<RingView> {
        let topology = self.0.shared.topology()?;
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
        Some(RingView { epoch: topology.epoch, partitions: partitions.collect() })
    }
}
