//! The possible holders of a partition's rows and hints.
//!
//! By default they are all members. With bounded fallback lists, they are the partition's owners, its fallbacks, and
//! the members that are draining.

use super::Topology;
use crate::{
    consensus::DecidedState,
    ring::{Arcs, Partition},
};
use rondel_proto::id::{Epoch, NodeId, StoreId};
use std::collections::{BTreeMap, BTreeSet};

/// The bounded fallback lists of a topology.
#[derive(Debug, Clone)]
pub(super) struct Bound {
    count: u8,
    /// For each partition, its fallbacks and then its owners.
    listed: Vec<Vec<NodeId>>,
    draining: BTreeMap<NodeId, Epoch>,
    /// For each member, the ranges of this node's partitions that list it.
    neighbours: BTreeMap<NodeId, Arcs>,
}

impl Topology {
    /// Restricts the preference lists to the fallbacks that `state` lists, if it bounds them.
    pub(super) fn bound_as_in(&mut self, state: &DecidedState) {
        self.released = state.released();
        let Some(stored) = state.fallback_lists().filter(|it| it.lists.len() == self.lists.len()) else {
            return;
        };
        let (mut listed, mut neighbours) = (stored.lists, BTreeMap::<NodeId, Arcs>::new());
        for (((partition, slots), nodes), list) in self.placement.iter().zip(&mut listed).zip(&mut self.lists)
        {
            // The owner of a slot beyond a key's `n_val` is a fallback for that key.
            for owner in slots.slots.iter().flat_map(|slot| slot.write_set()) {
                if !nodes.contains(&owner.node) {
                    nodes.push(owner.node);
                }
            }
            list.restrict_to(nodes.iter().copied());
            if slots.involves(self.me) {
                nodes.iter().for_each(|node| neighbours.entry(*node).or_default().add(Arcs::of(partition)));
            }
        }
        self.bound = Some(Bound { count: stored.count, listed, draining: state.draining(), neighbours });
    }

    /// Returns the bound on each partition's fallbacks, if there is one.
    #[doc(hidden)]
    pub fn fallback_count(&self) -> Option<u8> {
        self.bound.as_ref().map(|bound| bound.count)
    }

    /// Returns the members that may hold data of partitions that do not list them.
    #[doc(hidden)]
    pub fn draining(&self) -> impl Iterator<Item = NodeId> {
        self.bound.iter().flat_map(|bound| bound.draining.keys().copied())
    }

    /// Returns the epoch at which a draining member was last taken off a list.
    #[doc(hidden)]
    pub fn draining_since(&self, node: NodeId) -> Option<Epoch> {
        self.bound.as_ref()?.draining.get(&node).copied()
    }

    /// Returns the collection count of each store at its last release.
    #[doc(hidden)]
    pub fn released(&self) -> &BTreeMap<StoreId, u64> {
        &self.released
    }

    /// Whether this node may accept writes for a partition, as an owner or a fallback.
    #[doc(hidden)]
    pub fn is_listed(&self, partition: Partition) -> bool {
        self.bound.as_ref().is_none_or(|bound| bound.listed[self.index_of(partition)].contains(&self.me.node))
    }

    /// Returns the members that may hold rows or hints of any of these partitions.
    #[doc(hidden)]
    pub fn holders(&self, partitions: &[Partition]) -> BTreeSet<NodeId> {
        let Some(bound) = &self.bound else { return self.members.keys().copied().collect() };
        let listed = partitions.iter().flat_map(|partition| &bound.listed[self.index_of(*partition)]);
        // A draining member may still hold hints or rows of a partition that no longer lists it.
        let draining = bound.draining.keys();
        listed.chain(draining).copied().filter(|node| self.members.contains_key(node)).collect()
    }

    /// Returns the ranges in which a member may hold hints for this node.
    #[doc(hidden)]
    pub fn ranges_shared_with(&self, node: NodeId) -> Arcs {
        match &self.bound {
            Some(bound) if !bound.draining.contains_key(&node) => {
                bound.neighbours.get(&node).copied().unwrap_or_default()
            }
            _ => Arcs::ALL,
        }
    }

    /// Returns the ranges of this node's partitions that may have holders which they lacked in `before`.
    #[doc(hidden)]
    pub fn ranges_with_new_holders(&self, before: &Self) -> Arcs {
        match (&before.bound, &self.bound) {
            (None, _) => Arcs::NONE,
            (Some(_), Some(_)) if before.lineage == self.lineage => {
                let mine = self.placement.written_by(self.me).map(|(partition, _)| partition);
                let changed = mine.filter(|partition| before.ver(*partition) != self.ver(*partition));
                let mut ranges = Arcs::NONE;
                changed.for_each(|partition| ranges.add(Arcs::of(partition)));
                ranges
            }
            (Some(_), _) => Arcs::ALL,
        }
    }
}
