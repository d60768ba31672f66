//! One-shot transactions and consistent reads of several keys.
//!
//! All attempts of a commit are the same bytes, with the same idempotency key. Once an attempt's outcome is unknown, so
//! is that of the commit, unless a later attempt succeeds or proves that none ever can.

mod add;
mod error;
mod item;
mod optimistic;
#[cfg(test)]
mod tests;
mod turn;

pub use add::Addition;
pub use error::{FailedCondition, TransactionError};
pub use item::{Condition, TransactionItem};
pub use optimistic::Transaction;

use crate::{
    Client, ConnectionError, Context, Error, ErrorCode, batch::invalid, line::Expected, refusal, runtime,
};
use bytes::{Bytes, BytesMut};
use rondel_proto::riak::transaction::{
    RondelTransactionReq, RondelTransactionResp, TransactionOp, TransactionOutcome,
};
use std::time::Duration;

/// How long after its first attempt a commit with an unknown outcome is resent. That outlasts a dead coordinator's locks,
/// and is far below the ten minutes for which the cluster remembers an idempotency key.
const RESEND_MAX: Duration = Duration::from_secs(30);
/// How often a generated idempotency key is replaced.
const REDRAWS_MAX: u32 = 16;
/// The longest timeout that a server gets, so that time is left to resend.
const SERVER_TIMEOUT_MS_MAX: u32 = 20_000;

/// A transaction that has taken effect.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed {
    /// Whether an earlier request with the same idempotency key had committed it.
    pub is_repeated: bool,
    /// For each item in order, the new context of a put or add, or `None`. All are `None` if the transaction is repeated.
    pub contexts: Vec<Option<Context>>,
    /// For each item in order, an add's sum or `None`. All are `None` if the transaction is repeated.
    pub sums: Vec<Option<i64>>,
}

impl Client {
    /// Applies up to 100 items on different keys of consistent buckets atomically, if all their conditions hold.
    ///
    /// # Errors
    /// [`TransactionError`]. Only after [`TransactionError::Unknown`] can anything have been written.
    pub async fn commit(&self, items: &[TransactionItem]) -> Result<Committed, TransactionError> {
        self.commit_items(items, None).await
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
        self.commit_items(items, Some(idempotency_key.into())).await
    }

    async fn commit_items(
        &self,
        items: &[TransactionItem],
        idempotency_key: Option<Bytes>,
    ) -> Result<Committed, TransactionError> {
        let mut request = RondelTransactionReq::default();
        request.items = items.iter().map(|item| item.0.clone()).collect();
        request.idempotency_key = idempotency_key;
        let response = self.call_transaction(request).await?;

        let context = |index: usize| response.results.get(index)?.vclock.clone().map(Context::from);
        Ok(Committed {
            is_repeated: response.outcome() == TransactionOutcome::Repeated,
            contexts: (0..items.len()).map(context).collect(),
            sums: (0..items.len()).map(|index| response.results.get(index)?.sum).collect(),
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
        let mut redraws = if is_write && request.idempotency_key.is_none() { REDRAWS_MAX } else { 0 };
        if is_write {
            request.idempotency_key.get_or_insert_with(new_idempotency_key);
        }
        let mut frame = self.transaction_frame(&mut request);

        // A commit may wait for a turn's holder, so it shares a connection only as a last resort.
        let mut place = None;
        if is_write && request.ticket.is_none() {
            place = runtime::timeout(self.options.timeout, self.servers.commits.acquire()).await.ok();
        }
        let is_alone = place.is_some() || request.ticket.is_some();

        let resend_until = runtime::now() + RESEND_MAX;
        let mut attempts = self.attempts();
        let mut unknown = None;
        let source = loop {
            if let Some(source) = unknown.take_if(|_| runtime::now() >= resend_until) {
                break source;
            }

            let payload = match is_alone {
                true => attempts.host().ask_alone(frame.clone(), Expected::Transaction).await,
                false => attempts.ask(frame.clone(), Expected::Transaction).await,
            };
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
                // The key places the record. While no attempt can commit, another key is as good, and has other replicas.
                Err(cause)
                    if redraws > 0
                        && runtime::now() < resend_until
                        && unknown.is_none()
                        && is_record_unavailable(&cause) =>
                {
                    redraws -= 1;
                    request.idempotency_key = Some(new_idempotency_key());
                    frame = self.transaction_frame(&mut request);
                }
                Err(cause) => {
                    if is_write && cause.may_be_done() {
                        let host = attempts.address().to_owned();
                        unknown = Some(Error { attempts: attempts.number, host, cause: cause.duplicate() });
                        attempts.lift_limit();
                    }
                    if let Err(error) = attempts.failed(explain_old_server(cause)).await {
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

    /// Encodes a request, after giving it a timeout if it has none.
    fn transaction_frame(&self, request: &mut RondelTransactionReq) -> Bytes {
        // The server gives up first, so that its reason arrives in time.
        request.timeout.get_or_insert((self.timeout_ms() / 10 * 9).clamp(1, SERVER_TIMEOUT_MS_MAX));

        let mut frame = BytesMut::new();
        request.put(&mut frame);
        frame.freeze()
    }
}

/// Adds the remedy to the error of a server that lacks transactions, or an item's operation.
fn explain_old_server(cause: ConnectionError) -> ConnectionError {
    if cause.code() == Some(ErrorCode::InvalidRequest) && cause.to_string().starts_with("unknown operation") {
        let text = format!("the server lacks an operation: upgrade all nodes ({cause})");
        return refusal::error(text, Some(ErrorCode::Unsupported));
    }
    refusal::explain_unsupported(cause, "transactions")
}

fn is_record_unavailable(cause: &ConnectionError) -> bool {
    !cause.may_be_done() && cause.to_string().contains("replicas of the transaction's record")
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
