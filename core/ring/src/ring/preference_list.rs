//! Preference lists [Dynamo §4.3]: the owners of a partition in slot order, followed by the fallbacks for those that
//! are down.
//!
//! A [`PreferenceList`] is built once per partition and `ver`. An [`ActiveList`] applies the failure detector's current view
//! to it. Each node appears once, with all slots that it serves, so one message per node suffices. Unless the list is strict,
//! every slot is served as long as any node is up.
//!
//! Fallbacks in zones without a live occupant come first, and rendezvous hashing orders them further. Coordinators that agree
//! on which nodes are up thus choose the same fallback.

use super::{Occupant, Partition, PartitionSlots, REPLICAS_MAX, SlotEntry, position::leading_u64};
use rondel_proto::id::{NodeId, Ver};
use smallvec::SmallVec;
use std::{
    borrow::Cow,
    sync::{Arc, OnceLock},
};

/// A member of the cluster, as far as preference lists need it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RingMember<'a> {
    /// The member's node id.
    pub node: NodeId,
    /// The member's failure domain.
    pub zone: &'a str,
    /// Whether the member may be a fallback: it is valid and has the catalog. Other members only contribute their
    /// zones.
    pub may_stand_in: bool,
}

/// The kind of request that an active list is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Use {
    /// Every slot's whole write set.
    Write,
    /// Every slot's read node; a slot that is being filled has none.
    Read,
}

/// A replica that a request must cover: one member of a slot's write set, or the slot's read node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seat {
    /// The slot's number.
    pub slot: u8,
    /// The occupant. An acknowledgement from the same node with another store does not cover the seat.
    pub member: Occupant,
}

/// A node in an active list, with bit masks of the slots that it serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Serving {
    /// The node's id.
    pub node: NodeId,
    /// The slots that it serves as a member of their write set (or as their read node).
    pub owned: u16,
    /// The slots that it serves as a fallback, and stores hints for.
    pub stand_in: u16,
}

impl Serving {
    /// All slots that it serves.
    #[must_use]
    pub fn slots(&self) -> u16 {
        self.owned | self.stand_in
    }
}

/// The active preference list: the nodes that receive a request. Owners come first, in slot order, then fallbacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveList {
    partition: Partition,
    ver: Ver,
    n: u8,
    seats: SmallVec<Seat, 3>,
    entries: SmallVec<Serving, 3>,
}

impl ActiveList {
    /// Returns the list's partition.
    #[must_use]
    pub fn partition(&self) -> Partition {
        self.partition
    }

    /// Returns the partition version from which the list was built.
    #[must_use]
    pub fn ver(&self) -> Ver {
        self.ver
    }

    /// Returns N, the number of slots that the list covers.
    #[must_use]
    pub fn n(&self) -> u8 {
        self.n
    }

    /// Returns the nodes: owners first, then fallbacks.
    #[must_use]
    pub fn entries(&self) -> &[Serving] {
        &self.entries
    }

    /// Returns the seats to cover, in slot order. A moving slot has two seats in a list for writes.
    #[must_use]
    pub fn seats(&self) -> &[Seat] {
        &self.seats
    }

    /// Returns a node's entry, if it is in the list.
    #[must_use]
    pub fn entry(&self, node: NodeId) -> Option<&Serving> {
        self.entries.iter().find(|entry| entry.node == node)
    }

    /// Returns the bit mask of the slots that no node serves.
    #[must_use]
    pub fn unserved(&self) -> u16 {
        let all = self.seats.iter().fold(0, |slots, seat| slots | 1 << seat.slot);
        all & !self.entries.iter().fold(0, |slots, entry| slots | entry.slots())
    }

    fn serve(&mut self, node: NodeId) -> &mut Serving {
        let known = self.entries.iter().position(|entry| entry.node == node);
        let index = known.unwrap_or_else(|| {
            self.entries.push(Serving { node, owned: 0, stand_in: 0 });
            self.entries.len() - 1
        });
        &mut self.entries[index]
    }

    /// Returns the listed node that serves the fewest slots, preferring one that does not serve `slot` yet.
    fn serves_again(&self, slot: u8, excluding: &[NodeId]) -> Option<NodeId> {
        let free = self.entries.iter().filter(|entry| !excluding.contains(&entry.node));
        let burden = |entry: &&Serving| (entry.slots() >> slot & 1, entry.slots().count_ones());
        free.min_by_key(burden).map(|entry| entry.node)
    }
}

/// The preference list of a partition: its slots, and all fallbacks in order.
#[derive(Debug, Clone)]
pub struct PreferenceList {
    partition: Partition,
    ver: Ver,
    slots: Vec<SlotEntry>,
    roster: Arc<Roster>,
    /// The possible fallbacks in rendezvous order, as indexes into the roster. Computed when an owner first fails.
    order: OnceLock<Vec<u32>>,
}

impl PartialEq for PreferenceList {
    fn eq(&self, other: &Self) -> bool {
        (self.partition, self.ver, &self.slots, &self.roster)
            == (other.partition, other.ver, &other.slots, &other.roster)
            && self.fallbacks().eq(other.fallbacks())
    }
}

impl Eq for PreferenceList {}

/// The members of a cluster, sorted by id. The preference lists of all partitions share it.
#[derive(Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Roster(Vec<RosterEntry>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RosterEntry {
    node: NodeId,
    zone: usize,
    may_stand_in: bool,
}

impl Roster {
    #[doc(hidden)]
    pub fn new(members: &[RingMember<'_>]) -> Self {
        let mut zones: Vec<&str> = members.iter().map(|member| member.zone).collect();
        zones.sort_unstable();
        zones.dedup();
        let entry = |member: &RingMember<'_>| RosterEntry {
            node: member.node,
            zone: zones.partition_point(|zone| *zone < member.zone),
            may_stand_in: member.may_stand_in,
        };
        let mut entries: Vec<RosterEntry> = members.iter().map(entry).collect();
        entries.sort_by_key(|entry| entry.node);
        entries.dedup_by_key(|entry| entry.node);
        Self(entries)
    }

    fn index_of(&self, node: NodeId) -> Option<usize> {
        self.0.binary_search_by_key(&node, |entry| entry.node).ok()
    }

    fn zone_of(&self, node: NodeId) -> Option<usize> {
        self.index_of(node).map(|index| self.0[index].zone)
    }
}

impl PreferenceList {
    /// Builds the preference list of a partition. The first use of a fallback costs one hash per member, so cache the
    /// list until the slots or the members change.
    #[must_use]
    pub fn new(partition: Partition, slots: &PartitionSlots, members: &[RingMember<'_>]) -> Self {
        Self::of(partition, slots, Arc::new(Roster::new(members)))
    }

    #[doc(hidden)]
    pub fn of(partition: Partition, slots: &PartitionSlots, roster: Arc<Roster>) -> Self {
        Self { partition, ver: slots.ver, slots: slots.slots.clone(), roster, order: OnceLock::new() }
    }

    /// Restricts the fallbacks to these nodes, in this order.
    #[doc(hidden)]
    pub fn restrict_to(&mut self, nodes: impl Iterator<Item = NodeId>) {
        let indexes = nodes.filter_map(|node| self.roster.index_of(node));
        let eligible = indexes.filter(|index| self.roster.0[*index].may_stand_in);
        self.order = OnceLock::from(eligible.filter_map(|index| index.try_into().ok()).collect::<Vec<u32>>());
    }

    /// Returns the list in which each slot that is being filled has its new owner already.
    #[doc(hidden)]
    #[must_use]
    pub fn as_filled(&self) -> Cow<'_, Self> {
        let mut list = Cow::Borrowed(self);
        for (slot, entry) in self.slots.iter().enumerate().filter(|(_, entry)| entry.read_node().is_none()) {
            list.to_mut().slots[slot] = SlotEntry::stable(entry.destined());
        }
        list
    }

    fn fallbacks(&self) -> impl Iterator<Item = &RosterEntry> {
        let order = self.order.get_or_init(|| {
            let eligible = (0u32..).zip(&self.roster.0).filter(|(_, entry)| entry.may_stand_in);
            let mut ranked: Vec<(u64, u32)> =
                eligible.map(|(index, entry)| (rendezvous(self.partition, entry.node), index)).collect();
            ranked.sort_unstable();
            ranked.iter().map(|(_, index)| *index).collect()
        });
        order.iter().map(|index| &self.roster.0[*index as usize])
    }

    /// Returns the active list for the first `n` slots, given which nodes are `up`.
    ///
    /// Each slot with an occupant that is down gets the next fallback. When no fallback is left, a node that is already
    /// in the list serves that slot too.
    #[must_use]
    pub fn active(&self, n: usize, use_: Use, up: impl Fn(NodeId) -> bool) -> ActiveList {
        let mut list = self.strict(n, use_, &up);
        let owned_seats: u32 = list.entries.iter().map(|entry| entry.owned.count_ones()).sum();
        if owned_seats as usize == list.seats.len() {
            return list;
        }

        let mut down: Vec<u8> =
            list.seats.iter().filter(|seat| !up(seat.member.node)).map(|seat| seat.slot).collect();
        down.dedup();
        if down.is_empty() {
            return list;
        }
        let mut fallbacks = self.fallbacks_beside(&list, &up);
        for slot in down {
            let next = if fallbacks.is_empty() { None } else { Some(fallbacks.remove(0)) };
            if let Some(node) = next.or_else(|| list.serves_again(slot, &[])) {
                list.serve(node).stand_in |= 1 << slot;
            }
        }
        list
    }

    /// Returns the active list without fallbacks: only those occupants of the first `n` slots that are `up`.
    #[must_use]
    pub fn strict(&self, n: usize, use_: Use, up: impl Fn(NodeId) -> bool) -> ActiveList {
        let (seats, n) = self.seats(n, use_);
        let mut list =
            ActiveList { partition: self.partition, ver: self.ver, n, seats, entries: SmallVec::new() };
        for at in 0..list.seats.len() {
            let seat = list.seats[at];
            if up(seat.member.node) {
                list.serve(seat.member.node).owned |= 1 << seat.slot;
            }
        }
        list
    }

    /// Returns another fallback for a slot whose node does not respond.
    ///
    /// It prefers a node that is `up` and outside the active list, and otherwise takes a listed node that does not
    /// serve this slot. Nodes in `excluding` are never chosen.
    #[must_use]
    pub fn next_fallback(
        &self,
        active: &ActiveList,
        slot: u8,
        excluding: &[NodeId],
        up: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let outside = self.fallbacks_beside(active, &up).into_iter().find(|node| !excluding.contains(node));
        outside.or_else(|| {
            let again = active.serves_again(slot, excluding)?;
            let serves = active.entry(again).is_some_and(|entry| entry.slots() >> slot & 1 == 1);
            (!serves).then_some(again)
        })
    }

    fn seats(&self, n: usize, use_: Use) -> (SmallVec<Seat, 3>, u8) {
        let slots = &self.slots[..n.min(REPLICAS_MAX).min(self.slots.len())];
        let mut seats = SmallVec::new();
        for (slot, entry) in (0u8..).zip(slots) {
            let add = |member| seats.push(Seat { slot, member });
            match use_ {
                Use::Write => entry.write_set().for_each(add),
                Use::Read => entry.read_node().into_iter().for_each(add),
            }
        }
        (seats, u8::try_from(slots.len()).expect("a partition has at most 16 slots"))
    }

    /// Returns the fallbacks that are up and not yet in the list, best first.
    fn fallbacks_beside(&self, list: &ActiveList, up: &impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let live_zones: Vec<usize> = list
            .seats
            .iter()
            .filter(|seat| up(seat.member.node))
            .filter_map(|seat| self.roster.zone_of(seat.member.node))
            .collect();
        let free = self.fallbacks().filter(|fallback| list.entry(fallback.node).is_none());
        let (away, near): (Vec<&RosterEntry>, Vec<&RosterEntry>) = free
            .filter(|fallback| up(fallback.node))
            .partition(|fallback| !live_zones.contains(&fallback.zone));
        away.into_iter().chain(near).map(|fallback| fallback.node).collect()
    }
}

/// Returns the rendezvous hash by which a partition orders its fallbacks.
///
/// It hashes the partition's first position instead of its index, so the lower half of a split partition keeps its
/// fallbacks.
fn rendezvous(partition: Partition, node: NodeId) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&partition.first().0.to_be_bytes());
    hasher.update(&node.0.to_be_bytes());
    leading_u64(&hasher.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::{Bits, Phase};
    use proptest::prelude::*;
    use rondel_proto::id::StoreId;

    const ZONES: [&str; 3] = ["a", "b", "c"];

    fn node(number: u8) -> NodeId {
        NodeId(u128::from(number))
    }

    fn occupant(number: u8) -> Occupant {
        Occupant { node: node(number), store: StoreId(u128::from(number)) }
    }

    fn stable(number: u8) -> SlotEntry {
        SlotEntry::stable(occupant(number))
    }

    fn moving(owner: u8, next: u8, phase: Phase) -> SlotEntry {
        SlotEntry { owner: occupant(owner), next: Some(occupant(next)), phase }
    }

    /// Members 0 … `members` − 1, zones given round-robin.
    fn list(slots: &[SlotEntry], members: u8, zones: usize) -> PreferenceList {
        let partition = Partition::at(5, Bits::DEFAULT).unwrap();
        let members: Vec<RingMember<'_>> = (0..members)
            .map(|number| RingMember {
                node: node(number),
                zone: ZONES[usize::from(number) % zones],
                may_stand_in: true,
            })
            .collect();
        PreferenceList::new(partition, &PartitionSlots { ver: Ver(4), slots: slots.to_vec() }, &members)
    }

    fn entries(list: &ActiveList) -> Vec<(u128, u16, u16)> {
        list.entries().iter().map(|entry| (entry.node.0, entry.owned, entry.stand_in)).collect()
    }

    #[test]
    fn owners_that_are_up_serve_in_slot_order() {
        let list = list(&[stable(2), stable(0), stable(1)], 4, 1);
        let active = list.active(3, Use::Write, |_| true);
        assert_eq!(entries(&active), [(2, 1, 0), (0, 2, 0), (1, 4, 0)]);
        assert_eq!((active.n(), active.ver(), active.unserved()), (3, Ver(4), 0));
        assert_eq!(entries(&list.active(2, Use::Read, |_| true)), [(2, 1, 0), (0, 2, 0)]);
    }

    #[test]
    fn a_node_that_owns_several_slots_comes_once() {
        let list = list(&[stable(0), stable(1), stable(0)], 2, 1);
        assert_eq!(entries(&list.active(3, Use::Write, |_| true)), [(0, 0b101, 0), (1, 0b010, 0)]);
    }

    #[test]
    fn a_fallback_stands_in_for_an_owner_that_is_down_unless_the_list_is_strict() {
        let list = list(&[stable(0), stable(1), stable(2)], 4, 1);
        let up = |it: NodeId| it != node(1);
        assert_eq!(entries(&list.active(3, Use::Write, up)), [(0, 1, 0), (2, 4, 0), (3, 0, 2)]);
        let strict = list.strict(3, Use::Write, up);
        assert_eq!(entries(&strict), [(0, 1, 0), (2, 4, 0)]);
        assert_eq!(strict.unserved(), 0b010);
    }

    #[test]
    fn when_no_other_node_is_left_one_that_serves_stands_in_again() {
        let list = list(&[stable(0), stable(1), stable(2)], 3, 1);
        let one_left = list.active(3, Use::Write, |it| it == node(1));
        assert_eq!(entries(&one_left), [(1, 0b010, 0b101)]);
        let two_left = list.active(3, Use::Write, |it| it != node(1));
        assert_eq!(entries(&two_left), [(0, 0b001, 0b010), (2, 0b100, 0)]);
        let none_left = list.active(3, Use::Write, |_| false);
        assert_eq!((entries(&none_left), none_left.unserved()), (vec![], 0b111));
    }

    #[test]
    fn a_zone_without_a_live_occupant_comes_first() {
        // Zones: 0, 3, 6 in a; 1, 4, 7 in b; 2, 5, 8 in c.
        let list = list(&[stable(0), stable(1), stable(2)], 9, 3);
        for down in 0..3 {
            let active = list.active(3, Use::Write, |it| it != node(down));
            let stand_in = active.entries()[2];
            assert_eq!(stand_in.stand_in, 1 << down);
            assert_eq!(stand_in.node.0 % 3, u128::from(down), "the zone of the owner that is down");
        }
    }

    #[test]
    fn members_that_may_not_stand_in_never_do() {
        let slots = PartitionSlots { ver: Ver(0), slots: vec![stable(0), stable(1)] };
        let member = |number, may_stand_in| RingMember { node: node(number), zone: "z", may_stand_in };
        let members = [member(0, true), member(1, true), member(2, false)];
        let list = PreferenceList::new(Partition::at(0, Bits::DEFAULT).unwrap(), &slots, &members);
        let active = list.active(2, Use::Write, |it| it != node(1));
        assert_eq!(entries(&active), [(0, 0b01, 0b10)]);
    }

    #[test]
    fn moving_slots_bring_their_whole_write_set_and_their_read_node() {
        for phase in [Phase::Dual, Phase::Switch, Phase::Back] {
            let list = list(&[moving(0, 3, phase), stable(1)], 5, 1);
            let writes = list.active(2, Use::Write, |_| true);
            assert_eq!(entries(&writes), [(0, 1, 0), (3, 1, 0), (1, 2, 0)], "{phase:?}");
            let reader = if phase == Phase::Switch { 3 } else { 0 };
            let reads = list.active(2, Use::Read, |_| true);
            assert_eq!(entries(&reads), [(reader, 1, 0), (1, 2, 0)], "{phase:?}");
        }
        let filling = list(&[moving(0, 3, Phase::Fill), stable(1)], 5, 1);
        assert_eq!(entries(&filling.active(2, Use::Write, |_| true)), [(3, 1, 0), (1, 2, 0)]);
        assert_eq!(entries(&filling.active(2, Use::Read, |_| true)), [(1, 2, 0)]);
    }

    #[test]
    fn one_stand_in_serves_a_moving_slot_with_both_members_down() {
        let list = list(&[moving(0, 3, Phase::Dual), stable(1)], 5, 1);
        let active = list.active(2, Use::Write, |it| it != node(0) && it != node(3));
        assert_eq!(active.entries().len(), 2);
        assert_eq!(active.entries()[1].stand_in, 1);
        assert_eq!(active.seats().len(), 3);
    }

    #[test]
    fn hedging_goes_outside_the_list_first_and_ends() {
        let list = list(&[stable(0), stable(1), stable(2)], 5, 1);
        let active = list.active(3, Use::Write, |_| true);
        let mut asked = vec![node(1)];
        let mut order = Vec::new();
        while let Some(next) = list.next_fallback(&active, 1, &asked, |_| true) {
            order.push(next.0);
            asked.push(next);
        }
        assert!(order[..2].iter().all(|it| [3, 4].contains(it)), "{order:?}");
        assert_eq!(order[2..], [0, 2], "then those that serve other slots");
    }

    #[test]
    fn the_fallback_order_differs_between_partitions_and_never_changes() {
        let slots = PartitionSlots { ver: Ver(0), slots: vec![stable(0)] };
        let members: Vec<RingMember<'_>> =
            (0..8).map(|number| RingMember { node: node(number), zone: "z", may_stand_in: true }).collect();
        let order = |index| {
            let partition = Partition::at(index, Bits::DEFAULT).unwrap();
            let list = PreferenceList::new(partition, &slots, &members);
            list.fallbacks().map(|fallback| fallback.node.0).collect::<Vec<_>>()
        };
        assert_ne!(order(0), order(1));
        assert_eq!(order(0), [5, 2, 3, 4, 6, 7, 0, 1]);
    }

    fn any_entry() -> impl Strategy<Value = SlotEntry> {
        (0u8..8, 0u8..8, 0u8..5).prop_map(|(owner, next, phase)| match phase {
            1 => moving(owner, next, Phase::Dual),
            2 => moving(owner, next, Phase::Switch),
            3 => moving(owner, next, Phase::Back),
            4 => moving(owner, next, Phase::Fill),
            _ => stable(owner),
        })
    }

    proptest! {
        #[test]
        fn every_slot_is_served_once_per_node_and_only_by_nodes_that_are_up(
            slots in prop::collection::vec(any_entry(), 1..5),
            members in 8u8..12,
            zones in 1usize..4,
            up: u16,
            n in 1usize..6,
            read: bool,
        ) {
            let list = list(&slots, members, zones);
            let is_up = |it: NodeId| it.0 < u128::from(members) && up >> it.0 & 1 == 1;
            let use_ = if read { Use::Read } else { Use::Write };
            let active = list.active(n, use_, is_up);
            let mut nodes: Vec<NodeId> = active.entries().iter().map(|entry| entry.node).collect();
            prop_assert!(nodes.iter().all(|&it| is_up(it)));
            nodes.sort_unstable();
            nodes.dedup();
            prop_assert_eq!(nodes.len(), active.entries().len());
            prop_assert!(active.entries().iter().all(|entry| entry.slots() != 0));
            let any_up = (0..members).map(node).any(is_up);
            prop_assert_eq!(active.unserved() == 0, any_up || active.seats().is_empty());
            for seat in active.seats() {
                let served = |entry: &Serving| entry.owned >> seat.slot & 1 == 1;
                prop_assert_eq!(active.entry(seat.member.node).is_some_and(served), is_up(seat.member.node));
                let standing = |entry: &&Serving| entry.stand_in >> seat.slot & 1 == 1;
                let stand_ins = active.entries().iter().filter(standing).count();
                prop_assert!(stand_ins <= 1);
                prop_assert!(is_up(seat.member.node) || stand_ins == 1 || !any_up);
            }
            let strict = list.strict(n, use_, is_up);
            prop_assert!(strict.entries().iter().all(|entry| entry.stand_in == 0));
        }

        #[test]
        fn no_node_serves_twice_while_another_serves_nothing(
            owners in prop::collection::vec(0u8..8, 1..5),
            up: u8,
        ) {
            let mut owners = owners;
            owners.sort_unstable();
            owners.dedup();
            let slots: Vec<SlotEntry> = owners.iter().copied().map(stable).collect();
            let list = list(&slots, 8, 1);
            let is_up = |it: NodeId| up >> it.0 & 1 == 1;
            let active = list.active(slots.len(), Use::Write, is_up);
            let idle = (0..8).map(node).any(|it| is_up(it) && active.entry(it).is_none());
            if idle {
                prop_assert!(active.entries().iter().all(|entry| entry.slots().count_ones() == 1));
            }
        }
    }
}
