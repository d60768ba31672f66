//! Finds the members that lack a message, during a rolling upgrade.

use super::Service;
use crate::{dispatch::Shared, topology::Topology, vnode::Vnode};
use rondel_proto::{Message, id::NodeId};

impl<V: Vnode> Service<V> {
    /// Returns the name of a connected member whose program lacks the message `M`, as during a rolling upgrade.
    #[doc(hidden)]
    #[must_use]
    pub fn member_without<M: Message>(&self) -> Option<String> {
        let message = (self.shared.master.services[self.index].code, M::ID);
        let topology = self.shared.topology()?;

        let peer = self.shared.members_without(&topology, message).next();
        peer.map(|node| topology.name_of(node))
    }
}

impl Shared {
    /// Returns the connected members whose program lacks a message, which is given with its service's code.
    pub(crate) fn members_without(
        &self,
        topology: &Topology,
        message: (u32, u16),
    ) -> impl Iterator<Item = NodeId> {
        topology.members.keys().copied().filter(move |node| {
            *node != self.me
                && self.transport.run_of(*node).is_some()
                && self.transport.run_that_knows(*node, message).is_none()
        })
    }
}
