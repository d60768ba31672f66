//! Paxos for one key (CASPaxos): the pure state machines behind registers (docs/internals/consensus.md).
//!
//! A value is replaced as a whole, so there is no log and no elected leader. The accepted ballot is stored in the
//! value's row, and the owners of the key's slots are its acceptors.

mod acceptor;
mod annex;
pub mod delta;
mod dropped_receipts;
mod envelope;
mod item;
mod locking;
pub mod message;
mod proposal;
mod quorums;
mod receipts;

pub use acceptor::{Acceptor, Bounds};
pub use annex::CallAttempt;
pub use dropped_receipts::DroppedReceipts;
pub use envelope::{AttemptId, Envelope, Holder, SharedEnvelope};
pub use item::{Ballot, Item, Payload};
pub use locking::READ_BYTES_MAX;
pub use locking::{Prepare, Release, Vote};
pub use message::{Action, Answer, DeltaAccept, DeltaSwap, Expectation, Report, Request, RowHeader, Swap};
pub use proposal::{Alteration, Attempts, Effect, OperationFn, Proposal, Resolution, Snapshot, decode};
pub use quorums::Quorums;
pub use receipts::Receipt;
