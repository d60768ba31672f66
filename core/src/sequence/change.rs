//! Changes of a formed cluster: who joins, leaves and is replaced, what is to move, and each step of a move.
//!
//! They came with format 2. The public [`Delta`](super::Delta) names what the first release knew, and stays as it is.
//! An operator's wishes are staged, a plan says what they move, and committing it makes the plan's moves the target:
//! from then on the nodes that take a slot over, and those that give it away, propose the steps.

use super::{
    entry::{Refusal, deltas},
    state::{ChangeId, DecidedState, Member, MemberStatus},
};
use crate::ring::Occupant;
use rondel_proto::{
    id::{NodeId, Ver},
    wire,
};

/// From this format on the sequence may hold these changes.
pub const FORMAT_OF_CHANGES: u32 = 2;
/// From this format on the state remembers members that were taken out by force, until they have handed over what they had.
pub const FORMAT_OF_FORMERS: u32 = 3;
/// From this format on an application may have decided what releases before it would pass over. They take no part.
pub const FORMAT_OF_EXCLUSION: u32 = 4;
/// From this format on a cluster may have decided for a layout of items.
pub const FORMAT_OF_LAYOUTS: u32 = 5;

/// What an operator wants of the members. It takes place with the plan that is made of it.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub enum Wish {
    /// A member hands over what it owns, and leaves.
    Leave {
        /// The member that leaves.
        node: NodeId,
        /// It is gone for good: what it owned is filled from the other replicas.
        forced: bool,
    },
    /// A member takes over all slots of another, which leaves.
    Replace {
        /// The member that is replaced.
        old: NodeId,
        /// Who takes its place.
        new: NodeId,
        /// The old one is gone for good.
        forced: bool,
    },
    /// A member takes another share of the data.
    SetCapacity {
        /// The member whose capacity changes.
        node: NodeId,
        /// How much, in relation to the others.
        capacity: u32,
    },
    /// A member stands elsewhere.
    SetZone {
        /// The member whose zone changes.
        node: NodeId,
        /// The new zone.
        zone: String,
    },
    /// Each partition has more slots.
    SetReplicas {
        /// The new number of replicas.
        replicas: u8,
    },
}

impl Wish {
    /// The members that it names.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        match self {
            Self::Leave { node, .. } | Self::SetCapacity { node, .. } | Self::SetZone { node, .. } => {
                vec![*node]
            }
            Self::Replace { old, new, .. } => vec![*old, *new],
            Self::SetReplicas { .. } => Vec::new(),
        }
    }

    /// Who is to leave, and whether it is gone already.
    pub(crate) fn leaver(&self) -> Option<(NodeId, bool)> {
        match self {
            Self::Leave { node, forced } | Self::Replace { old: node, forced, .. } => Some((*node, *forced)),
            _ => None,
        }
    }
}

/// A wish with its name.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct Stage {
    pub(crate) id: ChangeId,
    pub(crate) wish: Wish,
}

/// A slot that is to be another member's.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(crate) struct PlannedMove {
    pub(crate) partition: u16,
    pub(crate) slot: u8,
    pub(crate) node: NodeId,
}

/// One step of the move of a slot. It fits only the `ver` that its evidence was gathered at.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) partition: u16,
    pub(crate) slot: u8,
    pub(crate) ver: Ver,
    pub(crate) kind: StepKind,
}

/// The kind of step that a slot takes in ownership handoff.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StepKind {
    /// The next owner is written to as well.
    Open,
    /// The next owner has everything, and answers reads.
    Switch,
    /// The next owner is the owner.
    Settle,
    /// The move is given up for now.
    Abort,
}

/// A member comes back with nothing of what it had.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct TakePlace {
    pub(crate) old: NodeId,
    pub(crate) member: Member,
}

/// Items of a service are kept in another layout from now on. It fits only the members that were seen to know that.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct UseLayout {
    pub(crate) service: String,
    pub(crate) shape: u64,
    /// In the order of their ids, with their stores.
    pub(crate) members: Vec<Occupant>,
}

deltas! {
    /// A change that came with format 2, or later.
    pub(crate) Change {
        /// A member that lost its data directory takes its place again, under its name.
        TakePlace(TakePlace) = 9;
        /// An operator wants this.
        Stage(Stage) = 10;
        /// A wish is withdrawn; without a name all of them, and the plan.
        Unstage(Option<ChangeId>) = 11;
        /// This would come of the wishes.
        PutPlan(super::plan::Plan) = 12;
        /// The plan takes place.
        Commit(ChangeId) = 13;
        /// Slots move. A step that does not fit the state any more changes nothing.
        Steps(Vec<Step>) = 14;
        /// A member that was leaving owns nothing any more.
        Exit(NodeId) = 15;
        /// A member that owns nothing is one no more.
        RemoveMember(NodeId) = 16;
        /// A property set is removed.
        DropProperties(String) = 17;
        /// A former member has nothing to hand over any more, or nobody waits for it.
        StrikeOff(NodeId) = 18;
        /// All members know another layout of a service's items: it is used from now on. It came with format 5.
        UseLayout(UseLayout) = 19;
    }
}

/// Says why the members, as they are, do not allow a change.
pub(super) fn refuse<T>(reason: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::BadPlacement { reason: reason.into() })
}

impl DecidedState {
    /// Makes a change of those that came with format 2.
    pub(super) fn make(&mut self, change: &Change) -> Result<(), Refusal> {
        if self.format < FORMAT_OF_CHANGES {
            return refuse("the cluster still writes the format of a release that can't change a cluster");
        }
        if !self.is_formed() {
            return refuse("the cluster has not been formed yet");
        }
        match change {
            Change::TakePlace(TakePlace { old, member }) => self.take_place(*old, member),
            Change::Stage(stage) => self.stage(stage),
            Change::Unstage(id) => self.unstage(*id),
            Change::PutPlan(plan) => self.put_plan(plan),
            Change::Commit(id) => self.commit(*id),
            Change::Steps(steps) => {
                self.take_steps(steps);
                Ok(())
            }
            Change::Exit(node) => self.exit(*node),
            Change::RemoveMember(node) => self.remove_member(*node),
            Change::DropProperties(name) => {
                self.drop_properties(name);
                Ok(())
            }
            Change::StrikeOff(node) => {
                self.strike_off(*node);
                Ok(())
            }
            Change::UseLayout(to) => self.use_layout(to),
        }
    }

    fn exit(&mut self, node: NodeId) -> Result<(), Refusal> {
        self.must_own_nothing(node)?;
        let member = self.member_mut(node)?;
        if member.status != MemberStatus::Leaving {
            return refuse(format!("`{}` is {}, not leaving", member.name, member.status));
        }
        member.status = MemberStatus::Exiting;
        Ok(())
    }

    fn remove_member(&mut self, node: NodeId) -> Result<(), Refusal> {
        self.must_own_nothing(node)?;
        let member = self.member_mut(node)?;
        if !matches!(member.status, MemberStatus::Exiting | MemberStatus::Joining) {
            return refuse(format!("`{}` is {}: let it leave first", member.name, member.status));
        }
        self.topology.members.retain(|member| member.node != node);
        self.drop_wishes_of(node);
        Ok(())
    }

    fn must_own_nothing(&mut self, node: NodeId) -> Result<(), Refusal> {
        let member = self.member_mut(node)?;
        let (name, store) = (member.name.clone(), member.occupant());
        if self.is_voter(store) {
            return refuse(format!("`{name}` still votes"));
        }
        match self.is_involved(node) {
            true => refuse(format!("`{name}` still owns slots, or is to own some")),
            false => Ok(()),
        }
    }

    /// Whether a member has a part in any slot, or will have.
    pub(crate) fn is_involved(&self, node: NodeId) -> bool {
        let partitions = self.topology.placement.iter().flat_map(|placement| &placement.partitions);
        let slots = || partitions.clone().flat_map(|partition| &partition.slots);
        slots().any(|slot| slot.write_set().any(|occupant| occupant.node == node))
            || self.target().iter().any(|planned| planned.node == node)
    }
}
