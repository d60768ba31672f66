//! The outcomes of a transaction, and the typed access to its replies.

use super::KEYS_MAX;
use crate::{caspaxos::decode, register::RegisterError};
use bytes::Bytes;
use rondel_proto::Wire;
use std::{collections::BTreeMap, fmt, marker::PhantomData};

/// An operation of a transaction, whose reply is a `T`. It is valid only for the outcome of that transaction.
#[derive(Debug)]
pub struct Step<T> {
    index: usize,
    reply: PhantomData<fn() -> T>,
}

impl<T> Step<T> {
    pub(super) fn new(index: usize) -> Self {
        Self { index, reply: PhantomData }
    }

    /// Returns the number of steps that were added before this one.
    #[must_use]
    pub fn index(self) -> usize {
        self.index
    }
}

impl<T> Clone for Step<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Step<T> {}

/// A transaction that has taken effect. Reads and index queries that begin now include it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    pub(super) replies: Option<Vec<Bytes>>,
}

impl Committed {
    /// Whether an earlier request with the same idempotency token has committed the transaction.
    #[must_use]
    pub fn is_repeated(&self) -> bool {
        self.replies.is_none()
    }

    /// Returns a step's reply, or `None` if the transaction [is repeated](Self::is_repeated).
    #[must_use]
    pub fn reply<T: Wire>(&self, step: Step<T>) -> Option<T> {
        decode(self.replies.as_ref()?.get(step.index)?).ok()
    }
}

/// The steps that have cancelled a transaction. They are all such steps, except on keys that were unavailable, or stayed
/// locked for another second.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cancellation {
    /// The reply or the refusal of each step.
    pub(super) causes: BTreeMap<usize, Result<Bytes, String>>,
}

impl Cancellation {
    /// Returns the [indexes](Step::index) of the steps, in ascending order. There is at least one.
    pub fn steps(&self) -> impl Iterator<Item = usize> {
        self.causes.keys().copied()
    }

    /// Returns the reply of a step whose condition has failed.
    #[must_use]
    pub fn reply<T: Wire>(&self, step: Step<T>) -> Option<T> {
        decode(self.causes.get(&step.index)?.as_ref().ok()?).ok()
    }

    /// Returns the reason of a step that was refused.
    #[must_use]
    pub fn refusal(&self, index: usize) -> Option<&str> {
        self.causes.get(&index)?.as_ref().err().map(String::as_str)
    }
}

impl fmt::Display for Cancellation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let index = self.steps().next().unwrap_or_default();
        write!(out, "step {index}: {}", self.refusal(index).unwrap_or("its condition does not hold"))
    }
}

/// Why a transaction failed. An error speaks only for its own request: an earlier request with the same token and an
/// unknown outcome may still commit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// A condition has failed, or an operation has refused.
    #[error("the transaction was cancelled by {0}")]
    Cancelled(Cancellation),
    /// Other transactions held a key for too long. A retry is safe.
    #[error("other transactions hold the same keys; nothing was changed")]
    Conflict,
    /// Another request with the same token has not been decided yet. Repeat the request.
    #[error("a transaction with the same idempotency key is in progress")]
    InProgress,
    /// The token belongs to a request with another fingerprint.
    #[error("the idempotency key was used for a different transaction")]
    TokenMismatch,
    /// Two steps have the same key.
    #[error("step {index} repeats a key, and a transaction may name each key once")]
    RepeatedKey {
        /// The index of the later step.
        index: usize,
    },
    /// The transaction has more than [`KEYS_MAX`] steps.
    #[error("the transaction has {count} keys, and at most {KEYS_MAX} are allowed")]
    TooManyKeys {
        /// The number of steps.
        count: usize,
    },
    /// The operations exceed [`BYTES_MAX`](super::BYTES_MAX), or the stored values of their keys
    /// [`READ_BYTES_MAX`](super::READ_BYTES_MAX).
    #[error("the transaction reads, locks or writes at least {bytes} bytes, and at most {max} are allowed")]
    TooLarge {
        /// The size so far.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// A request for a register has failed, and the transaction was aborted.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// The transaction may have taken effect, or may still do so, but only as a whole.
    #[error(
        "the outcome of the transaction is unknown: repeat it with the same idempotency key, or read what it writes"
    )]
    Unknown,
    /// A register has no majority: see [`Transaction::name_unavailable`](super::Transaction::name_unavailable).
    #[error("no majority of the replicas of {0} responded; nothing was changed")]
    Unavailable(UnavailablePart),
}

/// A register that a transaction needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnavailablePart {
    /// One of its keys.
    #[error("the key of step {index}")]
    Key {
        /// The index of the key's step.
        index: usize,
    },
    /// The record of its outcome. Another idempotency key may have other replicas.
    // Clients recognize this text.
    #[error("the transaction's record")]
    Record,
    /// The registers that announce a snapshot.
    #[error("the registers that announce backups")]
    Snapshots,
}

impl TransactionError {
    /// Whether this request certainly has had no effect and never will.
    #[must_use]
    pub fn nothing_was_done(&self) -> bool {
        !matches!(self, Self::Unknown | Self::Register(RegisterError::Unknown))
    }
}
