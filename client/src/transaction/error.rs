//! The ways in which a transaction fails.

use crate::Error;
use bytes::Bytes;
use rondel_proto::riak::transaction::{
    RondelTransactionReq, RondelTransactionResp, TransactionFailureReason,
};
use std::fmt;

/// Why a transaction is not known to have committed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// These conditions were false, or these adds have failed. Nothing was written.
    #[error("{}; nothing was written", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Cancelled(Vec<FailedCondition>),
    /// A function's reads were inconsistent in each run until its time was up. Nothing was written.
    #[error("keys kept changing while the transaction read them; nothing was written")]
    Contended,
    /// The transaction may have committed, or may still do so.
    #[error("{} may or may not commit", subject(.idempotency_key))]
    Unknown {
        /// The key with which the same items can be committed again, to take effect at most once. It is empty after
        /// [`Bucket::add`](crate::Bucket::add), which can't be repeated safely.
        idempotency_key: Bytes,
        /// The last error that left the outcome unknown.
        source: Error,
    },
    /// A read has failed, or the commit was refused or not served. Nothing was written.
    #[error(transparent)]
    Failed(Error),
    /// A function has added to this key, and has also read it, written it or added to it again. Nothing was written.
    #[error("a function that adds to the key {} can't use it otherwise: use get and put instead", .0.escape_ascii())]
    MixedAdd(Bytes),
}

fn subject(idempotency_key: &[u8]) -> String {
    match idempotency_key {
        [] => "the add".to_owned(),
        key => format!("the transaction with the idempotency key {}", key.escape_ascii()),
    }
}

/// An item of a transaction whose condition was false.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedCondition {
    /// The item's position in the transaction, from 0.
    pub index: usize,
    /// The item's bucket type.
    pub bucket_type: Bytes,
    /// The item's bucket.
    pub bucket: Bytes,
    /// The item's key.
    pub key: Bytes,
    /// What the condition has found.
    pub reason: TransactionFailureReason,
}

impl FailedCondition {
    /// Whether the item is an add, which has found no integer or no permitted sum.
    #[must_use]
    pub fn is_add(&self) -> bool {
        use TransactionFailureReason::{AboveMax, BelowMin, NotAnInteger, Overflow};
        matches!(self.reason, BelowMin | AboveMax | Overflow | NotAnInteger)
    }

    pub(super) fn all_of(request: &RondelTransactionReq, response: &RondelTransactionResp) -> Vec<Self> {
        let conditions = response.failed.iter().filter_map(|failure| {
            let index = failure.index as usize;
            let item = request.items.get(index)?;
            Some(Self {
                index,
                bucket_type: item.r#type.clone(),
                bucket: item.bucket.clone(),
                key: item.key.clone(),
                reason: failure.reason(),
            })
        });
        conditions.collect()
    }
}

impl fmt::Display for FailedCondition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "items[{}]: ", self.index)?;
        for chunk in [&self.bucket_type[..], &self.bucket, &self.key].join(&b'/').utf8_chunks() {
            write!(out, "{}{}", chunk.valid(), chunk.invalid().escape_ascii())?;
        }

        out.write_str(match self.reason {
            TransactionFailureReason::MatchFound => " already exists",
            TransactionFailureReason::NotFound => " does not exist",
            TransactionFailureReason::BelowMin => " would fall below the minimum",
            TransactionFailureReason::AboveMax => " would exceed the maximum",
            TransactionFailureReason::Overflow => " would overflow",
            TransactionFailureReason::NotAnInteger => " does not hold a 64-bit integer",
            _ => " has changed",
        })
    }
}
