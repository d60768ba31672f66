//! The messages about a vnode's own state, which travel as [`STATE`] and [`STATE_SYNC`].

use crate::{
    reply::{Failure, FailureCode},
    vnode::{
        MessageSchema,
        master::core_message::{STATE, STATE_SYNC},
    },
};
use bytes::Bytes;
use rondel_proto::{
    Msg, Schema, Wire,
    id::{Position, Ver},
    schema, wire,
};
use twox_hash::XxHash3_64;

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

/// A request by which the replicas of a partition compare a range of keys, or collect their markers.
#[wire(crate = rondel_proto, released = none)]
pub(crate) enum SyncRequest {
    /// Returns a [`RangeSum`].
    Sum { range: KeyRange },
    /// Returns the [`RangeParts`].
    Divide { range: KeyRange },
    /// Returns a [`ScanPage`] of the entries that have other digests than the `known` ones, which ascend.
    Missing { range: KeyRange, known: Vec<u64> },
    /// As [`StateRequest::Merge`], without the keys that a tick has just removed.
    Repair { entries: Vec<StateEntry> },
    /// Returns the [`ScanPage`] that begins at this key, with only its markers.
    Markers { from: Vec<u8> },
    /// Returns a [`ScanPage`] of the markers that the replica holds unchanged, and may remove those.
    Holds { markers: Vec<StateEntry>, removes: bool },
    /// Returns a `bool`: whether the replica serves, and has not started with a loss in this run.
    IsWhole,
    /// Asks any member for a `bool`: whether it may have values of the partition outside its replicas.
    Strays,
}

/// The keys from `from` on, and before `to`.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default, PartialEq, Eq)]
pub(crate) struct KeyRange {
    pub(crate) from: Vec<u8>,
    pub(crate) to: Option<Vec<u8>>,
}

/// The sum of the digests in the first part of a range.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct RangeSum {
    pub(crate) sum: u64,
    /// The key at which the rest begins.
    pub(crate) next: Option<Vec<u8>>,
}

#[wire(crate = rondel_proto, released = none)]
pub(crate) enum RangeParts {
    /// The keys that divide a large range, in ascending order.
    Cuts { keys: Vec<Vec<u8>> },
    /// The digests of a small range, in ascending order.
    Digests { known: Vec<u64> },
}

impl KeyRange {
    pub(crate) fn of_key(key: &[u8]) -> Self {
        Self { from: key.to_vec(), to: Some([key, &[0]].concat()) }
    }

    pub(crate) fn of_prefix(prefix: &[u8]) -> Self {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
        Self { from: prefix.to_vec(), to: last.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat()) }
    }

    pub(crate) fn ends_after(&self, key: &[u8]) -> bool {
        self.to.as_deref().is_none_or(|to| key < to)
    }
}

impl StateEntry {
    /// Hashes the key and the encoded value. Nodes compare the results, so the function must not change.
    pub(crate) fn digest(&self) -> u64 {
        let value = self.value.as_deref();
        value.map_or(0, |value| XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(&self.key), value))
    }
}

/// Returns the messages of a service whose values have the shape `value`.
pub(crate) fn schemas(value: u64) -> [MessageSchema; 2] {
    let describe = |id, name, shapes: [u64; 4]| {
        let shape = shapes.into_iter().fold(value, schema::mix);
        MessageSchema { id, name, shape, released: shape }
    };
    [
        describe(
            STATE,
            "state",
            [StateRequest::SHAPE, CopyPage::SHAPE, ScanPage::SHAPE, ReplicatedReply::SHAPE],
        ),
        describe(
            STATE_SYNC,
            "state-sync",
            [SyncRequest::SHAPE, RangeSum::SHAPE, RangeParts::SHAPE, ScanPage::SHAPE],
        ),
    ]
}

pub(crate) fn decode<T: Wire>(body: Bytes) -> Result<T, Failure> {
    let message = Msg::<T>::from_bytes(body).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    Ok(message.to_owned())
}

pub(crate) fn bytes_of(entries: &[StateEntry]) -> usize {
    entries.iter().map(|entry| entry.key.len() + entry.value.as_ref().map_or(0, Vec::len)).sum()
}
