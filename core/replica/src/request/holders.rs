//! The members that a query about hints or writes in flight must reach.
//!
//! With bounded fallback lists, a query about some partitions goes only to their holders, and names the `ver` of each
//! partition. A member that knows a newer one refuses, since the partition may have gained a holder that was not asked.
//!
//! A node whose own lists may be out of date asks all members: after its start, a stall or an absence, and for a rebuild.

use crate::{
    reply::{Failure, FailureCode},
    ring::Partition,
    topology::Topology,
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_proto::id::{NodeId, Position};
use std::collections::BTreeSet;

/// A query about more partitions than this goes to all members, so that its body stays small.
const PARTITIONS_MAX: usize = 256;

/// The recipients of a query, this node among them or not.
pub struct Holders {
    pub nodes: BTreeSet<NodeId>,
    /// The first position and the `ver` of each partition. Empty if all members are asked.
    pub versions: Bytes,
}

impl Holders {
    pub(super) fn all(topology: &Topology) -> Self {
        Self { nodes: topology.members.keys().copied().collect(), versions: Bytes::new() }
    }

    /// Returns the holders of these partitions. An empty list says nothing about where the result is used, and so stands
    /// for the whole ring.
    pub fn of(topology: &Topology, partitions: &[Partition]) -> Self {
        let is_foreign = |partition: &Partition| partition.bits() != topology.placement().bits;
        if !(1..=PARTITIONS_MAX).contains(&partitions.len()) || partitions.iter().any(is_foreign) {
            return Self::all(topology);
        }
        let nodes = topology.holders(partitions);
        let named = if nodes.len() < topology.members.len() { partitions } else { &[] };
        Self { nodes, versions: encode_versions(topology, named) }
    }
}

/// Encodes the first position and the `ver` of each partition, for [`check_versions`].
pub(super) fn encode_versions(topology: &Topology, partitions: &[Partition]) -> Bytes {
    let mut versions = BytesMut::new();
    for partition in partitions {
        versions.put_u64_le(partition.first().0);
        versions.put_u32_le(topology.ver(*partition).0);
    }
    versions.freeze()
}

/// Refuses a query if this node knows a newer `ver` of one of its partitions.
pub fn check_versions(topology: &Topology, mut versions: Bytes) -> Result<(), Failure> {
    while let (Ok(first), Ok(ver)) = (versions.try_get_u64_le(), versions.try_get_u32_le()) {
        if topology.ver(topology.partition(Position(first))).0 > ver {
            return Err(Failure::because(
                FailureCode::NotReady,
                "the partition's fallbacks may have changed",
            ));
        }
    }
    Ok(())
}
