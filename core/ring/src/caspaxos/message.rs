//! The messages of a register service: operations for a coordinator, and requests for the acceptors.

use super::{Ballot, Envelope, Item, Payload, Prepare, Release, Vote};
use bytes::Bytes;
use rondel_proto::{Msg, Schema, schema::mix, wire};

/// To a coordinator: a [`Swap`]. The reply is the new token, or `None` after a conflict.
pub const SWAP: u16 = 0xFF40;
/// To an acceptor: a [`Request`] other than [`Action::Accept`]. The reply is an [`Answer`].
pub const ASK: u16 = 0xFF41;
/// To an acceptor: a [`Request`] with [`Action::Accept`], which passes admission control like any write.
pub const ACCEPT: u16 = 0xFF42;
/// To a coordinator: reads the register in a round. The reply is an optional [`Item`] without a ballot.
pub const GET: u16 = 0xFF43;
/// To a coordinator: deletes the value if the write with this id has stored it. Otherwise the coordinator proposes the
/// current value again, which brings all replicas up to date. The body is an optional id.
pub const EXPIRE: u16 = 0xFF44;
/// To a coordinator: a [`Prepare`]. The reply is a [`Vote`].
pub const PREPARE: u16 = 0xFF45;
/// To a coordinator: a [`Release`]. The reply is empty.
pub const RELEASE: u16 = 0xFF46;
/// In a [`Prepare`]: an [`Expectation`]. The reply is the token, or `None` if the expectation does not hold.
pub const CHECK: u16 = 0xFF47;
/// In a [`Prepare`]: asks for the key's turn, for a number of milliseconds. It stores nothing, and a discard ends it.
pub const TURN: u16 = 0xFF48;
/// To an acceptor of a finalized cluster: a [`DeltaAccept`]. The reply is an [`Answer`].
pub const ACCEPT_DELTA: u16 = 0xFF49;
/// The detail of the refusal of a [`DeltaAccept`] whose base the acceptor does not hold.
pub const LACKS_BASE: &[u8] = b"\xffbase";
/// To a coordinator of a finalized cluster: a [`DeltaSwap`]. The reply is the new token, or `None` if the base differs.
pub const SWAP_DELTA: u16 = 0xFF4A;
/// The body of a [`GET`] that only asks whether operations wait for the key's locks. It succeeds at once if they do.
pub const QUEUE_PROBE: &[u8] = b"queue";
/// To a coordinator: converts the value to its current shape, and keeps its token. The body and the reply are empty.
pub const MIGRATE: u16 = 0xFF4F;
/// Lower numbers belong to the operations of applications.
const CORE_MESSAGES_MIN: u16 = 0xFF00;

/// Whether a message changes a value for a caller, who may give up on it. The others serve core's own protocols.
pub fn is_callers_write(message: u16) -> bool {
    matches!(message, SWAP | SWAP_DELTA) || message < CORE_MESSAGES_MIN
}

/// Whether a message asks an acceptor to store a proposal.
pub fn is_accept(message: u16) -> bool {
    matches!(message, ACCEPT | ACCEPT_DELTA)
}

/// Returns the application's operation inside a forwarded request, whose body starts with the replication factor.
///
/// The schema of [`Prepare`] does not cover that operation. A node with another schema for it would misread its bytes.
pub fn wrapped_operation(message: u16, body: &Bytes) -> Option<u16> {
    if message != PREPARE || body.is_empty() {
        return None;
    }
    let operation = Msg::<Prepare>::from_bytes(body.slice(1..)).ok()?.message.to_native();
    (operation < CORE_MESSAGES_MIN).then_some(operation)
}

/// Returns each message's id, name and schema hash.
pub fn all() -> [(u16, &'static str, u64); 9] {
    let of_acceptor = mix(Request::SHAPE, Answer::SHAPE);
    [
        (SWAP, "swap", mix(Swap::SHAPE, Option::<u64>::SHAPE)),
        (ASK, "ask", of_acceptor),
        (ACCEPT, "accept", of_acceptor),
        (GET, "get", Option::<Item>::SHAPE),
        (EXPIRE, "expire", Option::<u64>::SHAPE),
        (PREPARE, "prepare", mix(mix(Prepare::SHAPE, Vote::SHAPE), Envelope::SHAPE)),
        (RELEASE, "release", Release::SHAPE),
        (ACCEPT_DELTA, "accept-delta", mix(DeltaAccept::SHAPE, Answer::SHAPE)),
        (SWAP_DELTA, "swap-delta", mix(DeltaSwap::SHAPE, Option::<u64>::SHAPE)),
    ]
}

/// A compare-and-set.
#[wire(crate = rondel_proto, released = none)]
pub struct Swap {
    pub expected: Expectation,
    /// The new value, or `None` to delete.
    pub payload: Option<Payload>,
}

/// A compare-and-set whose payload holds a [delta](super::delta) against the value with `token`.
#[wire(crate = rondel_proto, released = none)]
pub struct DeltaSwap {
    pub token: u64,
    pub payload: Payload,
}

/// Paxos phase 2 for an item whose payload holds a [delta](super::delta) against that of the ballot `base`.
#[wire(crate = rondel_proto, released = none)]
pub struct DeltaAccept {
    pub n: u8,
    pub base: Ballot,
    pub item: Item,
}

/// The condition of a [`Swap`].
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum Expectation {
    Any,
    Absent,
    Present,
    Token(u64),
}

/// A request to an acceptor.
#[wire(crate = rondel_proto, released = none)]
#[doc(hidden)]
pub struct Request {
    /// The key's replication factor, or 0 in a read by a node that can't know it.
    pub n: u8,
    pub action: Action,
}

#[wire(crate = rondel_proto, released = none)]
pub enum Action {
    /// Report the row, without a promise.
    Read { with_item: bool },
    /// Paxos phase 1: promise to accept no lower ballot, and report the row with its item.
    Prepare(Ballot),
    /// Paxos phase 2.
    Accept(Item),
    /// Remove the tombstone with this ballot.
    Collect(Ballot),
}

/// An acceptor's reply. Everything that it reports is on disk.
#[wire(crate = rondel_proto, released = none)]
#[doc(hidden)]
pub enum Answer {
    Row(Report),
    Done,
    /// The ballot is too low. The next one must have a round above this.
    Preempted {
        round: u64,
    },
    /// The acceptor has lost this row or partition, and does not vote until it is rebuilt.
    Lost,
}

/// What an acceptor holds for a key.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default)]
pub struct Report {
    /// `None` if there is no row, which is not the same as a tombstone.
    pub header: Option<RowHeader>,
    pub item: Option<Item>,
    /// In a promise, the highest token of the tombstones that the acceptor has removed from the partition.
    pub token_floor: u64,
}

#[wire(crate = rondel_proto, released = none)]
#[derive(Copy)]
pub struct RowHeader {
    pub ballot: Ballot,
    /// See [`Item::evidence`].
    pub evidence: u16,
    pub n: u8,
}

impl Report {
    #[doc(hidden)]
    pub fn ballot(&self) -> Option<Ballot> {
        self.header.map(|header| header.ballot)
    }
}
