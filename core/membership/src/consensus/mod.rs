//! Consensus (Paxos): the replicated log of changes to a cluster's topology and catalog (docs/internals/membership.md).
//!
//! The protocol is chained single-decree Paxos. Each [`Entry`] turns one [`DecidedState`] into the next, and is
//! committed by a majority of the voters that the previous state names. Two sides of a network partition therefore
//! never change the ring in different ways. Reads and writes of data never wait for consensus.
//!
//! Everything except [`mod@file`] is pure: a [`Replica`] takes requests and replies, and returns effects to execute in
//! order. The invariants are:
//!
//! * Each epoch of a lineage has one state hash.
//! * Every change is applied at most once.
//! * A change that is reported as committed survives as long as a majority of the voters' stores does.

mod acceptor;
mod change;
mod entry;
mod fallbacks;
mod feeds;
pub mod file;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod fixtures;
mod fork;
mod layouts;
mod learner;
mod message;
mod plan;
mod properties;
mod proposer;
mod recovery;
#[doc(hidden)]
pub mod refusal_texts;
mod registers;
mod removed;
mod replica;
mod restore;
mod ring;
mod state;
mod steps;
mod transactions;
mod validation;
mod voters;

#[cfg(test)]
mod simulation;

pub use acceptor::{Accepted, Ballot, Record};
#[doc(hidden)]
pub use change::{Change, PlannedMove, Stage, Step, StepKind, TakePlace, UseLayout};
pub use change::{
    FORMAT_OF_CHANGES, FORMAT_OF_DELIVERY, FORMAT_OF_EXCLUSION, FORMAT_OF_FEEDS, FORMAT_OF_FINALIZE,
    FORMAT_OF_FORMERS, FORMAT_OF_LAYOUTS, FORMAT_OF_REGISTER_SCHEMAS, FORMAT_OF_REGISTERS, FORMAT_OF_SCALE,
    FORMAT_OF_TRANSACTIONS, Wish,
};
#[doc(hidden)]
pub use entry::AnyDelta;
pub use entry::{Delta, DeltaRecord, Entry, Refusal, SetAddress, SetStore};
pub use fallbacks::FALLBACKS_MAX;
#[doc(hidden)]
pub use fallbacks::Release;
#[doc(hidden)]
pub use feeds::{FEEDS, FeedPhase, FeedRecord};
pub use file::DecidedFile;
pub use fork::Difference;
pub use learner::{CATCHUP_ENTRIES_MAX, Catchup, LearnError};
pub use message::{
    Accept, AcceptReply, Decided, DecidedReply, Prepare, PrepareReply, Refused, Reply, Request, StatePull,
    StatePullReply,
};
#[doc(hidden)]
pub use plan::Plan;
#[doc(hidden)]
pub use properties::ObservedSet;
#[doc(hidden)]
pub use properties::catalog_is_full;
pub use properties::{CATALOG_BYTES_MAX, PROPERTY_SET_BYTES_MAX};
#[doc(hidden)]
pub use proposer::AnyProposal;
pub use proposer::Proposal;
#[doc(hidden)]
pub use recovery::Recovery;
#[doc(hidden)]
pub use registers::{RaiseVersions, RegisterSettings, TOKEN_FLOOR_MAX, UseRegisters};
#[doc(hidden)]
pub use removed::{REMOVED_MEMBERS, RemovedMember};
#[doc(hidden)]
pub use replica::Voting;
pub use replica::{Effect, Replica, Report};
#[doc(hidden)]
pub use restore::{RESTORE, RestoreState};
pub use ring::RingChange;
pub use state::{
    Ancestor, ChangeId, DecidedState, KeyRouting, MEMBERS_MAX, Member, MemberStatus, PropertySet,
    RECENT_CHANGES_MAX, Root, Staged, Topology, VOTERS_MAX,
};
#[doc(hidden)]
pub use transactions::{TRANSACTIONS, TransactionSettings};
#[doc(hidden)]
pub use validation::WishVerdict;
#[doc(hidden)]
pub use voters::Presence;

/// The earlier name of [`DecidedState`], for programs that use it.
#[doc(hidden)]
pub use state::DecidedState as State;
