//! What ring-aware clients need from a node: the owners of all slots, and the addresses of their client listeners.
//!
//! Addresses travel by gossip, so they may change with each start. They only let a client save a hop.

use crate::{
    membership::gossip::Address,
    node::{Cluster, Node},
};
use rondel_proto::id::{Epoch, Lineage, NodeId};
use std::collections::BTreeMap;

/// The owners of all slots, with their addresses for clients.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Routes {
    /// The id of the consensus log.
    pub lineage: Lineage,
    /// The epoch of the cluster state that this was taken from.
    pub epoch: Epoch,
    /// How many top bits of a position select its partition.
    pub bits: u8,
    /// The slots of each partition.
    pub replicas: u8,
    /// All members.
    pub members: Vec<RouteMember>,
    /// For each partition and then each slot, its owner's index in `members`; `None` if the owner was removed.
    pub owners: Vec<Option<u16>>,
}

/// A member, as a destination of client requests.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RouteMember {
    /// The member's name.
    pub name: String,
    /// The member's zone.
    pub zone: String,
    /// The address that it [advertises](Cluster::advertise), if this node knows one.
    pub address: Option<String>,
    /// Whether it is up, serves, and is not leaving.
    pub is_available: bool,
}

impl Cluster {
    /// Tells all members the `host:port` at which clients reach this node's listener of that name, until the node
    /// stops. All of a node's addresses must fit in a few kilobytes.
    pub fn advertise(&self, listener: &str, address: &str) {
        let mut advertised = self.0.advertised.lock();
        advertised.retain(|known| known.listener != listener);
        advertised.push(Address { listener: listener.to_owned(), addr: address.to_owned() });
        self.0.shared.peers.gossip_due.notify_one();
    }

    /// Returns the id of the consensus log that this node follows. `None` while it serves no requests.
    #[must_use]
    pub fn serving_lineage(&self) -> Option<Lineage> {
        self.0.shared.topology_for_requests().ok().map(|topology| topology.lineage)
    }

    /// Returns the owners of all slots, with the addresses that they advertise for `listener`. `None` while this node
    /// serves no requests. The cost is proportional to the number of slots.
    #[must_use]
    pub fn routes(&self, listener: &str) -> Option<Routes> {
        let shared = &self.0.shared;
        let topology = shared.topology_for_requests().ok()?;
        let indexes: BTreeMap<NodeId, u16> = topology.members.keys().copied().zip(0..u16::MAX).collect();
        let placement = topology.placement();
        let slots = placement.partitions.iter().flat_map(|partition| &partition.slots);
        Some(Routes {
            lineage: topology.lineage,
            epoch: topology.epoch,
            bits: placement.bits.get(),
            replicas: topology.replicas(),
            members: self.members_of(&topology, listener),
            owners: slots.map(|slot| indexes.get(&slot.owner.node).copied()).collect(),
        })
    }

    /// Returns only the members of [`Cluster::routes`], at a cost proportional to their number.
    #[must_use]
    pub fn route_members(&self, listener: &str) -> Vec<RouteMember> {
        self.0.shared.topology().map(|topology| self.members_of(&topology, listener)).unwrap_or_default()
    }

    fn members_of(&self, topology: &crate::topology::Topology, listener: &str) -> Vec<RouteMember> {
        let shared = &self.0.shared;
        let (peers, facts) = (shared.peers(), self.0.health.facts());
        let members = topology.members.iter().map(|(node, member)| {
            let facts = facts.get(node);
            let address = facts.and_then(|facts| facts.addrs.iter().find(|known| known.listener == listener));
            let is_up = *node == shared.me || peers.get(node).is_some_and(|peer| peer.up);
            RouteMember {
                name: member.name.clone(),
                zone: member.zone.clone(),
                address: address.map(|address| address.addr.clone()),
                is_available: member.valid && is_up && facts.is_some_and(|facts| !facts.services.is_empty()),
            }
        });
        members.collect()
    }
}

impl Node {
    /// Returns the addresses that this node gossips.
    pub(crate) fn advertised(&self) -> Vec<Address> {
        self.advertised.lock().clone()
    }
}
