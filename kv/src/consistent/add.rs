//! Atomic adds to decimal integers. The key's coordinator computes the sum, so concurrent adds never conflict.

use super::{
    ConsistentObject,
    transaction::{Target, TransactError, Transacted, TransactionItem, TransactionOptions, at},
};
use crate::{Client, Content, Context, object::nameless};
use rondel_buckets::Props;
use rondel_core::{
    causal::{Dot, Hlc},
    message,
    proto::{Msg, id::RequestId},
    register::{Alter, Draft, RegisterError, RegisterVnode},
    request::RequestError,
    transaction::{TransactionError, UnavailablePart},
    vnode::Refusal,
    wire,
};
use std::time::Duration;

/// An amount to add to a key's integer, and the bounds of the sum.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq, Default)]
pub struct Addition {
    /// The amount, which may be negative.
    pub by: i64,
    /// The lowest permitted sum.
    pub min: Option<i64>,
    /// The highest permitted sum.
    pub max: Option<i64>,
}

/// Why an add has not taken place.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum AddFailure {
    /// The sum would be below the minimum.
    BelowMin,
    /// The sum would be above the maximum.
    AboveMax,
    /// The sum would not fit into 64 bits.
    Overflow,
    /// The stored value is not a decimal 64-bit integer.
    NotAnInteger,
}

/// An add, alone or in a transaction, which its failure cancels.
#[message(id = 5, reply = AddReply, released = none)]
pub(super) struct ConsistentAdd {
    addition: Addition,
    /// The time to live of a key that the add creates.
    ttl_ms: Option<u64>,
    request: RequestId,
    /// Whether post-commit hooks need the new content.
    returns_content: bool,
}

/// The outcome of a [`ConsistentAdd`].
#[wire(released = none)]
#[expect(clippy::large_enum_variant, reason = "a reply is encoded at once, and never stored")]
pub(super) enum AddReply {
    Added { sum: i64, dot: Dot, hlc: Hlc, content: Option<Content> },
    Failed(AddFailure),
}

impl Client {
    /// Runs a request's only item as a single register operation.
    pub(super) async fn add_alone(
        &self,
        item: &TransactionItem,
        addition: Addition,
        options: &TransactionOptions,
    ) -> Result<Transacted, TransactError> {
        let deadline = self.deadline(options.timeout);
        let Target { row, props, registers } = self.item_target(0, &item.bucket, &item.key)?;
        let message = self.add_message(&props, addition, item.ttl).map_err(at(0))?;

        let mut post_commit = None;
        if message.returns_content {
            let unknown = Content::default();
            let prepared =
                self.prepare_post_commit(&props, &item.bucket, &item.key, &unknown, deadline).await;
            post_commit = Some(prepared.map_err(at(0))?);
        }

        let registers = registers.timeout(self.left(deadline));
        match registers.alter(&row, &message).await {
            Ok(AddReply::Added { sum, dot, hlc, content }) => {
                if let Some((mut post_commit, content)) = post_commit.zip(content) {
                    post_commit.call.write.content = content;
                    post_commit.spawn(None);
                }
                let contexts = vec![Some(Context::of_version(dot, hlc))];
                Ok(Transacted { is_repeated: false, contexts, sums: vec![Some(sum)] })
            }
            Ok(AddReply::Failed(failure)) => {
                Err(TransactError::AddFailed { adds: vec![(0, failure)], conditions: Vec::new() })
            }
            Err(RegisterError::Unavailable) if options.names_unavailable => {
                Err(TransactionError::Unavailable(UnavailablePart::Key { index: 0 }).into())
            }
            Err(error) => Err(TransactionError::Register(error).into()),
        }
    }

    /// Returns the operation for an add, if the bucket and all members can run it.
    pub(super) fn add_message(
        &self,
        props: &Props,
        addition: Addition,
        ttl: Option<Duration>,
    ) -> Result<ConsistentAdd, RequestError> {
        // Hooks run before the key is locked, when the sum is not known yet.
        if !props.precommit.is_empty() {
            return Err(RequestError::Refused("a bucket with pre-commit hooks takes no adds".into()));
        }
        let service = self.cluster.service::<RegisterVnode<ConsistentObject>>();
        if let Some(member) = service.member_without::<ConsistentAdd>() {
            let why = format!("{member} has no atomic add: finish the rolling upgrade first");
            return Err(RequestError::Refused(why));
        }

        Ok(ConsistentAdd {
            addition,
            ttl_ms: ttl.or(props.ttl).map(|ttl| ttl.as_secs().saturating_mul(1_000)),
            request: nameless(self.service.new_request_id()),
            returns_content: !props.postcommit.is_empty(),
        })
    }
}

impl Alter<ConsistentObject> for ConsistentAdd {
    fn alter(add: &Msg<Self>, draft: &mut Draft<'_, ConsistentObject>) -> Result<AddReply, Refusal> {
        let Self { addition, ttl_ms, request, returns_content } = add.to_owned();
        let now_ms = draft.unix_ms();

        // The cluster deletes no value that changes all the time. In a cluster that is not finalized, each add also restarts
        // the value's timer, so only its expiry time can end it.
        let has_expired = |held: &ConsistentObject| match draft.is_finalized() {
            true => draft.is_expired(),
            false => held.sibling.content.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms),
        };
        let live = draft.value().map(Msg::to_owned).filter(|held| !has_expired(held));
        let running_ttl_ms = live.as_ref().filter(|_| draft.is_finalized()).map(|held| held.ttl_ms);
        let mut content = live.map(|held| held.sibling.content).unwrap_or_else(|| Content {
            value: b"0".to_vec(),
            content_type: Some(b"application/json".to_vec()),
            expires_at_ms: ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms)),
            ..Content::default()
        });

        let sum = match addition.sum_with(&content.value) {
            Ok(sum) => sum,
            Err(failure) => {
                draft.cancel();
                return Ok(AddReply::Failed(failure));
            }
        };
        content.value = sum.to_string().into_bytes();

        let left_ms = content.expires_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms));
        let object = ConsistentObject::written(draft, request, content, running_ttl_ms.unwrap_or(left_ms));
        match running_ttl_ms {
            Some(_) => draft.set_keeping_ttl(&object),
            None => draft.set(&object),
        }

        let sibling = object.sibling;
        let content = returns_content.then_some(sibling.content);
        Ok(AddReply::Added { sum, dot: sibling.dot, hlc: sibling.hlc, content })
    }
}

impl Addition {
    fn sum_with(self, stored: &[u8]) -> Result<i64, AddFailure> {
        let stored = str::from_utf8(stored.trim_ascii()).ok().and_then(|text| text.parse::<i64>().ok());
        match stored.ok_or(AddFailure::NotAnInteger)?.checked_add(self.by) {
            None => Err(AddFailure::Overflow),
            Some(sum) if self.min.is_some_and(|min| sum < min) => Err(AddFailure::BelowMin),
            Some(sum) if self.max.is_some_and(|max| sum > max) => Err(AddFailure::AboveMax),
            Some(sum) => Ok(sum),
        }
    }
}
