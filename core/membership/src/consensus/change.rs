//! Membership changes of a formed cluster, as deltas of the consensus log: leaves, replacements, plans and handoff
//! steps.
//!
//! These deltas came with format 2. The public [`Delta`](super::Delta) has those of the first release, and is frozen.
//! An operator stages changes, a plan lists the slots that they move, and committing the plan makes those moves the
//! target. The old and new owners of each slot then propose its handoff steps.

use super::{
    entry::{Refusal, deltas},
    state::{ChangeId, DecidedState, Member, MemberStatus},
};
use crate::ring::{Bits, Occupant};
use rondel_proto::{
    id::{NodeId, Ver},
    wire,
};

/// The first format that allows membership changes of a formed cluster.
pub const FORMAT_OF_CHANGES: u32 = 2;
/// The first format that records forcibly removed members until they have handed off their data.
pub const FORMAT_OF_FORMERS: u32 = 3;
/// The first format that excludes earlier releases, which would ignore settings that an application has committed.
pub const FORMAT_OF_EXCLUSION: u32 = 4;
/// The first format that allows committed schema versions.
pub const FORMAT_OF_LAYOUTS: u32 = 5;
/// The first format that allows registers.
pub const FORMAT_OF_REGISTERS: u32 = 6;
/// The first format that allows ring splits, bounded fallback lists, and keys that are placed by their group.
pub const FORMAT_OF_SCALE: u32 = 7;
/// The first format that allows change feeds.
pub const FORMAT_OF_FEEDS: u32 = 8;
/// The first format that allows transactions.
pub const FORMAT_OF_TRANSACTIONS: u32 = 9;
/// The first format that allows register values without a downgrade, such as the
/// heads of encrypted or locked S3 objects.
pub const FORMAT_OF_REGISTER_SCHEMAS: u32 = 10;
/// The first format that allows changed feed definitions, deferred changes, call logs and the current records of S3 keys.
pub const FORMAT_OF_DELIVERY: u32 = 11;
/// The format of a finalized cluster, which allows every format that release 0.1.6 adds.
pub const FORMAT_OF_FINALIZE: u32 = 12;

/// A membership change that an operator stages. It takes effect when a plan that includes it is committed.
#[doc(alias = "staged change")]
#[doc(alias = "decommission")]
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub enum Wish {
    /// Decommissions a member: it hands off its slots and leaves.
    Leave {
        /// The member that leaves.
        node: NodeId,
        /// The member is permanently lost, and its slots are rebuilt from the other replicas.
        forced: bool,
    },
    /// Moves all slots of one member to another, and removes the first.
    Replace {
        /// The member that is replaced.
        old: NodeId,
        /// The member that takes its place.
        new: NodeId,
        /// The old member is permanently lost.
        forced: bool,
    },
    /// Changes a member's share of the data.
    SetCapacity {
        /// The member whose capacity changes.
        node: NodeId,
        /// The new capacity, as a weight relative to the other members.
        capacity: u32,
    },
    /// Moves a member to another zone.
    SetZone {
        /// The member whose zone changes.
        node: NodeId,
        /// The new zone.
        zone: String,
    },
    /// Raises the number of slots per partition.
    SetReplicas {
        /// The new number of replicas.
        replicas: u8,
    },
}

impl Wish {
    /// Returns the members that the change refers to.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        match self {
            Self::Leave { node, .. } | Self::SetCapacity { node, .. } | Self::SetZone { node, .. } => {
                vec![*node]
            }
            Self::Replace { old, new, .. } => vec![*old, *new],
            Self::SetReplicas { .. } => Vec::new(),
        }
    }

    /// Returns the member that the change removes, and whether the removal is forced.
    #[doc(hidden)]
    pub fn leaver(&self) -> Option<(NodeId, bool)> {
        match self {
            Self::Leave { node, forced } | Self::Replace { old: node, forced, .. } => Some((*node, *forced)),
            _ => None,
        }
    }
}

/// A staged change with its id.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
#[doc(hidden)]
pub struct Stage {
    pub id: ChangeId,
    pub wish: Wish,
}

/// The planned move of a slot to another member.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub struct PlannedMove {
    pub partition: u16,
    pub slot: u8,
    pub node: NodeId,
}

/// One step of a slot's ownership handoff. It applies only at the partition version at which its evidence was gathered.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
#[doc(hidden)]
pub struct Step {
    pub partition: u16,
    pub slot: u8,
    pub ver: Ver,
    pub kind: StepKind,
}

/// The kind of step that a slot takes in ownership handoff.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepKind {
    /// Writes begin to go to the next owner too.
    Open,
    /// The next owner has all data, and begins to serve reads.
    Switch,
    /// The next owner becomes the owner.
    Settle,
    /// The handoff is aborted, to be retried later.
    Abort,
}

/// Replaces a member that has lost its data directory by a new node with the same name.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub struct TakePlace {
    pub old: NodeId,
    pub member: Member,
}

/// Commits a new schema version for a service. It applies only if the members are still those that were seen to support
/// it.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub struct UseLayout {
    pub service: String,
    pub shape: u64,
    /// The members and their stores, sorted by id.
    pub members: Vec<Occupant>,
}

deltas! {
    /// A delta of format 2 or later.
    pub Change {
        /// A member that has lost its data directory rejoins under its name.
        TakePlace(TakePlace) = 9;
        /// Stages a membership change.
        Stage(Stage) = 10;
        /// Unstages one change, or with `None` all changes and the plan.
        Unstage(Option<ChangeId>) = 11;
        /// Stores the plan for the staged changes.
        PutPlan(super::plan::Plan) = 12;
        /// Commits the stored plan.
        Commit(ChangeId) = 13;
        /// Advances ownership handoff. A step that no longer applies is ignored.
        Steps(Vec<Step>) = 14;
        /// Marks a leaving member that owns no more slots as exiting.
        Exit(NodeId) = 15;
        /// Removes a member that owns no slots.
        RemoveMember(NodeId) = 16;
        /// Removes a property set.
        DropProperties(String) = 17;
        /// Forgets a forcibly removed member, because it has handed off its data or the cluster has stopped waiting.
        StrikeOff(NodeId) = 18;
        /// Switches a service to a schema version that all members support. Requires format 5.
        UseLayout(UseLayout) = 19;
        /// Enables registers, or adds to their settings. Requires format 6.
        UseRegisters(super::UseRegisters) = 20;
        /// Raises the versions of partitions in which a node has lost registers. Requires format 6.
        RaiseVersions(super::RaiseVersions) = 21;
        /// Stages or withdraws a split, or a bound on fallbacks. Requires format 7.
        StageRing(super::ring::StagedRing) = 22;
        /// Replaces `RaiseVersions` from format 7 on, where the ring may be split meanwhile.
        RaiseVersionsInRing(super::ring::RaiseVersionsInRing) = 23;
        /// Ends a member's draining. Requires format 7.
        Release(super::Release) = 24;
    }
}

impl Change {
    /// Returns the delta that raises versions in a ring of size `bits`, for a cluster state of `format`.
    pub fn raising(raise: super::RaiseVersions, bits: Bits, format: u32) -> Self {
        match format >= FORMAT_OF_SCALE {
            true => Self::RaiseVersionsInRing(super::ring::RaiseVersionsInRing { bits, raise }),
            false => Self::RaiseVersions(raise),
        }
    }
}

/// Refuses a change that the current membership does not allow.
pub(super) fn refuse<T>(reason: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::BadPlacement { reason: reason.into() })
}

impl DecidedState {
    /// Applies a delta of format 2 or later.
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
            Change::UseRegisters(more) => self.use_registers(more),
            Change::RaiseVersions(raise) => self.raise_versions(raise),
            Change::StageRing(change) => self.stage_ring(*change),
            Change::RaiseVersionsInRing(raise) => self.raise_versions_in_ring(raise),
            Change::Release(release) => self.release(*release),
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
            return refuse(format!("`{}` is {}: decommission it first", member.name, member.status));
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

    /// Whether a member owns, is receiving, or is planned to receive any slot.
    #[doc(hidden)]
    pub fn is_involved(&self, node: NodeId) -> bool {
        let partitions = self.topology.placement.iter().flat_map(|placement| &placement.partitions);
        let slots = || partitions.clone().flat_map(|partition| &partition.slots);
        slots().any(|slot| slot.write_set().any(|occupant| occupant.node == node))
            || self.target().iter().any(|planned| planned.node == node)
    }
}
