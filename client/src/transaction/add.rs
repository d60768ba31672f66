//! Atomic adds to integers in consistent buckets.

use super::{FailedCondition, TransactionError, TransactionItem, decode, explain_old_server};
use crate::{Bucket, batch::invalid, line::Expected};
use bytes::Bytes;
use rondel_proto::riak::transaction::{RondelTransactionReq, TransactionOutcome};
use std::time::Duration;

/// An amount to add to a key's decimal integer, and the bounds of the sum. An `i64` converts into one without bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct Addition {
    /// The amount, which may be negative.
    pub by: i64,
    /// The lowest permitted sum.
    pub min: Option<i64>,
    /// The highest permitted sum.
    pub max: Option<i64>,
    /// The time to live if the add creates the key, with a resolution of one second. Defaults to the bucket's.
    pub ttl: Option<Duration>,
}

impl Addition {
    /// Returns an addition without bounds.
    pub fn of(by: i64) -> Self {
        Self { by, min: None, max: None, ttl: None }
    }

    /// Sets the lowest permitted sum.
    pub fn min(self, min: i64) -> Self {
        Self { min: Some(min), ..self }
    }

    /// Sets the highest permitted sum.
    pub fn max(self, max: i64) -> Self {
        Self { max: Some(max), ..self }
    }

    /// Sets the time to live of a key that the add creates.
    pub fn expiring(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }
}

impl From<i64> for Addition {
    fn from(by: i64) -> Self {
        Self::of(by)
    }
}

impl Bucket {
    /// Adds to an integer in a consistent bucket, and returns the sum. An absent key counts as 0.
    ///
    /// # Errors
    /// [`TransactionError::Cancelled`] if the sum is out of bounds. After [`TransactionError::Unknown`], another call may
    /// add twice. To add exactly once, use [`Bucket::add_with_key`].
    pub async fn add(
        &self,
        key: impl AsRef<[u8]>,
        addition: impl Into<Addition>,
    ) -> Result<i64, TransactionError> {
        let mut request = RondelTransactionReq::default();
        request.items.push(TransactionItem::add(self, key, addition).0);
        let frame = self.client.transaction_frame(&mut request);

        let mut attempts = self.client.attempts().only_unsent();
        loop {
            let payload = attempts.ask(frame.clone(), Expected::Transaction).await;
            let cause = match payload.and_then(|payload| decode(payload, 1)) {
                Ok(response) if response.outcome() == TransactionOutcome::Cancelled => {
                    return Err(TransactionError::Cancelled(FailedCondition::all_of(&request, &response)));
                }
                Ok(response) => match response.results.first().and_then(|result| result.sum) {
                    Some(sum) => return Ok(sum),
                    None => invalid("the response has no sum"),
                },
                Err(cause) => explain_old_server(cause),
            };

            attempts.failed(cause).await.map_err(|source| match source.is_unknown() {
                true => TransactionError::Unknown { idempotency_key: Bytes::new(), source },
                false => TransactionError::Failed(source),
            })?;
        }
    }

    /// Like [`Bucket::add`], with retries. Calls with the same addition and idempotency key, of 1 to 255 bytes, count once in ten
    /// minutes. It costs as much as a transaction.
    ///
    /// Returns `None` if an earlier attempt or call has added, since the cluster does not keep the sum.
    ///
    /// # Errors
    /// As [`Client::commit_with_key`](crate::Client::commit_with_key).
    pub async fn add_with_key(
        &self,
        key: impl AsRef<[u8]>,
        addition: impl Into<Addition>,
        idempotency_key: impl Into<Bytes>,
    ) -> Result<Option<i64>, TransactionError> {
        let item = TransactionItem::add(self, key, addition);
        let committed = self.client.commit_with_key(&[item], idempotency_key).await?;
        Ok(committed.sums.first().copied().flatten())
    }
}
