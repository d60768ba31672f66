//! Failure detector: SWIM with suspicion and refutation, and Lifeguard's local health awareness.
//!
//! [`Liveness`] is a pure state machine. It takes messages, reports and the time, and yields messages and status
//! changes from [`Liveness::poll`]. The driver calls [`Liveness::tick`] at [`Liveness::deadline`]. Membership comes
//! from consensus, through [`Liveness::set_members`]: the detector never adds or removes a member.
//!
//! A member that fails a direct probe and then indirect probes through helpers becomes suspect. That rumour is
//! piggybacked on other messages. About three of the nodes that hear it probe the member too, and each confirmation shortens the
//! suspicion timeout. The others probe it only in the last second of that timeout.
//! A suspect refutes the rumour by raising its [`Generation`]. Invariant: a node declares a member
//! dead only after it has itself failed to reach it, directly and indirectly.
//!
//! A node that was paused, runs late or misses expected replies assumes that it is at fault: its timeouts grow, and those that
//! expired during a pause are ignored. Dead members are probed periodically for recovery.
//!
//! # Detection times
//!
//! Measured in the virtual network of this module's tests, with the default [`Config`]:
//!
//! | scenario | result |
//! |---|---|
//! | one of three nodes is killed | both others declare it dead after 1.4 to 2.4 s, median 1.8 s (400 runs) |
//! | one of three is killed, and both others lose their connections to it | always within 1.5 s |
//! | 20 % message loss, 3 to 9 nodes | no false positive in 30 hours |
//! | 20 % message loss, 2 nodes, so no helpers or confirmations | one false positive per hour |
//! | traffic | two messages per node and interval, regardless of cluster size |
//!
//! References: \[SWIM §3–4\], \[Lifeguard §IV\]. Differences: a rumour alone never makes a member dead; an accuser keeps
//! probing its suspect within a budget, and every message to it carries the accusation; a member that answers late gets longer timeouts; callers can add evidence
//! ([`Liveness::report_contact`], [`Liveness::report_unreachable`]).

mod config;
mod health;
mod machine;
mod message;
mod probe;
mod rumours;
mod slowness;
mod suspicion;
#[cfg(test)]
mod tests;

pub use config::Config;
pub use machine::Liveness;
pub use message::{Ack, AckFor, Claim, Generation, Message, Ping, PingFor, RUMOURS_PER_MESSAGE_MAX, Rumour};

use rondel_proto::id::NodeId;

/// A member's status, as this node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    /// The member responds, as far as is known.
    Alive,
    /// The member has failed a probe and has not refuted the suspicion yet. It may get requests, but others are
    /// preferable.
    Suspect,
    /// The member is down. Fallbacks take its requests.
    Dead,
}

/// An action or event for the failure detector's driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a message. Delivery is best effort.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// A member's status has changed.
    Changed {
        /// The member whose status changed.
        node: NodeId,
        /// The new status.
        status: Status,
    },
    /// A member has become slow, or has ceased to be.
    Slow {
        /// The member whose speed changed.
        node: NodeId,
        /// Whether the member is slow now.
        slow: bool,
    },
}
