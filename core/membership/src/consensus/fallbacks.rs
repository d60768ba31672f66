//! Bounded fallback lists in the cluster state.
//!
//! A partition *lists* its owners and its fallbacks. Invariant: a member that has a row or a hint of a partition is
//! listed by it, or is *draining*. A member drains from the entry that takes it off any list until its release, which
//! it proposes once it holds nothing of a partition that does not list it.
//!
//! So hint discovery, coverage queries and garbage collection need ask only these members. Four rules keep the invariant:
//!
//! 1. A change of a list raises the partition's `ver`, and a member refuses a query with an older one. Otherwise an owner
//!    would ask the old list for its hints, and miss those on a new fallback.
//! 2. All partitions ask a draining member. It may have been down with an old value, and would bring that back after its
//!    tombstone was collected. One flag for each member costs some queries, but needs only one release.
//! 3. A lane refuses writes for a partition that does not list its node. Otherwise a coordinator with an old list could leave
//!    a hint on a released member, which nobody asks again.
//! 4. A release records the store's raised collection count. An older copy of the data directory must then pass the stale
//!    replica check, which keeps no row of an unlisted partition.
//!
//! Rule 1 needs one informed member. If a node and all reachable members of the old list have missed a change, the node does
//! not ask the new fallbacks until gossip brings it. `xtask/scenarios/tests/kv/fallbacks.rs` replays rules 2 to 4.

use super::{
    change::refuse,
    entry::Refusal,
    plan::{DRAINING, FALLBACKS, RELEASED},
    state::{DecidedState, MemberStatus},
};
use crate::ring::{Occupant, Partition, PartitionSlots};
use rondel_proto::{
    id::{Epoch, NodeId, StoreId},
    wire,
};
use std::collections::{BTreeMap, BTreeSet};

/// The highest bound on the fallbacks of a partition.
pub const FALLBACKS_MAX: u8 = 32;

/// The fallbacks of each partition, best first.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct FallbackLists {
    /// The bound. A list is shorter if there are too few members.
    pub(crate) count: u8,
    pub(crate) lists: Vec<Vec<NodeId>>,
}

/// The draining members, each with the epoch at which it was last taken off a list.
#[wire(crate = rondel_proto, released = none)]
struct Draining(BTreeMap<NodeId, Epoch>);

/// The collection count of each store at its last release.
#[wire(crate = rondel_proto, released = none)]
struct Released(BTreeMap<StoreId, u64>);

/// A draining member's report that it holds nothing of the partitions that do not list it.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub struct Release {
    pub member: Occupant,
    /// The epoch since which the member is draining. A later removal from a list invalidates the report.
    pub since: Epoch,
    /// The store's collection count. A copy of the store from before the release has a lower one.
    pub count: u64,
}

impl DecidedState {
    /// Returns the fallback lists, or `None` if every member is a fallback of every partition.
    pub(crate) fn fallback_lists(&self) -> Option<FallbackLists> {
        self.record(FALLBACKS)
    }

    pub(super) fn fallback_count(&self) -> Option<u8> {
        self.fallback_lists().map(|lists| lists.count)
    }

    /// Returns the draining members, each with the epoch at which it was last taken off a list.
    pub(crate) fn draining(&self) -> BTreeMap<NodeId, Epoch> {
        self.record(DRAINING).map(|Draining(nodes)| nodes).unwrap_or_default()
    }

    /// Returns the collection count of each store at its last release. The counts outlast the bound.
    pub(crate) fn released(&self) -> BTreeMap<StoreId, u64> {
        self.record(RELEASED).map(|Released(counts)| counts).unwrap_or_default()
    }

    /// Chooses at most `count` fallbacks for each partition, or lifts the bound. Each partition whose list changes gets a
    /// new `ver`.
    pub(super) fn choose_fallbacks(&mut self, count: Option<u8>) {
        let (before, next) = (self.fallback_lists(), Epoch(self.epoch.0 + 1));
        let Some(count) = count else {
            if before.is_some() {
                self.staged.retain(|staged| !matches!(staged.kind, FALLBACKS | DRAINING));
                self.raise_all_versions();
            }
            return;
        };
        let Some(destined) = self.destined() else { return };
        let mut zones: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
        for member in self.topology.members.iter().filter(|member| member.status == MemberStatus::Valid) {
            zones.entry(&member.zone).or_default().push(member.node);
        }
        let lists: Vec<Vec<NodeId>> = destined
            .iter()
            .map(|(partition, slots)| choose(partition, slots, &zones, count.into()))
            .collect();
        let mut removed = BTreeSet::new();
        let partitions = self.topology.placement.iter_mut().flat_map(|placement| &mut placement.partitions);
        for (index, (partition, list)) in partitions.zip(&lists).enumerate() {
            // The earlier lists are those of the parents if the same entry has split the ring.
            let earlier = before.as_ref().and_then(|it| it.lists.get(index * it.lists.len() / lists.len()));
            partition.ver.0 += u32::from(earlier != Some(list));
            removed.extend(earlier.into_iter().flatten().filter(|node| !list.contains(node)).copied());
        }
        self.set_record(FALLBACKS, Some(&FallbackLists { count, lists }));
        match before {
            Some(_) => self.drain(removed, next),
            None => self.drain_all(next),
        }
    }

    /// Marks the members that own a slot in `before`, and no longer do, as draining since this state's epoch.
    pub(super) fn drain_former_owners(&mut self, before: &Self) {
        let placements = self.topology.placement.as_ref().zip(before.topology.placement.as_ref());
        let Some((now, earlier)) = placements.filter(|_| self.has_record(FALLBACKS)) else { return };
        let mut removed = BTreeSet::new();
        for (partition, slots) in now.iter() {
            let owners = earlier.at(partition.first()).1.slots.iter().flat_map(|slot| slot.write_set());
            removed.extend(owners.filter(|owner| !slots.involves(*owner)).map(|owner| owner.node));
        }
        self.drain(removed, self.epoch);
    }

    /// Marks every member as draining, if the lists are bounded.
    pub(super) fn drain_all(&mut self, since: Epoch) {
        if self.has_record(FALLBACKS) {
            self.drain(self.topology.members.iter().map(|member| member.node).collect(), since);
        }
    }

    fn drain(&mut self, nodes: BTreeSet<NodeId>, since: Epoch) {
        let mut draining = self.draining();
        draining.extend(nodes.into_iter().map(|node| (node, since)));
        self.set_draining(draining);
    }

    fn set_draining(&mut self, mut draining: BTreeMap<NodeId, Epoch>) {
        draining.retain(|node, _| self.member(*node).is_some());
        self.set_record(DRAINING, (!draining.is_empty()).then_some(Draining(draining)).as_ref());
    }

    pub(super) fn release(&mut self, Release { member, since, count }: Release) -> Result<(), Refusal> {
        self.must_know_scale()?;
        let mut draining = self.draining();
        let is_member = self.member(member.node).is_some_and(|known| known.occupant() == member);
        if draining.remove(&member.node) != Some(since) || !is_member {
            return refuse("the fallback lists have changed since the member checked its rows");
        }
        self.set_draining(draining);
        self.note_released([(member.store, count)]);
        Ok(())
    }

    /// Raises the recorded collection counts, and drops those of former members.
    pub(super) fn note_released(&mut self, counts: impl IntoIterator<Item = (StoreId, u64)>) {
        let mut released = self.released();
        for (store, count) in counts {
            let known = released.entry(store).or_default();
            *known = count.max(*known);
        }
        let stores: BTreeSet<StoreId> = self.topology.members.iter().map(|member| member.store).collect();
        released.retain(|store, _| stores.contains(store));
        self.set_record(RELEASED, (!released.is_empty()).then_some(Released(released)).as_ref());
    }
}

/// Returns a partition's fallbacks: the best member of each zone, then the second best of each, and so on. Members are
/// ranked by rendezvous hashing, so a membership change alters few lists.
///
/// Every member computes this when it applies an entry. A different choice therefore needs a new format.
fn choose(
    partition: Partition,
    slots: &PartitionSlots,
    zones: &BTreeMap<&str, Vec<NodeId>>,
    count: usize,
) -> Vec<NodeId> {
    let is_owner = |node: &NodeId| slots.slots.iter().any(|slot| slot.owner.node == *node);
    let (mut chosen, mut of_zone) = (Vec::new(), Vec::new());
    for members in zones.values() {
        of_zone.extend(
            members.iter().filter(|node| !is_owner(node)).map(|node| (score(partition, *node), *node)),
        );
        keep_least(&mut of_zone, count);
        chosen.extend(of_zone.drain(..).enumerate());
    }
    keep_least(&mut chosen, count);
    chosen.into_iter().map(|(_, (_, node))| node).collect()
}

/// Keeps the least `count` items, in ascending order.
fn keep_least<T: Ord>(items: &mut Vec<T>, count: usize) {
    if items.len() > count {
        items.select_nth_unstable(count);
        items.truncate(count);
    }
    items.sort_unstable();
}

/// The rendezvous hash of a member in a partition: the SplitMix64 finalizer over both halves of its id.
fn score(partition: Partition, node: NodeId) -> u64 {
    let bytes = node.0.to_le_bytes();
    let (halves, _) = bytes.as_chunks();
    halves.iter().fold(partition.first().0.swap_bytes(), |hash, half| {
        let mut mixed = (hash ^ u64::from_le_bytes(*half)).wrapping_add(0x9E37_79B9_7F4A_7C15);
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ mixed >> 31
    })
}

#[cfg(test)]
mod tests;
