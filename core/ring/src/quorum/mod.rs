//! Quorum counting: whether the responses so far meet N, R, W, PR, PW and DW, whether they still can, and which replica
//! to try next.
//!
//! A [`Tally`] counts an operation's responses over the slots of one [`ActiveList`], and a [`ReadTally`] adds the rules for
//! reads. Both are pure: the coordinator sends the replica requests (asks) that they list, and reports the responses. The
//! rules are:
//!
//! * A slot counts once, and only when its whole write set is covered, at the newest known `ver`.
//! * R, W and DW need as many distinct nodes as slots, or all available nodes if those are fewer. Otherwise an owner that is
//!   also the fallback for another slot would satisfy W = 2 with one disk, although a second node is up.
//! * A fallback never counts as an owner.
//! * A write that is only in memory counts if the operation allows it, but never as durable, as an owner or as a node.
//! * A moving slot contributes the distinct nodes of whichever side has fewer, because only one side will remain.
//!
//! Further responses never make a satisfied operation unsatisfied, unless a write in memory is lost. No operation is
//! both satisfied and impossible.

mod read;
mod tally;

pub use read::{Absence, Answer, ReadRule, ReadTally, ReadVerdict};
pub use tally::{Ask, AskId, AskState, Tally, Verdict};

use rondel_proto::wire;

#[cfg(doc)]
use crate::ring::ActiveList;

/// The quorum that an operation requires.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq)]
pub struct Quorum {
    /// N: the number of slots that the operation addresses.
    pub n: u8,
    /// R or W: the number of slots that must succeed.
    pub need: u8,
    /// DW: the number of slots that must have a write on disk. If it is less than `need`, writes in memory count for
    /// the rest. `owners` and `nodes` count only durable writes.
    pub durable: u8,
    /// PR or PW: the number of slots that must succeed through their owners.
    pub owners: u8,
    /// How many distinct nodes must take part: Riak's `node_confirms`.
    pub nodes: u8,
    /// Whether the quorum is strict: no fallbacks, and no hints.
    pub strict: bool,
}

impl Quorum {
    /// Returns a sloppy quorum of `need` durable responses out of `n`, with no other constraints.
    #[must_use]
    pub fn of(need: u8, n: u8) -> Self {
        Self { n, need, durable: need, owners: 0, nodes: 0, strict: false }
    }

    /// Returns a sloppy quorum of more than half of `n` slots.
    #[must_use]
    pub fn majority(n: u8) -> Self {
        Self::of(n / 2 + 1, n)
    }

    /// Whether the quorum needs a write to be durable on at least one replica.
    #[must_use]
    pub fn waits_for_a_disk(&self) -> bool {
        self.durable > 0 || self.owners > 0 || self.nodes > 0
    }

    /// Whether a write that is only in a replica's memory can count.
    #[must_use]
    pub fn counts_memory(&self) -> bool {
        self.durable < self.need
    }
}

/// The responses that an operation has collected, as reported in its reply.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, Default)]
pub struct Achieved {
    /// Slots that succeeded.
    pub slots: u8,
    /// Slots that succeeded through their owners alone.
    pub owners: u8,
    /// Distinct nodes among those slots. A moving slot counts as the side that gives fewer.
    pub nodes: u8,
}

impl Achieved {
    /// Returns the number of replicas on distinct nodes that are certain to remain after all moves.
    #[must_use]
    pub fn copies(&self) -> u8 {
        self.slots.min(self.nodes)
    }
}

/// The part of a quorum that was not met. `have` counts the successes or, if the operation was refused before it began,
/// the possible successes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unmet {
    /// Too few owners (Riak's `pr_val_unsatisfied` and `pw_val_unsatisfied`).
    #[error("{have} of {need} owners: wait until more owners are up, or ask for fewer")]
    Owners {
        /// The number of owners required.
        need: u8,
        /// The number of owners counted.
        have: u8,
    },
    /// Too few distinct nodes (Riak's `node_confirms`).
    #[error("{have} of {need} distinct nodes: wait until more nodes are up, or ask for fewer")]
    Nodes {
        /// The number of distinct nodes required.
        need: u8,
        /// The number of distinct nodes counted.
        have: u8,
    },
    /// Too few durable slots, or too few distinct nodes among them (Riak's `dw_val_unsatisfied`).
    #[error("{have} of {need} durable replicas: wait until more nodes are up, or ask for fewer")]
    Durable {
        /// The number of durable replicas required.
        need: u8,
        /// The number of durable replicas counted.
        have: u8,
    },
    /// Too few slots, or too few distinct nodes among them (Riak's `r_val_unsatisfied`, `w_val_unsatisfied`).
    #[error("{have} of {need} replicas: wait until more nodes are up, or ask for fewer")]
    Slots {
        /// The number of replicas required.
        need: u8,
        /// The number of replicas counted.
        have: u8,
    },
}

#[cfg(test)]
mod tests;
