//! Replication tracking: writes that this node has acknowledged, or is about to, and that an owner does not have yet.

use super::{MAP_SHARDS, Shared};
use dashmap::DashMap;
use rondel_proto::id::{NodeId, Position};
use rustc_hash::FxBuildHasher;
use smallvec::SmallVec;
use std::sync::Arc;

/// A 256th of the ring, whatever the number of partitions.
pub(crate) type Arc256 = u8;

pub(crate) fn arc_of(position: Position) -> Arc256 {
    position.0.to_be_bytes()[0]
}

/// The number of such writes, by owner and 256th of the ring.
#[derive(Debug)]
pub(crate) struct LateWrites(DashMap<(NodeId, Arc256), u32, FxBuildHasher>);

impl Default for LateWrites {
    fn default() -> Self {
        Self(DashMap::with_capacity_and_hasher_and_shard_amount(64, FxBuildHasher, MAP_SHARDS))
    }
}

impl LateWrites {
    /// Returns each owner that lacks writes, with the part of the ring in which it does.
    pub(crate) fn all(&self) -> impl Iterator<Item = (NodeId, Arc256)> {
        self.0.iter().map(|entry| *entry.key())
    }

    fn arrived(&self, of: (NodeId, Arc256)) {
        self.0.remove_if_mut(&of, |_, count| {
            *count -= 1;
            *count == 0
        });
    }
}

/// A guard that counts one write against the owners that it has not reached.
pub(crate) struct Late {
    shared: Arc<Shared>,
    at: Arc256,
    owners: SmallVec<NodeId, 2>,
}

impl Late {
    pub(crate) fn new(shared: &Arc<Shared>, position: Position, owners: SmallVec<NodeId, 2>) -> Self {
        for owner in &owners {
            *shared.requests.late_writes.0.entry((*owner, arc_of(position))).or_default() += 1;
        }
        Self { shared: shared.clone(), at: arc_of(position), owners }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.owners.is_empty()
    }

    /// Stops counting the write against owners for which `is_left` is false.
    pub(crate) fn retain(&mut self, is_left: impl Fn(NodeId) -> bool) {
        for owner in self.owners.iter().filter(|owner| !is_left(**owner)) {
            self.shared.requests.late_writes.arrived((*owner, self.at));
        }
        self.owners.retain(|owner| is_left(*owner));
    }
}

impl Drop for Late {
    fn drop(&mut self) {
        self.retain(|_| false);
    }
}
