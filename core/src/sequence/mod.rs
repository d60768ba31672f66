//! The decided sequence: the one history of a cluster's topology and catalog (docs/protocols.md §3).
//!
//! Each [`Entry`] turns a [`DecidedState`] into the next one and is decided by a majority of the voters that the state
//! before it names: chained single-decree Paxos. So no two parts of a split network ever change the ring in two
//! ways, and reads and writes of data never wait for any of it.
//!
//! Everything here is pure but [`mod@file`]: a [`Replica`] takes requests and replies and gives effects, to be carried
//! out in order. The invariants: at one epoch of one lineage there is one root, every change takes place at most
//! once, and what is reported as decided survives as long as a majority of the voters' stores does.

mod acceptor;
mod change;
mod entry;
pub mod file;
mod fork;
mod layouts;
mod learner;
mod message;
mod plan;
mod properties;
mod proposer;
mod recovery;
mod replica;
mod state;
mod steps;
mod voters;
mod wishes;

#[cfg(test)]
mod simulation;
#[cfg(test)]
pub(crate) use state::tests as state_tests;

pub use acceptor::{Accepted, Ballot, Record};
pub(crate) use change::{Change, PlannedMove, Stage, Step, StepKind, TakePlace, UseLayout};
pub use change::{FORMAT_OF_CHANGES, FORMAT_OF_EXCLUSION, FORMAT_OF_FORMERS, FORMAT_OF_LAYOUTS, Wish};
pub(crate) use entry::AnyDelta;
pub use entry::{Delta, DeltaRecord, Entry, Refusal, SetAddress, SetStore};
pub use file::DecidedFile;
pub use fork::Difference;
pub use learner::{CATCHUP_ENTRIES_MAX, Catchup, LearnError};
pub use message::{
    Accept, AcceptReply, Decided, DecidedReply, Prepare, PrepareReply, Refused, Reply, Request, StatePull,
    StatePullReply,
};
pub(crate) use plan::{OTHER_BASIS, Plan};
pub use properties::{CATALOG_BYTES_MAX, PROPERTY_SET_BYTES_MAX};
pub(crate) use properties::{CHANGED_MEANWHILE, Seen};
pub use proposer::Proposal;
pub(crate) use proposer::Wanted;
pub(crate) use recovery::Recovery;
pub(crate) use replica::Voting;
pub use replica::{Effect, Replica, Report};
pub use state::{
    Ancestor, ChangeId, DecidedState, KeyRouting, Member, MemberStatus, PropertySet, RECENT_CHANGES_MAX,
    Root, Staged, Topology, VOTERS_MAX,
};
pub(crate) use voters::Presence;
pub(crate) use wishes::Judged;

/// The earlier name of [`DecidedState`], for programs that use it.
#[doc(hidden)]
pub use state::DecidedState as State;
