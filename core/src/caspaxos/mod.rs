//! Paxos for one key (CASPaxos): the pure state machines behind [registers](crate::register) (docs/internals/consensus.md).
//!
//! A value is replaced as a whole, so there is no log and no elected leader. The accepted ballot is stored in the
//! value's row, and the owners of the key's slots are its acceptors.

mod acceptor;
mod annex;
mod envelope;
mod item;
mod locking;
pub(crate) mod message;
mod proposal;
mod quorums;

pub(crate) use acceptor::{Acceptor, Bounds};
pub(crate) use annex::CallAttempt;
pub use annex::Receipt;
pub(crate) use envelope::{AttemptId, Envelope, Holder, SharedEnvelope};
pub(crate) use item::{Ballot, Item, Payload};
pub use locking::READ_BYTES_MAX;
pub(crate) use locking::{Prepare, Release, Vote};
pub(crate) use message::{Action, Answer, Expectation, Report, Request, RowHeader, Swap};
pub(crate) use proposal::{
    Alteration, Attempts, Effect, OperationFn, Proposal, Resolution, Snapshot, decode,
};
pub(crate) use quorums::Quorums;
