//! A node's role in a slot, and how a newer cluster state changes it. This is the protocol's pure part.
//!
//! A loss stays in the slot's record, and moves with the slot, until a vnode has heard of it. The vnode starts as
//! `Lost` if its state is gone: after a crash with state in memory, a forced removal of the owner, or the loss of its
//! directory. It starts as `Behind` if it may lack writes: after a rollback or a disk failure, or if the other side of
//! a sealed move was removed by force and may have served.

use super::message::UntoldLoss;
use crate::ring::{Occupant, Partition, Phase, SlotEntry};
use rondel_proto::{id::Ver, wire};
use std::fmt;

#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotId {
    pub partition: Partition,
    pub(crate) slot: u8,
}

#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The target of a move, which has a part of the state.
    Partial,
    /// The target has all that the source had when it sealed the slot.
    Complete,
    Live,
    /// The source of a move to this target. It serves nothing until the partition version changes.
    Sealed(Occupant),
    /// A replica that accepts writes, and serves once it has copied the others.
    Refilling,
    /// The slot's files are garbage.
    Retired,
}

/// What a node keeps on disk about a slot.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(super) struct SlotRecord {
    pub(super) id: SlotId,
    pub(super) role: Role,
    /// The partition version at which the node took the role.
    pub(super) ver: Ver,
    pub(super) untold: UntoldLoss,
    /// The number of entries that a graceful stop has saved, until the next start imports them.
    pub(super) saved: Option<u64>,
}

/// What a node does about a slot for which it has a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transition {
    Stay,
    /// Serve the state, which may have suffered this loss.
    Serve(UntoldLoss),
    /// Discard the state, and serve an empty vnode.
    ServeEmpty,
    /// Fetch what the source has written since it was sealed.
    CopyOn,
    Retire,
    /// Keep the state without serving it: the slot has moved to a node that did not fetch it.
    Strand,
}

impl SlotRecord {
    /// Returns what follows from a slot's `entry` at version `ver`. A node may skip any number of versions.
    pub(super) fn transition(
        &self,
        (ver, entry): (Ver, &SlotEntry),
        me: Occupant,
        is_member: impl Fn(Occupant) -> bool,
    ) -> Transition {
        if ver <= self.ver {
            return Transition::Stay;
        }
        let is_mine = holder(entry) == me;
        let is_fill = entry.phase == Phase::Fill;

        match self.role {
            Role::Live | Role::Refilling if is_mine => Transition::Stay,
            Role::Live => Transition::Strand,

            Role::Sealed(_) if is_mine && is_fill => Transition::ServeEmpty,
            // A target that was removed may have served after a switch that this node has not seen.
            Role::Sealed(target) if is_mine && !is_member(target) => Transition::Serve(UntoldLoss::Writes),
            Role::Sealed(_) if is_mine => Transition::Serve(UntoldLoss::Nothing),
            // The slot returns if its target is removed before it settles.
            Role::Sealed(_) if entry.owner == me => Transition::Stay,

            // The source may have served again after an abort that this node has not seen.
            Role::Complete if is_mine && is_fill => Transition::Serve(UntoldLoss::Writes),
            Role::Complete if is_mine => Transition::Serve(UntoldLoss::Nothing),
            Role::Complete if entry.next == Some(me) => Transition::CopyOn,
            Role::Partial if is_mine => Transition::ServeEmpty,
            Role::Partial if entry.next == Some(me) => Transition::Stay,

            _ => Transition::Retire,
        }
    }
}

/// Returns the occupant whose vnode serves a slot.
pub(crate) fn holder(entry: &SlotEntry) -> Occupant {
    entry.read_node().unwrap_or_else(|| entry.destined())
}

impl fmt::Display for SlotId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}-{}", self.partition.bits().count(), self.partition.index(), self.slot)
    }
}
