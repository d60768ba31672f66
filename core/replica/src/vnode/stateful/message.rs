//! The messages about a vnode's own state, which travel as [`STATE`](crate::vnode::master::core_message::STATE).

use crate::reply::{Failure, FailureCode};
use bytes::Bytes;
use rondel_proto::{
    Msg, Schema, Wire,
    id::{Position, Ver},
    schema, wire,
};

/// One key of a vnode's state.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub struct StateEntry {
    /// The key's position, or the first one of the vnode's partition if the key belongs to another.
    pub position: Position,
    pub key: Vec<u8>,
    /// `None` removes the key.
    pub value: Option<Vec<u8>>,
}

/// A request to the vnode of the one slot in its header.
#[wire(crate = rondel_proto, released = none)]
pub(crate) enum StateRequest {
    /// Returns the next [`CopyPage`] of a move, or `None` if the slot has never had state.
    Pull { at: CopyCursor, may_seal: bool },
    /// Returns the [`ScanPage`] that begins at this key.
    Scan { from: Vec<u8> },
    /// Returns the `Option<Vec<u8>>` value of the request's key.
    Get,
    /// Merges entries into a replica, or imports them into a sole vnode. A fallback keeps them as hints.
    Merge { entries: Vec<StateEntry> },
}

/// A page of one copy of a slot.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(crate) struct CopyCursor {
    pub(crate) copy: u64,
    pub(crate) page: u64,
}

#[wire(crate = rondel_proto, released = none)]
pub(crate) struct CopyPage {
    pub(crate) entries: Vec<StateEntry>,
    /// With this page, the target has all that the source had when it sent it.
    pub(crate) is_caught_up: bool,
    /// Set if the source serves nothing more at this partition version.
    pub(crate) sealed_at: Option<Ver>,
    pub(crate) untold: UntoldLoss,
}

/// A loss that no vnode has heard of yet.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UntoldLoss {
    Nothing,
    Writes,
    Everything,
}

#[wire(crate = rondel_proto, released = none)]
pub struct ScanPage {
    pub entries: Vec<StateEntry>,
    /// The key at which the next page begins.
    pub next: Option<Vec<u8>>,
    /// False while the replica waits for a refill.
    pub is_whole: bool,
    /// The replica has just started with a loss itself, so it can't make up for another's.
    pub has_just_lost: bool,
}

/// The reply to a write of a service with replicas.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct ReplicatedReply {
    pub(crate) reply: Vec<u8>,
    /// What the other replicas must merge.
    pub(crate) entries: Vec<StateEntry>,
}

/// Returns the shape hash of the messages of a service whose values have the shape `value`.
pub(crate) fn shape(value: u64) -> u64 {
    [StateRequest::SHAPE, CopyPage::SHAPE, ScanPage::SHAPE, ReplicatedReply::SHAPE]
        .into_iter()
        .fold(value, schema::mix)
}

pub(crate) fn decode<T: Wire>(body: Bytes) -> Result<T, Failure> {
    let message = Msg::<T>::from_bytes(body).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    Ok(message.to_owned())
}

pub(crate) fn bytes_of(entries: &[StateEntry]) -> usize {
    entries.iter().map(|entry| entry.key.len() + entry.value.as_ref().map_or(0, Vec::len)).sum()
}
