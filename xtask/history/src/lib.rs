//! Histories of operations on one register, and two independent checks that a history is linearizable.
//!
//! [`check_tokens`] trusts the order of the tokens, takes O(n log n), and names the offending operation.
//! [`check_linearizable`] ignores the tokens and searches for an order with Porcupine. Linearizability is a local
//! property, so it suffices to check each key's history by itself.
//!
//! A history starts with an empty register, and no two of its operations write the same value.
//!
//! [`transactions`] has the histories of requests that span several keys, and [`calls`] those of a client library's
//! calls, which may repeat their requests.

pub mod calls;
mod operation;
mod search;
#[cfg(test)]
mod tests;
mod tokens;
pub mod transactions;

pub use operation::{Counts, Operation, Outcome, Request, Version};
pub use search::check_linearizable;
pub use tokens::check_tokens;

use std::time::Duration;

/// Why a history was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Anomaly {
    /// An operation contradicts the order of the tokens, or the outcome of another operation.
    #[error("{reason}: {operation}")]
    Contradiction {
        /// The offending operation.
        operation: Box<Operation>,
        /// What it contradicts.
        reason: String,
    },
    /// No sequential order of the operations explains their outcomes.
    #[error("the history is not linearizable")]
    NotLinearizable,
    /// No serial order of the transactions explains their outcomes. The longest order ends before this transaction, which
    /// either finds an impossible state, or replaces a value that a later transaction still finds.
    #[error("the history is not strictly serializable at {0}")]
    NotSerializable(Box<transactions::Transaction>),
    /// The search was abandoned, so the history may be wrong.
    #[error("the search for a linearization did not finish within {0:?}")]
    TimedOut(Duration),
}

/// Runs both checks on the history of one key. `timeout` limits the search.
///
/// # Errors
/// The first [`Anomaly`].
pub fn check(history: &[Operation], timeout: Duration) -> Result<(), Anomaly> {
    check_tokens(history)?;
    check_linearizable(history, timeout)
}
