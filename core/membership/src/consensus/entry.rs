//! Entries of the consensus log, and how they are applied to the cluster state.
//!
//! An entry carries deltas and the hash of the resulting state, so a node that applies it detects divergence at once.
//! Each delta has preconditions. If one fails, the whole entry is invalid, which the proposer checks before it
//! proposes.
//!
//! A delta is encoded as a kind number and an archive. New kinds get new numbers, so a release that does not know a
//! kind reports it instead of misreading it.

use super::{
    change::{Change, FORMAT_OF_CHANGES, refuse},
    properties::ObservedSet,
    state::{
        ChangeId, DecidedState, MEMBERS_MAX, Member, MemberStatus, PropertySet, RECENT_CHANGES_MAX, Root,
        VOTERS_MAX,
    },
};
use crate::ring::{BadPlacement, Occupant, Placement};
use bytes::Bytes;
use rondel_proto::{
    Msg, Wire,
    id::{Epoch, Lineage, NodeId, StoreId},
    wire,
};

/// One entry of the consensus log.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub struct Entry {
    /// The lineage of the consensus log.
    pub lineage: Lineage,
    /// The entry's position in the consensus log.
    pub epoch: Epoch,
    /// The hash of the previous state.
    pub parent: Root,
    /// The change's id, which is the same in all retries.
    pub change: ChangeId,
    /// The deltas, applied in order.
    pub deltas: Vec<DeltaRecord>,
    /// The hash of the resulting state.
    pub root: Root,
}

/// An encoded delta, as it is sent and stored.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub struct DeltaRecord {
    /// The kind of delta. Numbers are never reused.
    pub kind: u16,
    /// The archived body.
    pub body: Vec<u8>,
}

/// The new addresses of a member.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub struct SetAddress {
    /// The member whose addresses change.
    pub node: NodeId,
    /// The address for requests, as `host:port`.
    pub addr: String,
    /// The address for bulk transfers, as `host:port`.
    pub bulk_addr: String,
}

/// The new store of a member that has lost its old one.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub struct SetStore {
    /// The member whose store changes.
    pub node: NodeId,
    /// The id of the new store.
    pub store: StoreId,
}

macro_rules! deltas {
    ($(#[$of:meta])* $vis:vis $deltas:ident { $($(#[$doc:meta])* $name:ident($body:ty) = $kind:literal;)* }) => {
        $(#[$of])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        $vis enum $deltas { $($(#[$doc])* $name($body),)* }

        impl $deltas {
            /// Encodes the delta.
            #[must_use]
            $vis fn record(&self) -> $crate::consensus::DeltaRecord {
                use rondel_proto::Wire as _;
                match self {
                    $(Self::$name(body) => {
                        $crate::consensus::DeltaRecord { kind: $kind, body: body.encode().to_vec() }
                    })*
                }
            }

            /// Validates and decodes a delta.
            ///
            /// # Errors
            /// [`Refusal::UnknownDelta`], [`Refusal::BadDelta`].
            $vis fn of(
                record: &$crate::consensus::DeltaRecord,
            ) -> Result<Self, $crate::consensus::Refusal> {
                match record.kind {
                    $($kind => $crate::consensus::entry::read::<$body>(&record.body).map(Self::$name),)*
                    kind => Err($crate::consensus::Refusal::UnknownDelta { kind }),
                }
            }
        }
    };
}

pub(super) use deltas;

deltas! {
    /// A change of one part of the state.
    pub Delta {
        /// Admits a node. No other member may have its id, name or certificate.
        AddMember(Member) = 1;
        /// Changes a member's addresses.
        SetMemberAddress(SetAddress) = 2;
        /// Completes the bootstrap: sets the initial placement, and makes the initial members valid. All must have
        /// joined.
        Form(Placement) = 3;
        /// Sets the voters from the next entry on. Format 1 allows only one to be added or replaced at a time.
        SetVoters(Vec<Occupant>) = 4;
        /// Raises the format of the state. It can never be lowered.
        RaiseFormat(u32) = 5;
        /// Creates or replaces a property set.
        PutProperties(PropertySet) = 6;
        /// Sets the hash of the join secret. `None` disables joining.
        SetJoinSecret(Option<[u8; 32]>) = 7;
        /// Gives a member a new store after a loss. Its votes and slots remain those of the old store.
        SetMemberStore(SetStore) = 8;
    }
}

/// Any delta of this release, or a precondition of a proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AnyDelta {
    Delta(Delta),
    Change(Change),
    /// A precondition for the other deltas. It changes nothing, and is not stored in the entry.
    Seen(ObservedSet),
}

/// The kind number of [`AnyDelta::Seen`] in a forwarded proposal.
const SEEN: u16 = 0x8001;

impl AnyDelta {
    pub fn record(&self) -> DeltaRecord {
        match self {
            Self::Delta(delta) => delta.record(),
            Self::Change(change) => change.record(),
            Self::Seen(seen) => DeltaRecord { kind: SEEN, body: seen.encode().to_vec() },
        }
    }

    /// Decodes a delta of a proposal, which may be a precondition.
    pub fn proposed(record: &DeltaRecord) -> Result<Self, Refusal> {
        match record.kind {
            SEEN => read(&record.body).map(Self::Seen),
            _ => Self::of(record),
        }
    }

    /// Decodes a delta of an entry.
    pub(crate) fn of(record: &DeltaRecord) -> Result<Self, Refusal> {
        match Delta::of(record) {
            Err(Refusal::UnknownDelta { .. }) => Change::of(record).map(Self::Change),
            known => known.map(Self::Delta),
        }
    }
}

impl From<Delta> for AnyDelta {
    fn from(delta: Delta) -> Self {
        Self::Delta(delta)
    }
}

impl From<Change> for AnyDelta {
    fn from(change: Change) -> Self {
        Self::Change(change)
    }
}

pub(super) fn read<T: Wire>(archive: &[u8]) -> Result<T, Refusal> {
    let body = Bytes::copy_from_slice(archive);
    let msg = Msg::<T>::from_bytes(body).map_err(|error| Refusal::BadDelta { reason: error.to_string() })?;
    Ok(msg.to_owned())
}

/// Why an entry can't be applied to a state. The state is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The entry belongs to another lineage.
    #[error("the entry belongs to the lineage {found}, not to {expected}")]
    OtherLineage {
        /// The local state's lineage.
        expected: Lineage,
        /// The entry's lineage.
        found: Lineage,
    },
    /// The entry is not for the next epoch.
    #[error("entry {found} does not follow epoch {have}")]
    NotNext {
        /// The local state's epoch.
        have: Epoch,
        /// The entry's epoch.
        found: Epoch,
    },
    /// The entry follows a different state of this epoch: the log has forked.
    #[error("entry {epoch} follows another state than ours")]
    OtherParent {
        /// The entry's epoch.
        epoch: Epoch,
    },
    /// The entry produces a different state here than at the proposer.
    #[error("entry {epoch} leads to another state here than where it was made")]
    OtherRoot {
        /// The entry's epoch.
        epoch: Epoch,
    },
    /// The change has already been applied.
    #[error("the change {0} has already taken place")]
    Repeated(ChangeId),
    /// The entry has a delta of a newer release.
    #[error("a delta of kind {kind}, which this release does not know")]
    UnknownDelta {
        /// The number of the unknown kind.
        kind: u16,
    },
    /// A delta's body does not decode as its kind.
    #[error("a delta does not decode: {reason}")]
    BadDelta {
        /// Why the delta does not decode.
        reason: String,
    },
    /// Another member has the same unique attribute.
    #[error("a member with this {what} exists already: {member}")]
    MemberExists {
        /// The attribute that is duplicated.
        what: &'static str,
        /// The name of the existing member.
        member: String,
    },
    /// There is no such member.
    #[error("no member {0}")]
    NoSuchMember(NodeId),
    /// The cluster is already formed.
    #[error("the cluster has been formed already")]
    Formed,
    /// The number of members does not fit the number of initial members.
    #[error("the cluster waits for {founders} members and has {have}")]
    FoundersMissing {
        /// The number of initial members.
        founders: u16,
        /// The current number of members.
        have: usize,
    },
    /// The placement is invalid for this cluster, or the current membership does not allow the change.
    #[error("{reason}")]
    BadPlacement {
        /// Why the placement or the change is invalid.
        reason: String,
    },
    /// The voter set is invalid. It must have 1 to 5 members, and in format 1 change one at a time.
    #[error("not a possible set of voters: {reason}")]
    BadVoters {
        /// Why the set of voters is invalid.
        reason: &'static str,
    },
    /// The format can only be raised.
    #[error("the format is {have} already")]
    FormatBelow {
        /// The cluster's current format.
        have: u32,
    },
}

impl From<BadPlacement> for Refusal {
    fn from(error: BadPlacement) -> Self {
        Self::BadPlacement { reason: format!("not a placement for this cluster: {error}") }
    }
}

impl DecidedState {
    /// Builds the entry for these deltas, and returns it with the resulting state.
    ///
    /// # Errors
    /// [`Refusal`] if a delta's precondition fails, or the change has already been applied.
    pub fn next(&self, change: ChangeId, deltas: &[Delta]) -> Result<(Entry, Self), Refusal> {
        let deltas: Vec<AnyDelta> = deltas.iter().cloned().map(AnyDelta::Delta).collect();
        self.next_of_any(change, &deltas)
    }

    #[doc(hidden)]
    pub fn next_of_any(&self, change: ChangeId, deltas: &[AnyDelta]) -> Result<(Entry, Self), Refusal> {
        self.has_room(deltas)?;
        let after = self.changed(self.root(), change, deltas)?;
        self.has_room_in_catalog(deltas, &after)?;
        let entry = Entry {
            lineage: self.lineage,
            epoch: after.epoch,
            parent: after.parent,
            change,
            deltas: deltas
                .iter()
                .filter(|delta| !matches!(delta, AnyDelta::Seen(_)))
                .map(AnyDelta::record)
                .collect(),
            root: after.root(),
        };
        Ok((entry, after))
    }

    /// Checks that a bootstrap admits no more than the initial members, and a cluster no more than [`MEMBERS_MAX`].
    /// Concurrent joins may each pass the check against an older state, so it is repeated when the entry is built.
    /// Committed entries are not checked.
    fn has_room(&self, deltas: &[AnyDelta]) -> Result<(), Refusal> {
        let joins = |delta: &&AnyDelta| matches!(delta, AnyDelta::Delta(Delta::AddMember(_)));
        let new = deltas.iter().filter(joins).count();
        let (founders, have) = (self.topology.founders, self.topology.members.len());
        match new {
            0 => Ok(()),
            _ if have + new > MEMBERS_MAX => {
                refuse(format!("the cluster has {have} members, and at most {MEMBERS_MAX} are possible"))
            }
            _ if self.is_formed() => Ok(()),
            _ if have + new > usize::from(founders) => Err(Refusal::FoundersMissing { founders, have }),
            _ => Ok(()),
        }
    }

    /// Applies an entry, and returns the resulting state.
    ///
    /// # Errors
    /// [`Refusal`]. `OtherParent` and `OtherRoot` mean that two nodes' logs have diverged.
    pub fn apply(&self, entry: &Entry) -> Result<Self, Refusal> {
        if entry.lineage != self.lineage {
            return Err(Refusal::OtherLineage { expected: self.lineage, found: entry.lineage });
        }
        if entry.epoch.0 != self.epoch.0 + 1 {
            return Err(Refusal::NotNext { have: self.epoch, found: entry.epoch });
        }
        let parent = self.root();
        if entry.parent != parent {
            return Err(Refusal::OtherParent { epoch: entry.epoch });
        }
        let deltas = entry.deltas.iter().map(AnyDelta::of).collect::<Result<Vec<_>, _>>()?;
        let after = self.changed(parent, entry.change, &deltas)?;
        match after.root() == entry.root {
            true => Ok(after),
            false => Err(Refusal::OtherRoot { epoch: entry.epoch }),
        }
    }

    fn changed(&self, parent: Root, change: ChangeId, deltas: &[AnyDelta]) -> Result<Self, Refusal> {
        if self.has_change(change) {
            return Err(Refusal::Repeated(change));
        }
        let mut after = self.clone();
        for delta in deltas {
            match delta {
                AnyDelta::Delta(delta) => after.change(delta)?,
                AnyDelta::Change(change) => after.make(change)?,
                AnyDelta::Seen(seen) => self.is_as_seen(seen)?,
            }
        }
        (after.parent, after.epoch, after.change) = (parent, Epoch(self.epoch.0 + 1), change);
        after.drain_former_owners(self);
        after.recent_changes.push(change);
        let forgotten = after.recent_changes.len().saturating_sub(RECENT_CHANGES_MAX);
        after.recent_changes.drain(..forgotten);
        Ok(after)
    }

    fn change(&mut self, delta: &Delta) -> Result<(), Refusal> {
        match delta {
            Delta::AddMember(member) => self.add_member(member),
            Delta::SetMemberAddress(to) => {
                let member = self.member_mut(to.node)?;
                (member.addr, member.bulk_addr) = (to.addr.clone(), to.bulk_addr.clone());
                Ok(())
            }
            Delta::SetMemberStore(to) => self.set_store(to),
            Delta::Form(placement) => self.form(placement),
            Delta::SetVoters(voters) => self.set_voters(voters),
            Delta::RaiseFormat(format) if *format <= self.format => {
                Err(Refusal::FormatBelow { have: self.format })
            }
            Delta::RaiseFormat(format) => {
                self.format = *format;
                Ok(())
            }
            Delta::PutProperties(set) => {
                self.put_properties(set.clone());
                Ok(())
            }
            Delta::SetJoinSecret(secret) => {
                self.topology.join_secret = *secret;
                Ok(())
            }
        }
    }

    pub(super) fn add_member(&mut self, member: &Member) -> Result<(), Refusal> {
        let members = &mut self.topology.members;
        if let Some((what, known)) =
            members.iter().find_map(|known| Some((known.shares_with(member)?, known)))
        {
            return Err(Refusal::MemberExists { what, member: known.name.clone() });
        }
        let at = members.partition_point(|known| known.node < member.node);
        members.insert(at, member.clone());
        Ok(())
    }

    fn set_store(&mut self, to: &SetStore) -> Result<(), Refusal> {
        if let Some(known) = self.topology.members.iter().find(|known| known.store == to.store) {
            return Err(Refusal::MemberExists { what: "store id", member: known.name.clone() });
        }
        self.member_mut(to.node)?.store = to.store;
        Ok(())
    }

    pub(super) fn member_mut(&mut self, node: NodeId) -> Result<&mut Member, Refusal> {
        self.topology.members.iter_mut().find(|member| member.node == node).ok_or(Refusal::NoSuchMember(node))
    }

    fn form(&mut self, placement: &Placement) -> Result<(), Refusal> {
        let topology = &mut self.topology;
        if topology.placement.is_some() {
            return Err(Refusal::Formed);
        }
        let have = topology.members.len();
        if have != usize::from(topology.founders) {
            return Err(Refusal::FoundersMissing { founders: topology.founders, have });
        }
        placement.check()?;
        if placement.bits != topology.bits || placement.replicas() != usize::from(topology.replicas) {
            return Err(Refusal::BadPlacement {
                reason: "its ring has another size than the cluster".to_owned(),
            });
        }
        let members: Vec<Occupant> = topology.members.iter().map(Member::occupant).collect();
        let slots = placement.partitions.iter().flat_map(|partition| &partition.slots);
        if let Some(slot) = slots.into_iter().find(|slot| !slot.is_stable() || !members.contains(&slot.owner))
        {
            return Err(Refusal::BadPlacement {
                reason: format!("{} can't own a slot of this cluster", slot.owner),
            });
        }
        for member in &mut topology.members {
            member.status = MemberStatus::Valid;
        }
        topology.placement = Some(placement.clone());
        Ok(())
    }

    /// Nodes of the first release check that one voter is added, replaced or dropped at a time.
    fn set_voters(&mut self, voters: &[Occupant]) -> Result<(), Refusal> {
        let refuse = |reason| Err(Refusal::BadVoters { reason });
        if voters.is_empty() || voters.len() > VOTERS_MAX {
            return refuse("there are 1 to 5");
        }
        let twice =
            |(at, voter): (usize, &Occupant)| voters[..at].iter().any(|other| other.node == voter.node);
        if voters.iter().enumerate().any(twice) {
            return refuse("a node votes once");
        }
        let is_member =
            |voter: &&Occupant| self.topology.members.iter().any(|member| member.occupant() == **voter);
        if !voters.iter().all(|voter| is_member(&voter)) {
            return refuse("voters are members, with the stores that they were admitted with");
        }
        let added = voters.iter().filter(|voter| !self.voters.contains(voter)).count();
        let dropped = self.voters.iter().filter(|voter| !voters.contains(voter)).count();
        if self.format < FORMAT_OF_CHANGES && (added > 1 || dropped > 1) {
            return refuse("one is added or replaced at a time");
        }
        self.voters = voters.to_vec();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::fixtures::{genesis, member};
    use crate::ring::{PartitionSlots, SlotEntry};
    use rondel_proto::id::Ver;

    fn add(number: u8) -> Delta {
        Delta::AddMember(member(number))
    }

    fn placement(owner: u8) -> Placement {
        let slots = vec![SlotEntry::stable(member(owner).occupant()); 3];
        Placement {
            bits: genesis(1).topology.bits,
            partitions: vec![PartitionSlots { ver: Ver(1), slots }; 8],
        }
    }

    fn after(state: &DecidedState, deltas: &[Delta]) -> Result<DecidedState, Refusal> {
        Ok(state.next(ChangeId(u128::from(state.epoch.0) + 100), deltas)?.1)
    }

    #[test]
    fn applying_an_entry_gives_the_state_that_its_proposer_had() {
        let before = genesis(2);
        let (entry, made) = before.next(ChangeId(5), &[add(2), Delta::RaiseFormat(2)]).unwrap();
        let copy = Msg::<Entry>::from_bytes(entry.encode()).unwrap().to_owned();
        assert_eq!(before.apply(&copy).unwrap(), made);
        assert_eq!((made.epoch, made.parent, made.change), (Epoch(2), before.root(), ChangeId(5)));
    }

    #[test]
    fn an_entry_of_another_chain_or_with_another_result_is_refused() {
        let before = genesis(2);
        let (entry, made) = before.next(ChangeId(5), &[add(2)]).unwrap();
        let other = after(&before, &[add(3)]).unwrap();
        assert_eq!(made.apply(&entry), Err(Refusal::NotNext { have: Epoch(2), found: Epoch(2) }));
        let (next, _) = made.next(ChangeId(6), &[]).unwrap();
        assert_eq!(other.apply(&next), Err(Refusal::OtherParent { epoch: Epoch(3) }));
        let mut forged = entry.clone();
        forged.root.0[0] ^= 1;
        assert_eq!(before.apply(&forged), Err(Refusal::OtherRoot { epoch: Epoch(2) }));
        let mut strange = entry.clone();
        strange.deltas[0].kind = 999;
        assert_eq!(before.apply(&strange), Err(Refusal::UnknownDelta { kind: 999 }));
        let mut broken = entry;
        broken.deltas[0].body.truncate(3);
        assert!(matches!(before.apply(&broken), Err(Refusal::BadDelta { .. })));
    }

    #[test]
    fn a_change_takes_place_once_while_it_is_remembered() {
        let mut state = genesis(1);
        assert_eq!(state.next(ChangeId(1), &[]).unwrap_err(), Refusal::Repeated(ChangeId(1)));
        for _ in 0..RECENT_CHANGES_MAX {
            state = after(&state, &[]).unwrap();
        }
        assert_eq!(state.recent_changes.len(), RECENT_CHANGES_MAX);
        assert!(!state.has_change(ChangeId(1)) && state.has_change(ChangeId(101)));
    }

    #[test]
    fn no_two_members_share_an_identity() {
        let state = genesis(3);
        let (one, two) = (member(1), member(2));
        let cases = [
            ("node id", Member { node: one.node, ..two.clone() }),
            ("store id", Member { store: one.store, ..two.clone() }),
            ("name", Member { name: one.name, ..two.clone() }),
            ("certificate", Member { fingerprint: one.fingerprint, ..two }),
        ];
        for (what, new) in cases {
            let refusal = after(&state, &[Delta::AddMember(new)]).unwrap_err();
            assert_eq!(refusal, Refusal::MemberExists { what, member: "n1".to_owned() });
        }
    }

    #[test]
    fn members_stand_in_the_order_of_their_ids_however_they_came() {
        let one = after(&genesis(3), &[add(3), add(2)]).unwrap();
        let two = after(&genesis(3), &[add(2), add(3)]).unwrap();
        assert_eq!(one.root(), two.root());
    }

    #[test]
    fn a_cluster_is_formed_once_by_all_of_its_founders() {
        let state = genesis(2);
        let early = after(&state, &[Delta::Form(placement(1))]).unwrap_err();
        assert_eq!(early, Refusal::FoundersMissing { founders: 2, have: 1 });
        let full = after(&state, &[add(2)]).unwrap();
        let stranger = after(&full, &[Delta::Form(placement(9))]).unwrap_err();
        assert!(matches!(stranger, Refusal::BadPlacement { .. }));
        let formed = after(&full, &[Delta::Form(placement(2))]).unwrap();
        assert!(
            formed.is_formed() && formed.topology.members.iter().all(|m| m.status == MemberStatus::Valid)
        );
        assert_eq!(after(&formed, &[Delta::Form(placement(2))]).unwrap_err(), Refusal::Formed);
    }

    #[test]
    fn voters_change_one_at_a_time_and_are_members() {
        let state = after(&genesis(3), &[add(2), add(3)]).unwrap();
        let [a, b, c] = [1, 2, 3].map(|number| member(number).occupant());
        let set =
            |state: &DecidedState, voters: &[Occupant]| after(state, &[Delta::SetVoters(voters.to_vec())]);
        assert!(set(&state, &[]).is_err());
        assert!(set(&state, &[a, b, c]).is_err(), "two at once");
        assert!(set(&state, &[a, a]).is_err());
        assert!(set(&state, &[a, member(9).occupant()]).is_err());
        let wiped = Occupant { store: StoreId(5), ..b };
        assert!(set(&state, &[a, wiped]).is_err());
        let two = set(&state, &[a, b]).unwrap();
        let three = set(&two, &[a, b, c]).unwrap();
        assert_eq!(set(&three, &[a, c]).unwrap().voters, [a, c]);
        assert_eq!(set(&state, &[c]).unwrap().voters, [c], "replaced");
    }

    #[test]
    fn a_member_with_another_store_keeps_its_name_and_not_its_vote() {
        let store = StoreId(77);
        let state =
            after(&genesis(1), &[Delta::SetMemberStore(SetStore { node: NodeId(1), store })]).unwrap();
        assert_eq!(state.member(NodeId(1)).unwrap().store, store);
        assert!(!state.is_voter(Occupant { node: NodeId(1), store }));
        let again = after(&state, &[Delta::SetMemberStore(SetStore { node: NodeId(1), store })]).unwrap_err();
        assert!(matches!(again, Refusal::MemberExists { what: "store id", .. }));
    }

    #[test]
    fn properties_are_replaced_by_name_and_the_format_never_goes_back() {
        let set = |name: &str, n_val| {
            let routing = crate::consensus::KeyRouting::Whole;
            Delta::PutProperties(PropertySet {
                name: name.to_owned(),
                n_val,
                routing,
                routing_bytes: 0,
                properties: vec![n_val],
            })
        };
        let state = after(&genesis(1), &[set("b", 3), set("a", 2), set("b", 1)]).unwrap();
        assert_eq!(state.catalog.len(), 2);
        assert_eq!(state.properties("b").unwrap().n_val, 1);
        assert!(state.properties("c").is_none());
        assert_eq!(after(&state, &[Delta::RaiseFormat(1)]), Err(Refusal::FormatBelow { have: 1 }));
    }
}
