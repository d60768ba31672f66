//! The condition of each member's store, and its effect on writes.
//!
//! A node whose disk hangs refuses writes as one with a full disk does: another owner coordinates, and a fallback keeps
//! the hint. It does so only while a peer can store writes, or a stall of shared storage would turn slow writes into
//! failed ones.
//!
//! The node stays up for the failure detector, but a sloppy quorum of up to a majority counts it as down. Suppose that
//! of three nodes, B hangs and C is down. Every write would wait for B, although killing B would let A acknowledge it.

use super::{Reach, Shared};
use crate::{
    membership::gossip::Address,
    quorum::Quorum,
    reply::{Failure, FailureCode},
    topology::Topology,
};
use rondel_proto::{id::NodeId, wire};
use std::sync::atomic::Ordering::Relaxed;

/// The shape of the gossiped facts is fixed, so each condition travels as the address of this listener.
const LISTENER: &str = "store-condition";

/// What a member tells the others about its store.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, Default, PartialEq, Eq)]
pub struct StoreCondition {
    pub is_hung: bool,
    pub is_full: bool,
    /// The store has lost rows or registers, and has not fetched them yet.
    pub is_rebuilding: bool,
    /// The store is known to have an item with an `n_val` of 1.
    pub has_sole_replicas: bool,
    /// The store is known to have no such item. Release 0.1.5 says so only while automatic replacement is on.
    pub is_replaceable: bool,
}

impl StoreCondition {
    pub fn from_gossip(addrs: &[Address]) -> Self {
        let mut condition = Self::default();
        for (name, holds) in condition.flags() {
            *holds = addrs.iter().any(|address| address.listener == LISTENER && address.addr == name);
        }
        condition
    }

    pub fn to_gossip(mut self) -> Vec<Address> {
        let holding = self.flags().into_iter().filter(|(_, holds)| **holds);
        holding.map(|(name, _)| Address { listener: LISTENER.into(), addr: name.into() }).collect()
    }

    /// Returns whether the store has an item with an `n_val` of 1, if that is known.
    pub fn sole_replicas(self) -> Option<bool> {
        (self.has_sole_replicas || self.is_replaceable).then_some(self.has_sole_replicas)
    }

    pub fn accepts_writes(self) -> bool {
        !self.is_hung && !self.is_full
    }

    fn flags(&mut self) -> [(&'static str, &mut bool); 5] {
        [
            ("hung", &mut self.is_hung),
            ("full", &mut self.is_full),
            ("rebuilding", &mut self.is_rebuilding),
            ("sole-replicas", &mut self.has_sole_replicas),
            ("replaceable", &mut self.is_replaceable),
        ]
    }
}

impl Shared {
    /// Whether this node refuses durable writes because its disk hangs. If no peer can store them, they rather wait for it.
    pub fn refuses_durable_writes(&self) -> bool {
        self.lifecycle.is_disk_hung.load(Relaxed) && self.writable_peers(1) == 1
    }

    /// Returns the most distinct nodes that a write must reach. A sloppy quorum of up to a majority counts a member whose
    /// disk hangs as down.
    pub(crate) fn nodes_to_reach(&self, service: usize, quorum: Quorum, reach: &Reach) -> u8 {
        let need = quorum.need.max(quorum.durable);
        if quorum.strict || need > quorum.n / 2 + 1 || !self.master.services[service].is_durable() {
            return need;
        }

        let own = u8::from(!self.lifecycle.is_disk_hung.load(Relaxed));
        match own + reach.peers_without_hung_disks(need) {
            // No node has stepped aside, so the write waits for all of them.
            0 => need,
            able => need.min(able),
        }
    }

    /// Whether a member has stepped aside because its disk hangs.
    pub(crate) fn has_hung_disk(&self, reach: &Reach, node: NodeId) -> bool {
        if node == self.me {
            self.lifecycle.is_disk_hung.load(Relaxed)
        } else {
            reach.peer_has_hung_disk(node)
        }
    }

    /// Counts the peers that can store writes, up to `limit`.
    pub(crate) fn writable_peers(&self, limit: usize) -> usize {
        self.peers().values().filter(|peer| peer.up && peer.store.accepts_writes()).take(limit).count()
    }

    /// Returns the members that are up but can't store writes, each with a failure that names it and the cause.
    pub(crate) fn disk_failures(&self, topology: &Topology) -> Vec<(NodeId, Failure)> {
        let peers = self.peers();
        let others = peers.iter().filter(|(_, peer)| peer.up).map(|(node, peer)| (*node, peer.store));
        let members = others.chain([(self.me, *self.lifecycle.store.borrow())]);

        let failure = |(node, store): (NodeId, StoreCondition)| {
            let (code, state) = if store.is_full {
                (FailureCode::NoRoom, "is full")
            } else {
                (FailureCode::StoreFailed, "hangs")
            };
            (node, Failure::because(code, format!("the disk of {} {state}", topology.name_of(node))))
        };
        members.filter(|(_, store)| !store.accepts_writes()).map(failure).collect()
    }
}
