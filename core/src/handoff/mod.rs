//! Handoff: moves items to the nodes that should hold them.
//!
//! * [`hinted`]: hinted handoff, from a fallback to an owner that missed writes.
//! * [`ownership`]: ownership handoff, from the old owner of a slot to the new one.
//! * [`refill`]: rebuild of rows that the local store has lost, from the other owners.
//! * [`memory`]: the same for the rows in memory, after a restart.
//! * [`stateful`]: all of this for vnodes that own their state.
//!
//! Ownership handoff, rebuild and [anti-entropy](crate::anti_entropy) all pull rows through [`transfer`], or
//! through [`registers`] for the services that hold those. [`pacing`] keeps ownership handoff out of the way of clients.

pub(crate) mod hinted;
pub(crate) mod load;
pub(crate) mod lost_writes;
pub(crate) mod memory;
pub(crate) mod ownership;
pub(crate) mod pacing;
pub(crate) mod refill;
pub(crate) mod registers;
pub(crate) mod stateful;
pub(crate) mod transfer;
pub(crate) mod turn;
