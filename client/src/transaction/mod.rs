//! One-shot transactions and consistent reads of several keys.
//!
//! All attempts of a commit are the same bytes, with the same idempotency key. Once an attempt's outcome is unknown, so
//! is that of the commit, unless a later attempt succeeds or proves that none ever can.

mod error;
mod item;
mod optimistic;
#[cfg(test)]
mod tests;

pub use error::{FailedCondition, TransactionError};
pub use item::{Condition, TransactionItem};
pub use optimistic::Transaction;

use crate::{Client, ConnectionError, Context, Error, batch::invalid, line::Expected, refusal, runtime};
use bytes::{Bytes, BytesMut};
use rondel_proto::riak::transaction::{
    RondelTransactionReq, RondelTransactionResp, TransactionOp, TransactionOutcome,
};
use std::time::Duration;

/// How long after its first attempt a commit with an unknown outcome is resent. That outlasts a dead coordinator's locks,
/// and is far below the ten minutes for which the cluster remembers an idempotency key.
const RESEND_MAX: Duration = Duration::from_secs(30);
/// The longest timeout that a server gets, so that time is left to resend.
const SERVER_TIMEOUT_MS_MAX: u32 = 20_000;

/// A transaction that has taken effect.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed {
    /// Whether an earlier request with the same idempotency key had committed it.
    pub is_repeated: bool,
    /// For each item in order, a put's new context or `None`. All are `None` if the transaction is repeated.
    pub contexts: Vec<Option<Context>>,
}

impl Client {
    /// Applies up to 100 items on different keys of consistent buckets atomically, if all their conditions hold.
    ///
    /// # Errors
    /// [`TransactionError`]. Only after [`TransactionError::Unknown`] can anything have been written.
    pub async fn commit(&self, items: &[TransactionItem]) -> Result<Committed, TransactionError> {
        self.commit_with_key(items, new_idempotency_key()).await
    }

    /// Like [`Client::commit`]. Calls with the same items and key, of 1 to 255 bytes, take effect at most once in ten
    /// minutes.
    ///
    /// # Errors
    /// As [`Client::commit`]. An error says nothing about other calls with the same key.
    pub async fn commit_with_key(
        &self,
        items: &[TransactionItem],
        idempotency_key: impl Into<Bytes>,
    ) -> Result<Committed, TransactionError> {
        let mut request = RondelTransactionReq::default();
        request.items = items.iter().map(|item| item.0.clone()).collect();
        request.idempotency_key = Some(idempotency_key.into());
        let response = self.call_transaction(request).await?;

        let context = |index: usize| response.results.get(index)?.vclock.clone().map(Context::from);
        Ok(Committed {
            is_repeated: response.outcome() == TransactionOutcome::Repeated,
            contexts: (0..items.len()).map(context).collect(),
        })
    }

    /// Like [`Client::call`], for a transaction. It adds a timeout and, unless the request only reads, an idempotency key
    /// where they are missing. After an unknown outcome it resends for up to 30 s, whatever the retry policy.
    ///
    /// # Errors
    /// As [`Client::commit`].
    pub async fn call_transaction(
        &self,
        mut request: RondelTransactionReq,
    ) -> Result<RondelTransactionResp, TransactionError> {
        let is_write = request.items.iter().any(|item| item.op() != TransactionOp::Get);
        if is_write {
            request.idempotency_key.get_or_insert_with(new_idempotency_key);
        }
        // The server gives up first, so that its reason arrives in time.
        request.timeout.get_or_insert((self.timeout_ms() / 10 * 9).clamp(1, SERVER_TIMEOUT_MS_MAX));

        let mut frame = BytesMut::new();
        request.put(&mut frame);
        let frame = frame.freeze();

        let resend_until = runtime::now() + RESEND_MAX;
        let mut attempts = self.attempts();
        let mut unknown = None;
        let source = loop {
            if let Some(source) = unknown.take_if(|_| runtime::now() >= resend_until) {
                break source;
            }

            let payload = attempts.ask(frame.clone(), Expected::Transaction).await;
            match payload.and_then(|payload| decode(payload, request.items.len())) {
                Ok(response) if response.outcome() != TransactionOutcome::Cancelled => return Ok(response),
                Ok(response) => {
                    let failed = FailedCondition::all_of(&request, &response);
                    // No earlier attempt has committed. After a stale version none can, since versions never recur.
                    let is_final = failed.iter().any(|item| request.items[item.index].vclock.is_some());
                    match unknown {
                        Some(source) if !is_final => break source,
                        _ => return Err(TransactionError::Cancelled(failed)),
                    }
                }
                Err(cause) => {
                    if is_write && cause.may_be_done() {
                        let host = attempts.address().to_owned();
                        unknown = Some(Error { attempts: attempts.number, host, cause: cause.duplicate() });
                        attempts.lift_limit();
                    }
                    if let Err(error) =
                        attempts.failed(refusal::explain_unsupported(cause, "transactions")).await
                    {
                        break unknown.ok_or(TransactionError::Failed(error))?;
                    }
                }
            }
        };
        Err(TransactionError::Unknown {
            idempotency_key: request.idempotency_key.unwrap_or_default(),
            source,
        })
    }
}

fn new_idempotency_key() -> Bytes {
    format!("{:032x}", runtime::unique()).into()
}

/// Decodes a response, and checks that it fits a request with `count` items.
fn decode(payload: Bytes, count: usize) -> Result<RondelTransactionResp, ConnectionError> {
    let response = RondelTransactionResp::read(payload).map_err(invalid)?;
    let fits = match TransactionOutcome::try_from(response.outcome) {
        Ok(TransactionOutcome::Committed) => response.results.len() == count,
        Ok(TransactionOutcome::Repeated) => true,
        Ok(TransactionOutcome::Cancelled) => {
            !response.failed.is_empty() && response.failed.iter().all(|item| (item.index as usize) < count)
        }
        _ => false,
    };
    if fits { Ok(response) } else { Err(invalid("the response does not fit the transaction")) }
}
