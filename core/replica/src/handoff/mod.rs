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
//! An oversized row travels in [`pieces`].

pub mod hinted;
pub mod load;
pub mod lost_writes;
pub mod memory;
pub mod ownership;
pub(crate) mod pacing;
pub mod pieces;
pub mod refill;
pub mod registers;
pub mod stateful;
pub mod transfer;
pub mod turn;
