//! Transactions on consistent buckets, built on [core's](rondel_core::transaction).
//!
//! Pre-commit hooks run before any key is locked, and post-commit hooks only after a commit.

use super::{
    ConsistentObject,
    add::{AddFailure, AddReply, Addition},
    step::{ConsistentStep, StepReply},
    write::{ConditionFailure, Expected},
};
use crate::{
    client::Client,
    content::{Content, Fields},
    context::Context,
    error::PutError,
    get::{Fetched, GetOptions},
    hooks::PostCommitCall,
    object::nameless,
};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_buckets::{Bucket, Located, Props};
use rondel_core::{
    proto::id::RequestId,
    register::{RegisterError, Registers},
    request::{RequestError, count_touched, measure_rows},
    transaction::{Committed, KEYS_MAX, Step, Transaction, TransactionError, Turn, TurnTicket},
};
use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// A put, delete, check or add in a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionItem {
    /// A bucket of a consistent type.
    pub bucket: Bucket,
    /// The key, which no other item of the transaction may name.
    pub key: Bytes,
    /// What the key must hold for the transaction to commit.
    pub condition: KeyCondition,
    /// The new content: a [tombstone](Content::tombstone) for a delete, and `None` for a check.
    pub content: Option<Content>,
    /// The time to live of a put, as in [`PutOptions::ttl`](crate::PutOptions::ttl), or of a key that an add creates.
    pub ttl: Option<Duration>,
    /// Makes the item an add, which has no content and the condition [`KeyCondition::Any`].
    pub addition: Option<Addition>,
}

impl TransactionItem {
    /// Returns an item that writes a value.
    #[must_use]
    pub fn put(bucket: &Bucket, key: impl Into<Bytes>, content: Content, condition: KeyCondition) -> Self {
        Self { content: Some(content), ..Self::check(bucket, key, condition) }
    }

    /// Returns an item that deletes a key.
    #[must_use]
    pub fn delete(bucket: &Bucket, key: impl Into<Bytes>, condition: KeyCondition) -> Self {
        Self::put(bucket, key, Content::tombstone(), condition)
    }

    /// Returns an item that only requires a condition.
    #[must_use]
    pub fn check(bucket: &Bucket, key: impl Into<Bytes>, condition: KeyCondition) -> Self {
        Self { bucket: bucket.clone(), key: key.into(), condition, content: None, ttl: None, addition: None }
    }

    /// Returns an item that adds to a decimal integer, and keeps its metadata and expiry time. An absent key counts as 0.
    #[must_use]
    pub fn add(bucket: &Bucket, key: impl Into<Bytes>, addition: Addition) -> Self {
        Self { addition: Some(addition), ..Self::check(bucket, key, KeyCondition::Any) }
    }

    fn is_valid(&self) -> bool {
        self.addition.is_none() || (self.content.is_none() && self.condition == KeyCondition::Any)
    }
}

/// The condition of a [`TransactionItem`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyCondition {
    /// The key may hold anything.
    Any,
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
    /// The key has exactly the version with this context.
    Version(Context),
}

/// Options of a transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionOptions {
    /// Transactions with the same token commit at most once in ten minutes. They must have the same items.
    pub idempotency_token: Option<Vec<u8>>,
    /// The request timeout. Default and maximum: 60 s.
    pub timeout: Option<Duration>,
    /// The ticket of a [turn](Client::turn), which the commit ends at its keys.
    pub ticket: Option<TurnTicket>,
    /// Whether a missing majority is a [`TransactionError::Unavailable`]. Its step's index is that of the item.
    pub names_unavailable: bool,
}

/// A committed transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transacted {
    /// Whether an earlier request with the same idempotency token has committed it.
    pub is_repeated: bool,
    /// For each item, the context of the value that it has written. Empty if the transaction is repeated.
    pub contexts: Vec<Option<Context>>,
    /// For each item, the sum if it is an add. Empty if the transaction is repeated.
    pub sums: Vec<Option<i64>>,
}

/// Why a transaction or a joint read failed. Nothing was written, unless [`Self::Transaction`] says otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransactError {
    /// The conditions of the items at these indexes do not hold. Keys that are unavailable or stay locked are left out.
    #[error("the transaction was cancelled, because a condition does not hold")]
    Cancelled(Vec<(usize, ConditionFailure)>),
    /// An item names a bucket that is not consistent.
    #[error("a transaction needs buckets of a consistent type (items[{index}])")]
    NotConsistent {
        /// The item's index.
        index: usize,
    },
    /// An item is invalid, or a hook has refused it.
    #[error("{source} (items[{index}])")]
    Item {
        /// The item's index.
        index: usize,
        /// The error that a single request would get.
        source: PutError,
    },
    /// The transaction as a whole has failed.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    /// At least one add has cancelled the transaction.
    #[error("the transaction was cancelled, because an add has failed")]
    AddFailed {
        /// The failed adds, with the indexes of their items.
        adds: Vec<(usize, AddFailure)>,
        /// The conditions that do not hold either, as in [`Self::Cancelled`].
        conditions: Vec<(usize, ConditionFailure)>,
    },
}

impl Client {
    /// Applies all items or none. All nodes must have been built with `transactions()`.
    ///
    /// A single add without an idempotency token or a ticket needs no transaction, and costs as much as a put.
    ///
    /// # Errors
    /// [`TransactError`]. A retry with the same idempotency token is safe.
    pub async fn transact(
        &self,
        items: Vec<TransactionItem>,
        options: TransactionOptions,
    ) -> Result<Transacted, TransactError> {
        if let Some(index) = items.iter().position(|item| !item.is_valid()) {
            return Err(at(index)(RequestError::Refused("an add takes no value and no condition".into())));
        }
        if let [item] = &items[..]
            && let Some(addition) = item.addition
            && options.idempotency_token.is_none()
            && options.ticket.is_none()
        {
            return self.add_alone(item, addition, &options).await;
        }

        let deadline = self.deadline(options.timeout);
        let staged = self.env.timeout_at(deadline, self.stage(items, &options)).await;
        let staged = staged.map_err(|_| TransactionError::Register(RequestError::Overloaded.into()))??;

        // Core commits even if the caller drops this future, so the hooks must not depend on the caller either.
        let (reply, outcome) = oneshot::channel();
        let client = self.clone();
        self.env.spawn("transaction", async move {
            let mut touched = 0;
            let committed =
                measure_rows(pin!(staged.commit(&client, deadline)), |bytes| touched += bytes).await;
            drop(reply.send((committed, touched)));
        });

        let (committed, touched) = outcome.await.map_err(|_| TransactionError::Unknown)?;
        count_touched(touched);
        committed
    }

    /// Reads keys of consistent buckets as they were at one moment, and returns their objects in order.
    ///
    /// # Errors
    /// [`TransactError`].
    pub async fn read_together(
        &self,
        keys: &[(Bucket, Bytes)],
        timeout: Option<Duration>,
    ) -> Result<Vec<Option<Fetched>>, TransactError> {
        self.read_together_with(keys, &TransactionOptions { timeout, ..TransactionOptions::default() }).await
    }

    /// As [`Client::read_together`], with the options `timeout` and `names_unavailable`.
    ///
    /// # Errors
    /// [`TransactError`].
    pub async fn read_together_with(
        &self,
        keys: &[(Bucket, Bytes)],
        options: &TransactionOptions,
    ) -> Result<Vec<Option<Fetched>>, TransactError> {
        let targets = self.targets(keys.iter().map(|(bucket, key)| (bucket, key)))?;
        let mut read = self.cluster.read_together().timeout(self.left(self.deadline(options.timeout)));
        if options.names_unavailable {
            read = read.name_unavailable();
        }

        let steps: Vec<_> = targets.iter().map(|target| read.get(&target.registers, &target.row)).collect();
        let values = read.run().await?;

        let objects = steps.into_iter().enumerate().map(|(index, step)| {
            let found = values.get(step).map_err(RegisterError::into_request_error).map_err(at(index))?;
            Ok(found.map(|found| found.value.into()))
        });
        objects.collect()
    }

    /// Returns a ticket for [`Client::turn`] that is behind all earlier ones.
    #[must_use]
    pub fn turn_ticket(&self) -> TurnTicket {
        self.cluster.turn_ticket()
    }

    /// Describes a [turn](rondel_core::Cluster::turn) at keys of consistent buckets.
    ///
    /// # Errors
    /// [`TransactError`] if a key is invalid.
    pub fn turn(&self, keys: &[(Bucket, Bytes)], ticket: TurnTicket) -> Result<Turn, TransactError> {
        let mut turn = self.cluster.turn(ticket);
        for target in self.targets(keys.iter().map(|(bucket, key)| (bucket, key)))? {
            turn.key(&target.registers, &target.row);
        }
        Ok(turn)
    }

    /// Validates the keys of a request, and locates their registers.
    fn targets<'a>(
        &self,
        keys: impl ExactSizeIterator<Item = (&'a Bucket, &'a Bytes)>,
    ) -> Result<Vec<Target>, TransactError> {
        if keys.len() > KEYS_MAX {
            return Err(TransactionError::TooManyKeys { count: keys.len() }.into());
        }

        keys.enumerate().map(|(index, (bucket, key))| self.item_target(index, bucket, key)).collect()
    }

    pub(super) fn item_target(
        &self,
        index: usize,
        bucket: &Bucket,
        key: &Bytes,
    ) -> Result<Target, TransactError> {
        let Located { row, props, .. } = self.buckets.locate(bucket, key).map_err(at(index))?;
        if !props.is_consistent() {
            return Err(TransactError::NotConsistent { index });
        }
        let registers = self.registers_for(&props, None).map_err(at(index))?;
        Ok(Target { row, props, registers })
    }

    /// Runs the pre-commit hooks, and waits for room for the post-commit hooks. It has no effect on any key.
    async fn stage(
        &self,
        items: Vec<TransactionItem>,
        options: &TransactionOptions,
    ) -> Result<Staged, TransactError> {
        let targets = self.targets(items.iter().map(|item| (&item.bucket, &item.key)))?;
        let mut transaction = self.cluster.transaction();
        if let Some(ticket) = options.ticket {
            transaction = transaction.in_turn(ticket);
        }
        if options.names_unavailable {
            transaction = transaction.name_unavailable();
        }

        let mut retry_id = None;
        if let Some(token) = &options.idempotency_token {
            let fingerprint = fingerprint(token, &items);
            transaction = transaction.idempotency_token(token, fingerprint);
            retry_id = Some(RequestId(u128::from_le_bytes(fingerprint)));
        }

        let request = nameless(self.service.new_request_id());
        let mut steps = Vec::new();
        let mut calls = Vec::new();
        let mut hooked_steps = Vec::new();
        for (index, (item, target)) in items.into_iter().zip(targets).enumerate() {
            let TransactionItem { bucket, key, condition, mut content, ttl, addition } = item;
            let Target { row, props, mut registers } = target;
            if let Some(given) = content {
                content =
                    Some(self.checked_content(&props, &bucket, &key, &row, given).await.map_err(at(index))?);
            }

            let (step, content) = if let Some(addition) = addition {
                let message = self.add_message(&props, addition, ttl).map_err(at(index))?;
                // The reply has the content for the hooks.
                (ItemStep::Add(transaction.alter(&registers, &row, &message)), Some(Content::default()))
            } else {
                if content.as_ref().is_none_or(|content| content.tombstone) {
                    registers = registers.frees_room();
                }
                let message = ConsistentStep {
                    expected: condition.expected(),
                    must_exist: condition == KeyCondition::Present,
                    ttl_ms: content.as_mut().and_then(|content| self.start_ttl(content, ttl.or(props.ttl))),
                    content,
                    request,
                };
                (ItemStep::Conditional(transaction.alter(&registers, &row, &message)), message.content)
            };

            steps.push(step);
            if let Some(content) = content.filter(|_| !props.postcommit.is_empty()) {
                calls.push(PostCommitCall { props, write: self.hooked(&bucket, &key, content) });
                hooked_steps.push(step);
            }
        }

        let reservation = self.reserve_post_commit(&calls).await;
        Ok(Staged { transaction, steps, calls, hooked_steps, reservation, retry_id })
    }
}

/// The register of an item.
pub(super) struct Target {
    pub(super) row: Bytes,
    pub(super) props: Arc<Props>,
    pub(super) registers: Registers<ConsistentObject>,
}

/// The step of an item in core's transaction.
#[derive(Clone, Copy)]
enum ItemStep {
    Conditional(Step<StepReply>),
    Add(Step<AddReply>),
}

/// A transaction that is ready to commit.
struct Staged {
    transaction: Transaction,
    steps: Vec<ItemStep>,
    /// The writes to buckets with post-commit hooks.
    calls: Vec<PostCommitCall>,
    /// The step of each entry of `calls`.
    hooked_steps: Vec<ItemStep>,
    /// The room for `calls` in the backlog of scripts.
    reservation: Option<Box<dyn Send>>,
    /// Identifies a request with an idempotency token across its retries.
    retry_id: Option<RequestId>,
}

impl Staged {
    /// Commits the transaction, and starts its post-commit hooks.
    async fn commit(self, client: &Client, deadline: Instant) -> Result<Transacted, TransactError> {
        let Self { transaction, steps, calls, hooked_steps, reservation, retry_id } = self;
        let outcome = transaction.timeout(client.left(deadline)).commit().await;
        let committed = outcome.map_err(|error| commit_error(error, &steps))?;
        let is_repeated = committed.is_repeated();

        // The request that committed may have ended with an unknown outcome, and so without running its hooks.
        if calls.first().is_some_and(|first| first.record(retry_id) || !is_repeated) {
            let due: Vec<_> = calls
                .into_iter()
                .zip(hooked_steps)
                .map(|(call, step)| step.due_call(call, &committed))
                .collect();
            let calls = join_all(due).await;
            client.spawn_post_commit(calls.into_iter().flatten().collect(), reservation);
        }

        let (contexts, sums) = steps.iter().filter_map(|step| step.result(&committed)).unzip();
        Ok(Transacted { is_repeated, contexts, sums })
    }
}

impl ItemStep {
    /// Returns the item's new context and its sum, or `None` if the transaction is repeated.
    fn result(self, committed: &Committed) -> Option<(Option<Context>, Option<i64>)> {
        Some(match self {
            Self::Conditional(step) => match committed.reply(step)? {
                StepReply::Written(dot, hlc) => (Some(Context::of_version(dot, hlc)), None),
                _ => (None, None),
            },
            Self::Add(step) => match committed.reply(step)? {
                AddReply::Added { sum, dot, hlc, .. } => (Some(Context::of_version(dot, hlc)), Some(sum)),
                AddReply::Failed(_) => (None, None),
            },
        })
    }

    /// Returns the item's post-commit call with committed content, unless the item has changed nothing.
    async fn due_call(self, mut call: PostCommitCall, committed: &Committed) -> Option<PostCommitCall> {
        match self {
            Self::Conditional(step) if !committed.is_repeated() || call.props.precommit.is_empty() => {
                (!matches!(committed.reply(step), Some(StepReply::Unchanged))).then_some(call)
            }
            Self::Add(step) if !committed.is_repeated() => {
                let AddReply::Added { content, .. } = committed.reply(step)? else { return None };
                call.write.content = content?;
                Some(call)
            }
            // A repetition has no sum, and its pre-commit hooks may have returned another value than the committed one.
            _ => with_current_content(call).await,
        }
    }
}

impl KeyCondition {
    fn expected(&self) -> Expected {
        match self {
            Self::Any | Self::Present => Expected::Anything,
            Self::Absent => Expected::Absent,
            Self::Version(context) => Expected::of(context.consistent_dot()),
        }
    }
}

/// Gives a call its key's current value. Returns `None` if the key can't be read.
async fn with_current_content(mut call: PostCommitCall) -> Option<PostCommitCall> {
    let write = &mut call.write;
    let found = write.client.get(&write.bucket, &write.key, GetOptions::default()).await.ok()?;
    let sibling = found.and_then(|mut found| found.siblings.pop());
    write.content = sibling.map_or_else(Content::tombstone, |sibling| sibling.content);
    Some(call)
}

/// Attributes a cancellation to the items that have caused it.
fn commit_error(error: TransactionError, steps: &[ItemStep]) -> TransactError {
    let TransactionError::Cancelled(cancellation) = error else { return error.into() };

    let mut conditions = Vec::new();
    let mut adds = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        if let Some(why) = cancellation.refusal(index) {
            return at(index)(RequestError::Refused(why.to_owned()));
        }
        if let ItemStep::Conditional(step) = *step
            && let Some(StepReply::Failed(failure)) = cancellation.reply(step)
        {
            conditions.push((index, failure));
        }
        if let ItemStep::Add(step) = *step
            && let Some(AddReply::Failed(failure)) = cancellation.reply(step)
        {
            adds.push((index, failure));
        }
    }
    if adds.is_empty() {
        TransactError::Cancelled(conditions)
    } else {
        TransactError::AddFailed { adds, conditions }
    }
}

pub(super) fn at<E: Into<PutError>>(index: usize) -> impl Fn(E) -> TransactError {
    move |error| TransactError::Item { index, source: error.into() }
}

/// Hashes a request as its client has sent it: hooks, expiry times and request ids differ between retries. Nodes of all
/// releases must compute the same hash.
fn fingerprint(token: &[u8], items: &[TransactionItem]) -> [u8; 16] {
    let mut fields = Fields::default();
    fields.bytes(token);
    for TransactionItem { bucket, key, condition, content, ttl, addition } in items {
        fields.bytes(&bucket.prefix());
        fields.bytes(key);
        fields.optional(content.as_ref().map(unordered_hash).as_ref().map(|hash| &hash[..]));
        fields.number(ttl.map_or(u64::MAX, |ttl| ttl.as_secs()));
        if let Some(Addition { by, min, max }) = *addition {
            fields.bytes(b"add");
            for number in [by, min.unwrap_or(i64::MIN), max.unwrap_or(i64::MAX)] {
                fields.number(number.cast_unsigned());
            }
        }
        match condition {
            KeyCondition::Any => fields.bytes(b"any"),
            KeyCondition::Absent => fields.bytes(b"absent"),
            KeyCondition::Present => fields.bytes(b"present"),
            KeyCondition::Version(context) => fields.bytes(&context.to_bytes()),
        }
    }
    fields.finish()
}

/// Hashes content regardless of the order of its metadata and index terms, which clients may take from hash maps.
fn unordered_hash(content: &Content) -> [u8; 16] {
    let mut sorted = content.clone();
    sorted.user_metadata.sort();
    sorted.indexes.sort();
    sorted.hash()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_ignores_only_the_order_of_metadata_and_index_terms() {
        let of = |names: [&str; 2]| {
            let pairs = names.map(|name| (name.into(), None)).to_vec();
            let content = Content { user_metadata: pairs.clone(), indexes: pairs, ..Content::text("value") };
            let bucket = Bucket::typed(Bytes::from("type"), Bytes::from("bucket")).unwrap();
            fingerprint(b"token", &[TransactionItem::put(&bucket, "key", content, KeyCondition::Any)])
        };

        assert_eq!(of(["a", "b"]), of(["b", "a"]));
        assert_ne!(of(["a", "b"]), of(["a", "c"]));
    }
}
