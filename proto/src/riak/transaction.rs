//! Rondel's extension of the Protocol Buffers interface for transactions on consistent buckets.
//!
//! A failed condition is a regular response, which names the item. Other failures are errors with these codes:
//!
//! | failure | [code](super::ErrorCode) |
//! |---|---|
//! | other transactions held the keys until the timeout | `unavailable` |
//! | the outcome is unknown, or a request with the same idempotency key is in progress | `outcome_unknown` |
//! | an invalid item, or an idempotency key that was used for another request | `invalid_request` |
//! | a bucket that is not consistent | `wrong_data_type` |
//!
//! The two messages have codes that Riak leaves unassigned, so this module frames them. `proto/schema` has their
//! `.proto` definitions.

use super::{batch, messages::RpbContent, pbc::count_fields};
use bytes::{Bytes, BytesMut};
use prost::{Enumeration, Message};

/// The message code of [`RondelTransactionReq`].
pub const REQUEST_CODE: u8 = 248;
/// The message code of [`RondelTransactionResp`].
pub const RESPONSE_CODE: u8 = 249;
/// The most items of a transaction.
pub const ITEMS_MAX: usize = 100;
/// The longest idempotency key.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// The most outer fields that are decoded: the items, and room for the other fields of this and later releases.
const FIELDS_MAX: usize = 2 * ITEMS_MAX;

/// Up to 100 items on different keys of consistent buckets, which take effect together or not at all.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelTransactionReq {
    /// Puts, deletes, checks and adds, or items that all have the same other operation.
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<RondelTransactionItem>,
    /// 1 to 255 bytes. A user's requests with the same key commit at most once in ten minutes.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub idempotency_key: Option<Bytes>,
    /// The timeout in milliseconds.
    #[prost(uint32, optional, tag = "3")]
    pub timeout: Option<u32>,
    /// The 16 bytes from an earlier turn. A commit with them ends the turn at its keys.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub ticket: Option<Bytes>,
    /// How long a turn lasts at most. It counts as 1,000 to 5,000.
    #[prost(uint32, optional, tag = "5")]
    pub hold_ms: Option<u32>,
}

/// An operation on one key. Its condition is `vclock` or `condition`, never both.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelTransactionItem {
    /// The operation.
    #[prost(enumeration = "TransactionOp", tag = "1")]
    pub op: i32,
    /// The bucket type.
    #[prost(bytes = "bytes", tag = "2")]
    pub r#type: Bytes,
    /// The bucket.
    #[prost(bytes = "bytes", tag = "3")]
    pub bucket: Bytes,
    /// The key.
    #[prost(bytes = "bytes", tag = "4")]
    pub key: Bytes,
    /// The value of a put.
    #[prost(message, optional, tag = "5")]
    pub content: Option<RpbContent>,
    /// The causal context of the version that the key must have.
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub vclock: Option<Bytes>,
    /// Whether the key must have a value.
    #[prost(enumeration = "TransactionCondition", optional, tag = "7")]
    pub condition: Option<i32>,
    /// The time to live of a put, or of a key that an add creates, in seconds.
    #[prost(uint64, optional, tag = "8")]
    pub ttl_s: Option<u64>,
    /// The amount of an add.
    #[prost(sint64, optional, tag = "9")]
    pub by: Option<i64>,
    /// The lowest sum that an add permits.
    #[prost(sint64, optional, tag = "10")]
    pub min: Option<i64>,
    /// The highest sum that an add permits.
    #[prost(sint64, optional, tag = "11")]
    pub max: Option<i64>,
}

/// The response to a transaction, also to a cancelled one.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelTransactionResp {
    /// How the transaction has ended.
    #[prost(enumeration = "TransactionOutcome", tag = "1")]
    pub outcome: i32,
    /// If it has committed: one result for each item, in the order of the request.
    #[prost(message, repeated, tag = "2")]
    pub results: Vec<RondelTransactionResult>,
    /// If it was cancelled: the items whose conditions do not hold.
    #[prost(message, repeated, tag = "3")]
    pub failed: Vec<RondelTransactionFailure>,
    /// After a request for a turn: its ticket.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub ticket: Option<Bytes>,
    /// After a request for a turn: whether it has begun. Otherwise ask again with the ticket.
    #[prost(bool, optional, tag = "5")]
    pub granted: Option<bool>,
}

/// The result of one item. It is empty for a delete, a check, and a get of an absent key.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelTransactionResult {
    /// The value that a get has found.
    #[prost(message, optional, tag = "1")]
    pub content: Option<RpbContent>,
    /// The causal context of the value that was read or written.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub vclock: Option<Bytes>,
    /// The fencing token of the value that was read or written.
    #[prost(uint64, optional, tag = "3")]
    pub token: Option<u64>,
    /// The value that an add has stored.
    #[prost(sint64, optional, tag = "4")]
    pub sum: Option<i64>,
}

/// An item whose condition does not hold.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelTransactionFailure {
    /// The item's position in the request, from 0.
    #[prost(uint32, tag = "1")]
    pub index: u32,
    /// Why the condition does not hold.
    #[prost(enumeration = "TransactionFailureReason", tag = "2")]
    pub reason: i32,
}

/// What an item does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
#[repr(i32)]
#[non_exhaustive]
pub enum TransactionOp {
    /// Read the key. Gets can't be mixed with other items.
    Get = 0,
    /// Write `content`. Without a condition, the key must be absent.
    Put = 1,
    /// Delete the key. Without a condition, it may hold anything.
    Delete = 2,
    /// Change nothing, but require a condition.
    Check = 3,
    /// Add `by` to a decimal integer. An absent key counts as 0. It takes no condition.
    Add = 4,
    /// Wait for a turn at the key. Turns can't be mixed with other items, and have no results.
    Turn = 5,
    /// End the turn of `ticket` without a commit. Such items can't be mixed either.
    EndTurn = 6,
}

/// A condition that names no version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
#[repr(i32)]
#[non_exhaustive]
pub enum TransactionCondition {
    /// The key has no value.
    Absent = 0,
    /// The key has a value.
    Present = 1,
    /// The key may hold anything.
    Any = 2,
}

/// How a transaction has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
#[repr(i32)]
#[non_exhaustive]
pub enum TransactionOutcome {
    /// A condition does not hold, and nothing was written.
    Cancelled = 0,
    /// All items have taken effect.
    Committed = 1,
    /// An earlier request with the same idempotency key has committed.
    Repeated = 2,
}

/// Why a condition does not hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
#[repr(i32)]
#[non_exhaustive]
pub enum TransactionFailureReason {
    /// The key has another version.
    Modified = 0,
    /// The key has a value.
    MatchFound = 1,
    /// The key has no value.
    NotFound = 2,
    /// The sum would be below `min`.
    BelowMin = 3,
    /// The sum would be above `max`.
    AboveMax = 4,
    /// The sum would not fit into 64 bits.
    Overflow = 5,
    /// The stored value is not a decimal 64-bit integer.
    NotAnInteger = 6,
}

/// Why a payload is not a valid transaction message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid transaction: {0}")]
pub struct TransactionMessageError(String);

impl RondelTransactionReq {
    /// Appends the message as a frame.
    pub fn put(&self, out: &mut BytesMut) {
        batch::put(out, REQUEST_CODE, self);
    }

    /// Reads the message from a frame's payload. The caller must check the number of items.
    ///
    /// # Errors
    /// It is malformed, or has too many fields.
    pub fn read(payload: Bytes) -> Result<Self, TransactionMessageError> {
        read(payload)
    }
}

impl RondelTransactionResp {
    /// Appends the message as a frame.
    pub fn put(&self, out: &mut BytesMut) {
        batch::put(out, RESPONSE_CODE, self);
    }

    /// Reads the message from a frame's payload. The caller must check the number of items.
    ///
    /// # Errors
    /// It is malformed, or has too many fields.
    pub fn read(payload: Bytes) -> Result<Self, TransactionMessageError> {
        read(payload)
    }
}

fn read<M: Message + Default>(payload: Bytes) -> Result<M, TransactionMessageError> {
    // Counted before decoding, because an item of two bytes decodes to hundreds.
    if count_fields(&payload) > FIELDS_MAX {
        return Err(TransactionMessageError(format!("at most {ITEMS_MAX} items are allowed")));
    }
    M::decode(payload).map_err(|error| TransactionMessageError(error.to_string()))
}
