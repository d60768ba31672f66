//! The items of a transaction, and their conditions.

use super::{Addition, FailedCondition};
use crate::{Bucket, Context, Value};
use bytes::Bytes;
use rondel_proto::riak::transaction::{RondelTransactionItem, TransactionCondition, TransactionOp};

/// An operation on one key, for [`Client::commit`](crate::Client::commit).
#[derive(Debug, Clone, PartialEq)]
pub struct TransactionItem(pub(super) RondelTransactionItem);

impl TransactionItem {
    /// Returns an item that stores a value.
    pub fn put(
        bucket: &Bucket,
        key: impl AsRef<[u8]>,
        value: impl Into<Value>,
        condition: Condition,
    ) -> Self {
        Location::new(bucket, key).put(value.into(), condition)
    }

    /// Returns an item that deletes the key's value, if it has one.
    pub fn delete(bucket: &Bucket, key: impl AsRef<[u8]>, condition: Condition) -> Self {
        Location::new(bucket, key).item(TransactionOp::Delete, condition)
    }

    /// Returns an item that has a condition, and changes nothing.
    pub fn check(bucket: &Bucket, key: impl AsRef<[u8]>, condition: Condition) -> Self {
        Location::new(bucket, key).item(TransactionOp::Check, condition)
    }

    /// Returns an item that adds to a decimal integer, and keeps its metadata and expiry. An absent key counts as 0.
    pub fn add(bucket: &Bucket, key: impl AsRef<[u8]>, addition: impl Into<Addition>) -> Self {
        Location::new(bucket, key).add(addition.into())
    }
}

/// What an item expects of its key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The key has exactly this version. The default context stands for [`Condition::Absent`].
    Version(Context),
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
    /// The key may hold anything.
    Any,
}

/// The full name of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location {
    bucket_type: Bytes,
    bucket: Bytes,
    pub(super) key: Bytes,
}

impl Location {
    pub(super) fn new(bucket: &Bucket, key: impl AsRef<[u8]>) -> Self {
        Self {
            bucket_type: bucket.kind.clone().unwrap_or_else(|| "default".into()),
            bucket: bucket.name.clone(),
            key: Bytes::copy_from_slice(key.as_ref()),
        }
    }

    pub(super) fn of_failed(failed: &FailedCondition) -> Self {
        Self {
            bucket_type: failed.bucket_type.clone(),
            bucket: failed.bucket.clone(),
            key: failed.key.clone(),
        }
    }

    pub(super) fn add(&self, addition: Addition) -> TransactionItem {
        let mut item = self.message(TransactionOp::Add);
        item.by = Some(addition.by);
        item.min = addition.min;
        item.max = addition.max;
        item.ttl_s = addition.ttl.map(|ttl| ttl.as_secs());
        TransactionItem(item)
    }

    pub(super) fn put(&self, value: Value, condition: Condition) -> TransactionItem {
        let mut item = self.item(TransactionOp::Put, condition);
        item.0.ttl_s = value.ttl.map(|ttl| ttl.as_secs());
        item.0.content = Some(value.into_content());
        item
    }

    pub(super) fn item(&self, op: TransactionOp, condition: Condition) -> TransactionItem {
        let mut item = self.message(op);
        match condition {
            Condition::Version(Context(Some(vclock))) => item.vclock = Some(vclock),
            Condition::Version(_) | Condition::Absent => item.set_condition(TransactionCondition::Absent),
            Condition::Present => item.set_condition(TransactionCondition::Present),
            Condition::Any => item.set_condition(TransactionCondition::Any),
        }
        TransactionItem(item)
    }

    pub(super) fn message(&self, op: TransactionOp) -> RondelTransactionItem {
        let mut item = RondelTransactionItem::default();
        item.set_op(op);
        item.r#type = self.bucket_type.clone();
        item.bucket = self.bucket.clone();
        item.key = self.key.clone();
        item
    }
}
