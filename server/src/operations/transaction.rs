//! Transactions on consistent buckets.
//!
//! Each item is authorized, checked against the quotas and billed like a single request. All items are admitted before
//! any key is touched.

use super::{Error, On, Permission, Principal, Server, Side};
use crate::{
    admission::{Metered as _, RequestContext},
    riak,
};
use bytes::Bytes;
use rondel_core::{
    register::RegisterError,
    transaction::{TransactionError, TurnTicket, UnavailablePart},
};
use rondel_kv::{
    AddFailure, Addition, Bucket, ConditionFailure, Content, Context, Fetched, GetOptions, KeyCondition,
    TransactError, Transacted, TransactionItem, TransactionOptions,
};
use rondel_proto::riak::transaction::{IDEMPOTENCY_KEY_BYTES_MAX, ITEMS_MAX, TransactionFailureReason};
use std::{collections::BTreeSet, ops::Range, pin::pin, time::Duration};

const _: () = assert!(ITEMS_MAX == rondel_core::transaction::KEYS_MAX);

/// Expiry times that lie before 1974 as milliseconds, but after 2001 as seconds.
const EXPIRY_IN_SECONDS: Range<u64> = 1_000_000_000..100_000_000_000;

/// A transaction as its client has sent it.
#[derive(Default)]
pub(crate) struct Transact {
    pub(crate) items: Vec<RawItem>,
    pub(crate) idempotency_key: Option<Bytes>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) ticket: Option<TurnTicket>,
    /// How long a turn lasts at most.
    pub(crate) hold: Duration,
}

/// An item that has not been validated.
#[derive(Default)]
pub(crate) struct RawItem {
    pub(crate) op: ItemOp,
    pub(crate) kind: Bytes,
    pub(crate) bucket: Bytes,
    pub(crate) key: Bytes,
    pub(crate) content: Option<Content>,
    pub(crate) ttl: Option<Duration>,
    pub(crate) vclock: Option<Bytes>,
    pub(crate) condition: Option<KeyCondition>,
    pub(crate) by: Option<i64>,
    pub(crate) min: Option<i64>,
    pub(crate) max: Option<i64>,
}

/// What an item does.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ItemOp {
    #[default]
    Get,
    Put,
    Delete,
    Check,
    Add,
    Turn,
    EndTurn,
}

/// How a transaction has ended.
pub(crate) enum TransactOutcome {
    /// The object of each get.
    Read(Vec<Option<Fetched>>),
    /// For each item, the context of the value that it has written, and its sum if it is an add.
    Committed {
        contexts: Vec<Option<Context>>,
        sums: Vec<Option<i64>>,
    },
    /// An earlier request with the same idempotency key has committed.
    Repeated,
    /// The conditions of the items at these indexes do not hold.
    Cancelled(Vec<(usize, TransactionFailureReason)>),
    /// A turn has begun, or the timeout has come first.
    Turn {
        ticket: TurnTicket,
        is_granted: bool,
    },
    TurnEnded,
}

impl Server {
    /// Runs a transaction on behalf of a client.
    pub(crate) async fn transact(&self, who: &Principal, asked: Transact) -> Result<TransactOutcome, Error> {
        self.guard.screen(who)?;
        asked.validate()?;
        let sole_op = asked.sole_op();

        let mut items = Vec::new();
        let mut requests = Vec::new();
        for (index, raw) in asked.items.into_iter().enumerate() {
            let needs = raw.op.needs();
            let item = raw.validate().map_err(|error| error.at(index))?;
            let request = self.guard.admit_step(who, needs, On::Bucket(&item.bucket));
            requests.push(request.map_err(|denied| Error::from(denied).at(index))?);
            items.push(item);
        }

        RequestContext::charge_together(&mut requests)?;
        if let Err(refusal) = self.admit_values(&items, &requests).await {
            requests.into_iter().for_each(RequestContext::forget);
            return Err(refusal);
        }

        let kv = &self.services.kv;
        let keys: Vec<_> = items.iter().map(|item| (item.bucket.clone(), item.key.clone())).collect();
        let mut options = TransactionOptions::default();
        options.timeout = asked.timeout;
        options.names_unavailable = true;

        let fair_share = self.guard.turn(who).await;
        match sole_op {
            Some(ItemOp::Get) => {
                let objects =
                    kv.read_together_with(&keys, &options).await.map_err(|error| with_key(error, &keys))?;
                let metered =
                    objects.into_iter().zip(requests).map(|(object, request)| object.metered(request));
                Ok(TransactOutcome::Read(metered.collect()))
            }
            Some(ItemOp::Turn) => {
                // Waiters must not keep the turn's holder out of the fair queue.
                drop(fair_share);
                let ticket = asked.ticket.unwrap_or_else(|| kv.turn_ticket());
                let turn = kv.turn(&keys, ticket)?.timeout(asked.timeout.unwrap_or(Duration::MAX));
                let taken = turn.take(asked.hold).await;
                Ok(TransactOutcome::Turn { ticket, is_granted: is_granted(taken)? })
            }
            Some(ItemOp::EndTurn) => {
                let ticket =
                    asked.ticket.ok_or_else(|| Error::Bad("ending a turn needs its `ticket`".into()))?;
                let turn = kv.turn(&keys, ticket)?;
                turn.end().await;
                Ok(TransactOutcome::TurnEnded)
            }
            _ => {
                options.idempotency_token =
                    asked.idempotency_key.map(|key| self.idempotency_token(who, &key));

                options.ticket = asked.ticket;

                let commit = pin!(kv.transact(items, options));
                TransactOutcome::of_commit(
                    RequestContext::charge_rows_together(&requests, commit).await,
                    &keys,
                )
            }
        }
    }

    /// Checks puts and adds against the quotas, bills them, and waits for search indexes that lag.
    async fn admit_values(
        &self,
        items: &[TransactionItem],
        requests: &[RequestContext],
    ) -> Result<(), Error> {
        let mut buckets = BTreeSet::<&Bucket>::new();
        for (index, (item, request)) in items.iter().zip(requests).enumerate() {
            let value_bytes = match &item.content {
                Some(content) if !content.tombstone => {
                    self.check_content(&item.bucket, content).map_err(|error| error.at(index))?;
                    content.value.len()
                }
                None if item.addition.is_some() => size_of::<i64>(),
                _ => continue,
            };
            if let Err(full) = self.guard.quotas().check_room(On::Bucket(&item.bucket))
                && self.needs_room(item).await?
            {
                return Err(self.quota_exceeded(full).at(index));
            }

            request.count_received((item.key.len() + value_bytes) as u64);
            buckets.insert(&item.bucket);
        }

        for bucket in buckets {
            if let Some(delay) = self.node.search.as_ref().and_then(|search| search.backpressure(bucket)) {
                delay.await;
            }
        }
        Ok(())
    }

    fn check_content(&self, bucket: &Bucket, content: &Content) -> Result<(), Error> {
        // A hook may still correct the value.
        if self.services.props(bucket).is_ok_and(|props| !props.precommit.is_empty()) {
            return Ok(());
        }
        if content.expires_at_ms.is_some_and(|at| EXPIRY_IN_SECONDS.contains(&at)) {
            return Err(Error::Bad("`expires_at_ms` takes milliseconds, not seconds".into()));
        }
        content.check_indexes().map_err(|error| Error::Bad(error.to_string()))
    }

    /// Whether a put grows its key, or an add creates one. A sum never outgrows 20 bytes.
    async fn needs_room(&self, item: &TransactionItem) -> Result<bool, Error> {
        let kv = &self.services.kv;
        let Some(content) = &item.content else {
            return Ok(kv.get(&item.bucket, &item.key, GetOptions::default()).await?.is_none());
        };

        let context = match &item.condition {
            KeyCondition::Version(context) => context,
            _ => &Context::default(),
        };
        Ok(!kv.put_shrinks(&item.bucket, &item.key, content, context).await?)
    }

    /// Scopes an idempotency key, so that no user can observe or block the transactions of another. Guests share a scope.
    fn idempotency_token(&self, who: &Principal, key: &[u8]) -> Vec<u8> {
        let user = who.user().unwrap_or_default();
        let id = self.guard.access().and_then(|access| access.user_id(user)).unwrap_or_default();
        [format!("kv:{id}:{}:{user}", user.len()).as_bytes(), key].concat()
    }
}

fn is_granted(taken: Result<(), TransactionError>) -> Result<bool, Error> {
    match taken {
        Ok(()) => Ok(true),
        Err(TransactionError::Conflict) => Ok(false),
        // Clients ask for turns before the cluster has them, which is no outage.
        Err(TransactionError::Register(RegisterError::NotEnabled(why))) => Err(Error::Bad(why)),
        Err(error) => Err(TransactError::from(error).into()),
    }
}

/// Converts an error, and names the key that it calls unavailable.
fn with_key(error: TransactError, keys: &[(Bucket, Bytes)]) -> Error {
    let TransactError::Transaction(TransactionError::Unavailable(UnavailablePart::Key { index })) = error
    else {
        return error.into();
    };
    let (bucket, key) = keys[index].clone();
    Error::KeyUnavailable { bucket, key }.at(index)
}

impl TransactOutcome {
    fn of_commit(result: Result<Transacted, TransactError>, keys: &[(Bucket, Bytes)]) -> Result<Self, Error> {
        match result {
            Ok(transacted) if transacted.is_repeated => Ok(Self::Repeated),
            Ok(Transacted { contexts, sums, .. }) => Ok(Self::Committed { contexts, sums }),
            Err(TransactError::Cancelled(conditions)) => Ok(Self::cancelled(&conditions, &[])),
            Err(TransactError::AddFailed { adds, conditions }) => Ok(Self::cancelled(&conditions, &adds)),
            Err(error) => Err(with_key(error, keys)),
        }
    }

    fn cancelled(conditions: &[(usize, ConditionFailure)], adds: &[(usize, AddFailure)]) -> Self {
        let conditions = conditions.iter().map(|&(index, failure)| match failure {
            ConditionFailure::Modified => (index, TransactionFailureReason::Modified),
            ConditionFailure::MatchFound => (index, TransactionFailureReason::MatchFound),
            ConditionFailure::NotFound => (index, TransactionFailureReason::NotFound),
        });
        let adds = adds.iter().map(|&(index, failure)| match failure {
            AddFailure::BelowMin => (index, TransactionFailureReason::BelowMin),
            AddFailure::AboveMax => (index, TransactionFailureReason::AboveMax),
            AddFailure::Overflow => (index, TransactionFailureReason::Overflow),
            AddFailure::NotAnInteger => (index, TransactionFailureReason::NotAnInteger),
        });

        let mut failures: Vec<_> = conditions.chain(adds).collect();
        failures.sort_by_key(|(index, _)| *index);
        Self::Cancelled(failures)
    }
}

impl Transact {
    /// Whether the transaction has gets, which exclude other items.
    pub(crate) fn is_read(&self) -> bool {
        self.sole_op() == Some(ItemOp::Get)
    }

    /// Returns the operation of the first item, if it excludes all others.
    fn sole_op(&self) -> Option<ItemOp> {
        self.items.first()?.op.sole()
    }

    fn validate(&self) -> Result<(), Error> {
        let count = self.items.len();
        if !(1..=ITEMS_MAX).contains(&count) {
            return Err(Error::Bad(format!("a transaction has 1 to {ITEMS_MAX} items, not {count}")));
        }
        if self
            .idempotency_key
            .as_ref()
            .is_some_and(|key| !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()))
        {
            return Err(Error::Bad(format!("an idempotency key has 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes")));
        }

        let mut keys = BTreeSet::new();
        for (index, item) in self.items.iter().enumerate() {
            if (item.op == ItemOp::Get) != self.is_read() {
                return Err(Error::Bad("a transaction can't mix gets with other items".into()).at(index));
            }
            if item.op.sole() != self.sole_op() {
                return Err(Error::Bad("a request can't mix turns with other items".into()).at(index));
            }
            if !keys.insert([&item.kind, &item.bucket, &item.key]) {
                return Err(Error::Bad("a transaction may name a key only once".into()).at(index));
            }
        }
        Ok(())
    }
}

impl RawItem {
    /// Returns the item with its default condition. A get or a turn becomes a check without a condition.
    fn validate(self) -> Result<TransactionItem, Error> {
        let invalid = |why: &str| Err(Error::Bad(why.to_owned()));
        let bucket = Bucket::typed(self.kind, self.bucket)?;
        let condition = match (self.op, self.vclock.as_deref(), self.condition) {
            (ItemOp::Put, None, None) => KeyCondition::Absent,
            (ItemOp::Check, None, None) => return invalid("a check needs a condition"),
            (_, None, None) => KeyCondition::Any,
            (ItemOp::Get, ..) => return invalid("a get takes no condition"),
            (ItemOp::Add, ..) => return invalid("an add takes no condition but `min` and `max`"),
            (ItemOp::Turn | ItemOp::EndTurn, ..) => return invalid("a turn takes no condition"),
            (_, Some(_), Some(_)) => return invalid("an item takes a vclock or another condition, not both"),
            (_, Some([]), None) => return invalid("the vclock is empty: use the condition `absent` instead"),
            (_, None, Some(condition)) => condition,
            (_, vclock, None) => KeyCondition::Version(
                riak::context(vclock).map_err(|error| Error::Bad(format!("`vclock`: {error}")))?,
            ),
        };

        let addition = match (self.op, self.by, self.min, self.max) {
            (ItemOp::Add, None, ..) => return invalid("an add needs `by`"),
            (ItemOp::Add, _, Some(min), Some(max)) if min > max => return invalid("`min` is above `max`"),
            (ItemOp::Add, Some(by), min, max) => Some(Addition { by, min, max }),
            (_, None, None, None) => None,
            _ => return invalid("only an add takes `by`, `min` or `max`"),
        };

        let mut item = match (self.op, self.content, self.ttl) {
            (ItemOp::Put, Some(content), _) if !content.tombstone => {
                TransactionItem::put(&bucket, self.key, content, condition)
            }
            (ItemOp::Put, ..) => return invalid("a put needs a value"),
            (ItemOp::Delete, None, None) => TransactionItem::delete(&bucket, self.key, condition),
            (ItemOp::Add, Some(_), _) => return invalid("an add takes no value"),
            (ItemOp::Add, None, _) | (_, None, None) => TransactionItem::check(&bucket, self.key, condition),
            _ => return invalid("only a put takes a value or a time to live"),
        };
        item.ttl = self.ttl;
        item.addition = addition;
        Ok(item)
    }
}

impl ItemOp {
    fn sole(self) -> Option<Self> {
        matches!(self, Self::Get | Self::Turn | Self::EndTurn).then_some(self)
    }

    fn needs(self) -> &'static [Permission] {
        match self {
            Self::Get | Self::Check => &[Permission::Get],
            Self::Put | Self::Turn | Self::EndTurn => &[Permission::Put],
            Self::Add => &[Permission::Get, Permission::Put],
            Self::Delete => &[Permission::Delete],
        }
    }
}

impl From<TransactError> for Error {
    fn from(error: TransactError) -> Self {
        match error {
            TransactError::Item { index, source } => Self::from(source).at(index),
            TransactError::Transaction(TransactionError::Register(
                error @ (RegisterError::Request(_)
                | RegisterError::Refused(_)
                | RegisterError::LostMajority { .. }),
            )) => Self::Request(error.into_request_error(), Side::Write),
            other => Self::Transaction(other),
        }
    }
}
