//! The cluster state that consensus replicates: members, voters, placement and catalog.
//!
//! Equal states have equal bytes, and therefore the same [`Root`] hash, on every node. That hash is computed over the
//! hashes of the sections, so that two nodes can find which section differs. These types are also the on-disk format.
//! Some fields are not used yet, because adding one later would change every hash.

use super::change::{
    FORMAT_OF_CHANGES, FORMAT_OF_DELIVERY, FORMAT_OF_EXCLUSION, FORMAT_OF_FEEDS, FORMAT_OF_FINALIZE,
    FORMAT_OF_FORMERS, FORMAT_OF_LAYOUTS, FORMAT_OF_REGISTER_SCHEMAS, FORMAT_OF_REGISTERS, FORMAT_OF_SCALE,
    FORMAT_OF_TRANSACTIONS,
};
use crate::ring::{Bits, Occupant, Placement};
use rondel_proto::{
    Wire,
    id::{Epoch, Lineage, NodeId, StoreId},
    wire,
};
use std::fmt;

/// The number of recent change ids that are kept for deduplication. An older change that is proposed again is not
/// recognised, and could be applied twice.
pub const RECENT_CHANGES_MAX: usize = 4096;
/// The maximum number of voters.
pub const VOTERS_MAX: usize = 5;
/// The maximum number of members. Gossip carries the facts of this many.
pub const MEMBERS_MAX: usize = crate::membership::gossip::MEMBERS_MAX;

/// The hash of a cluster state.
#[doc(alias = "state hash")]
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Root(pub [u8; 32]);

impl fmt::Display for Root {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(out, "{byte:02x}"))
    }
}

/// The id of a change: chosen at random by its proposer, and the same in all retries.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ChangeId(pub u128);

impl fmt::Display for ChangeId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:032x}", self.0)
    }
}

/// A member's stage in its lifecycle.
///
/// The discriminants are stored and must never change.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum MemberStatus {
    /// Admitted, but not yet assigned any slots.
    Joining = 0,
    /// A full member.
    Valid = 1,
    /// Handing off its slots.
    Leaving = 2,
    /// Owns no more slots, and may be shut down.
    Exiting = 3,
    /// Marked down by an operator. It must pass the stale replica check to return.
    Down = 4,
}

impl fmt::Display for MemberStatus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Joining => "joining",
            Self::Valid => "valid",
            Self::Leaving => "leaving",
            Self::Exiting => "exiting",
            Self::Down => "down",
        })
    }
}

/// A node that belongs to the cluster.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// The store that the member was admitted with.
    pub store: StoreId,
    /// The member's human-readable name, unique in the cluster.
    pub name: String,
    /// The address for requests, as `host:port`.
    pub addr: String,
    /// The address for bulk transfers, as `host:port`.
    pub bulk_addr: String,
    /// The BLAKE3 hash of the member's certificate, which authenticates it on the network.
    pub fingerprint: [u8; 32],
    /// The member's share of the data, as a weight relative to the other members.
    pub capacity: u32,
    /// The member's failure domain.
    pub zone: String,
    /// The member's status in the cluster.
    pub status: MemberStatus,
}

impl Member {
    /// Returns the node and store ids, which together identify an owner or a voter.
    #[must_use]
    pub fn occupant(&self) -> Occupant {
        Occupant { node: self.node, store: self.store }
    }

    /// Returns the name of an attribute that must be unique but is the same in both members, if any.
    #[must_use]
    pub fn shares_with(&self, other: &Self) -> Option<&'static str> {
        let shared = [
            ("node id", self.node == other.node),
            ("store id", self.store == other.store),
            ("name", self.name == other.name),
            ("certificate", self.fingerprint == other.fingerprint),
        ];
        shared.into_iter().find(|(_, same)| *same).map(|(what, _)| what)
    }
}

/// The members and the placement.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub struct Topology {
    /// The cluster's human-readable name.
    pub name: String,
    /// The number of initial members that the bootstrap waits for.
    pub founders: u16,
    /// The number of partitions of the ring, as a power of two.
    pub bits: Bits,
    /// The number of slots per partition.
    pub replicas: u8,
    /// The hash of the secret that a joining node must know, or `None` if joining is disabled.
    pub join_secret: Option<[u8; 32]>,
    /// The members, sorted by id.
    pub members: Vec<Member>,
    /// The owner of each slot, or `None` until the cluster is formed.
    pub placement: Option<Placement>,
}

/// An encoded record of a pending change.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub struct Staged {
    /// The id of the change.
    pub change: ChangeId,
    /// The kind of record. Numbers are never reused.
    pub kind: u16,
    /// The archived body.
    pub body: Vec<u8>,
}

/// The part of a key that is hashed to find its position on the ring.
///
/// The discriminants are stored and must never change.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum KeyRouting {
    /// The whole key.
    Whole = 0,
    /// Only the group that the service puts the key in.
    Group = 1,
    /// The part of the key that is in braces.
    Tag = 2,
    /// The first [`PropertySet::routing_bytes`] bytes of the key.
    Prefix = 3,
}

/// A named set of properties.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub struct PropertySet {
    /// The set's name.
    pub name: String,
    /// The replication factor of the keys that use this set.
    pub n_val: u8,
    /// The part of each key that determines its position.
    pub routing: KeyRouting,
    /// The length of the prefix for [`KeyRouting::Prefix`].
    pub routing_bytes: u16,
    /// All other properties, in an encoding that only the service knows.
    pub properties: Vec<u8>,
}

/// The origin of a lineage that was started by a recovery.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub struct Ancestor {
    /// The previous lineage.
    pub lineage: Lineage,
    /// The last epoch that the survivors knew.
    pub epoch: Epoch,
    /// The survivors.
    pub survivors: Vec<NodeId>,
}

/// The cluster state after one entry of the consensus log.
#[doc(alias = "cluster state")]
#[wire(crate = rondel_proto, released = 0x8289_0aeb_4395_4ebe)]
#[derive(PartialEq, Eq)]
pub struct DecidedState {
    /// The id of the consensus log. Epochs of different lineages are not comparable.
    pub lineage: Lineage,
    /// The number of committed entries, from 1.
    pub epoch: Epoch,
    /// The hash of the previous state, or zero in the first.
    pub parent: Root,
    /// The id of the change that produced this state.
    pub change: ChangeId,
    /// The origin of the lineage, unless it began with the cluster's bootstrap.
    pub ancestor: Option<Ancestor>,
    /// The voters for the next entry.
    pub voters: Vec<Occupant>,
    /// The members and the placement.
    pub topology: Topology,
    /// The pending membership changes.
    pub staged: Vec<Staged>,
    /// The property sets, sorted by name.
    pub catalog: Vec<PropertySet>,
    /// The format version in use. Every member can read it.
    pub format: u32,
    /// The ids of the last [`RECENT_CHANGES_MAX`] changes, one per entry, oldest first.
    pub recent_changes: Vec<ChangeId>,
}

impl DecidedState {
    /// Returns the first state of a new cluster, whose only member is the voter.
    #[must_use]
    pub fn genesis(lineage: Lineage, change: ChangeId, format: u32, topology: Topology) -> Self {
        Self {
            lineage,
            epoch: Epoch(1),
            parent: Root::default(),
            change,
            ancestor: None,
            voters: topology.members.iter().map(Member::occupant).take(1).collect(),
            topology,
            staged: Vec::new(),
            catalog: Vec::new(),
            format,
            recent_changes: vec![change],
        }
    }

    /// Computes the hash of this state, in time proportional to its size.
    #[must_use]
    pub fn root(&self) -> Root {
        // Each format has its own key, so a release that does not know a format refuses its states.
        let mut hasher = blake3::Hasher::new_derive_key(match self.format {
            ..FORMAT_OF_CHANGES => "rondel 1: decided state",
            FORMAT_OF_CHANGES..FORMAT_OF_FORMERS => "rondel 2: decided state",
            FORMAT_OF_FORMERS..FORMAT_OF_EXCLUSION => "rondel 3: decided state",
            FORMAT_OF_EXCLUSION..FORMAT_OF_LAYOUTS => "rondel 4: decided state",
            FORMAT_OF_LAYOUTS..FORMAT_OF_REGISTERS => "rondel 5: decided state",
            FORMAT_OF_REGISTERS..FORMAT_OF_SCALE => "rondel 6: decided state",
            FORMAT_OF_SCALE..FORMAT_OF_FEEDS => "rondel 7: decided state",
            FORMAT_OF_FEEDS..FORMAT_OF_TRANSACTIONS => "rondel 8: decided state",
            FORMAT_OF_TRANSACTIONS..FORMAT_OF_REGISTER_SCHEMAS => "rondel 9: decided state",
            FORMAT_OF_REGISTER_SCHEMAS..FORMAT_OF_DELIVERY => "rondel 10: decided state",
            FORMAT_OF_DELIVERY..FORMAT_OF_FINALIZE => "rondel 11: decided state",
            _ => "rondel 12: decided state",
        });
        hasher.update(&self.lineage.0.to_le_bytes()).update(&self.epoch.0.to_le_bytes());
        hasher.update(&self.parent.0).update(&self.change.0.to_le_bytes()).update(&self.format.to_le_bytes());
        for section in self.sections() {
            hasher.update(&section);
        }
        Root(hasher.finalize().into())
    }

    /// The hashes of the sections.
    fn sections(&self) -> [[u8; 32]; 6] {
        [
            section(&self.ancestor),
            section(&self.voters),
            section(&self.topology),
            section(&self.staged),
            section(&self.catalog),
            section(&self.recent_changes),
        ]
    }

    /// Whether the bootstrap is complete. The cluster serves only then.
    #[must_use]
    pub fn is_formed(&self) -> bool {
        self.topology.placement.is_some()
    }

    /// Returns the member with this id.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        let members = &self.topology.members;
        members.get(members.binary_search_by_key(&node, |member| member.node).ok()?)
    }

    /// Returns the property set with this name.
    #[must_use]
    pub fn properties(&self, name: &str) -> Option<&PropertySet> {
        let at = self.catalog.binary_search_by(|set| set.name.as_str().cmp(name)).ok()?;
        self.catalog.get(at)
    }

    /// Whether this occupant votes on the next entry.
    #[must_use]
    pub fn is_voter(&self, occupant: Occupant) -> bool {
        self.voters.contains(&occupant)
    }

    /// Whether this number of voters is a majority.
    #[must_use]
    pub fn is_majority(&self, voters: usize) -> bool {
        voters > self.voters.len() / 2
    }

    /// Whether the change is among the recent changes that led to this state.
    #[must_use]
    pub fn has_change(&self, change: ChangeId) -> bool {
        self.recent_changes.contains(&change)
    }

    /// Returns the id of the change at an epoch, if it is still among the recent changes.
    #[must_use]
    pub fn change_at(&self, epoch: Epoch) -> Option<ChangeId> {
        let back = usize::try_from(self.epoch.0.checked_sub(epoch.0)?).ok()?;
        self.recent_changes.iter().rev().nth(back).copied()
    }
}

fn section<T: Wire>(section: &T) -> [u8; 32] {
    blake3::hash(&section.encode()).into()
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures::genesis, *};

    #[test]
    fn equal_states_have_equal_roots_and_every_section_counts() {
        let state = genesis(1);
        assert_eq!(state.root(), genesis(1).root());
        let changes: [fn(&mut DecidedState); 10] = [
            |state| state.lineage.0 += 1,
            |state| state.epoch.0 += 1,
            |state| state.parent.0[0] ^= 1,
            |state| state.change.0 += 1,
            |state| state.format += 1,
            |state| state.voters.clear(),
            |state| state.topology.members[0].zone.push('z'),
            |state| state.staged.push(Staged { change: ChangeId(1), kind: 1, body: vec![] }),
            |state| state.recent_changes.clear(),
            |state| {
                state.ancestor = Some(Ancestor { lineage: Lineage(1), epoch: Epoch(1), survivors: vec![] });
            },
        ];
        let mut roots = std::collections::BTreeSet::from([state.root()]);
        for change in changes {
            let mut changed = state.clone();
            change(&mut changed);
            assert!(roots.insert(changed.root()));
        }
    }

    #[test]
    fn the_root_of_a_state_never_changes_over_releases() {
        assert_eq!(
            genesis(3).root().to_string(),
            "49b6917e614181e63ff8b9d2572b3691f08a9af9a000e618f4a8b922b86595f1"
        );
    }

    #[test]
    fn a_copy_that_went_over_the_wire_has_the_same_root() {
        let state = genesis(3);
        let copy = rondel_proto::Msg::<DecidedState>::from_bytes(state.encode()).unwrap().to_owned();
        assert_eq!(copy.root(), state.root());
    }

    #[test]
    fn a_remembered_change_is_found_by_its_epoch() {
        let mut state = genesis(1);
        (state.epoch, state.recent_changes) = (Epoch(10), vec![ChangeId(8), ChangeId(9), ChangeId(10)]);
        let found: Vec<_> =
            (6..12).map(|epoch| state.change_at(Epoch(epoch)).map(|change| change.0)).collect();
        assert_eq!(found, [None, None, Some(8), Some(9), Some(10), None]);
    }
}
