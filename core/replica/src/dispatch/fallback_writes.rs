//! Sloppy quorum tracking: writes in flight that this node sends to a fallback because it considered an owner down.
//! Hints for that owner will follow.

use super::{MAP_SHARDS, Shared};
use dashmap::DashMap;
use rondel_proto::id::NodeId;
use rustc_hash::FxBuildHasher;
use std::sync::Arc;

/// The number of writes in flight that bypass each owner.
#[derive(Debug)]
pub(crate) struct FallbackWrites(DashMap<NodeId, u32, FxBuildHasher>);

impl Default for FallbackWrites {
    fn default() -> Self {
        Self(DashMap::with_capacity_and_hasher_and_shard_amount(0, FxBuildHasher, MAP_SHARDS))
    }
}

impl FallbackWrites {
    pub(crate) fn has(&self, owner: NodeId) -> bool {
        self.0.contains_key(&owner)
    }
}

/// A guard that counts one write as bypassing some owners, until it is dropped.
pub(crate) struct Without {
    shared: Arc<Shared>,
    owners: Vec<NodeId>,
}

impl Without {
    pub(crate) fn new(shared: &Arc<Shared>, owners: Vec<NodeId>) -> Self {
        let mut without = Self { shared: shared.clone(), owners: Vec::new() };
        without.add(owners);
        without
    }

    /// Adds owners that the write bypasses.
    pub(crate) fn add(&mut self, mut owners: Vec<NodeId>) {
        for owner in &owners {
            *self.shared.requests.fallback_writes.0.entry(*owner).or_default() += 1;
        }
        self.owners.append(&mut owners);
    }
}

impl Drop for Without {
    fn drop(&mut self) {
        for owner in &self.owners {
            self.shared.requests.fallback_writes.0.remove_if_mut(owner, |_, count| {
                *count -= 1;
                *count == 0
            });
        }
    }
}
