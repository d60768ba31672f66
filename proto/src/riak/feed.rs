//! Rondel's extension of the Protocol Buffers interface for change feeds.
//!
//! The messages have codes that Riak leaves unassigned, so this module frames them. `proto/schema` has their `.proto`
//! definitions.

use super::{
    batch,
    messages::{DtFetchResp, RpbGetResp},
    pbc::count_fields,
};
use bytes::{Bytes, BytesMut};
use prost::{Enumeration, Message};

/// The message code of [`RondelFeedReq`].
pub const REQUEST_CODE: u8 = 244;
/// The message code of [`RondelFeedResp`].
pub const RESPONSE_CODE: u8 = 245;
/// The message code of [`RondelPollReq`].
pub const POLL_CODE: u8 = 246;
/// The message code of [`RondelPollResp`].
pub const PAGE_CODE: u8 = 247;
/// The most fields of a message, with the elements of its lists. No valid message comes near it.
const FIELDS_MAX: usize = 4_096;

/// A message of this module that has a frame of its own.
pub trait FeedMessage: Message + Default {
    /// The message code.
    const CODE: u8;

    /// Appends the message as a frame.
    fn put(&self, out: &mut BytesMut) {
        batch::put(out, Self::CODE, self);
    }

    /// Reads the message from a frame's payload.
    ///
    /// # Errors
    /// It is malformed, or has too many fields.
    fn read(payload: Bytes) -> Result<Self, FeedMessageError> {
        if count_fields(&payload) > FIELDS_MAX {
            return Err(FeedMessageError(format!("more than {FIELDS_MAX} fields")));
        }
        Self::decode(payload).map_err(|error| FeedMessageError(error.to_string()))
    }
}

/// Why a payload is not a valid feed message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid feed message: {0}")]
pub struct FeedMessageError(String);

/// What a [`RondelFeedReq`] asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
#[repr(i32)]
#[non_exhaustive]
pub enum FeedAction {
    /// List the user's feeds.
    List = 0,
    /// Describe a feed.
    Status = 1,
    /// Create a feed unless it exists.
    Create = 2,
    /// Delete a feed.
    Delete = 3,
    /// Acknowledge a key's current state without delivering it.
    Skip = 4,
    /// Change a feed's settings, and keep its backlog.
    Update = 5,
    /// Defer or reject changes.
    PutBack = 6,
    /// Deliver a key's current state now, and remove its dead letter.
    Retry = 7,
    /// Retry up to 256 keys that have dead letters.
    RetryDeadLetters = 8,
    /// Create a feed, but fail on a node that would ignore `expiries` and `dead_letters`.
    CreateWithOptions = 9,
}

/// A request to manage feeds.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelFeedReq {
    /// What to do.
    #[prost(enumeration = "FeedAction", tag = "1")]
    pub action: i32,
    /// The feed, unless the action is to list them.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The definition of the feed to create.
    #[prost(message, optional, tag = "3")]
    pub definition: Option<RondelFeedDefinition>,
    /// The key whose change to skip or retry.
    #[prost(bytes = "bytes", tag = "4")]
    pub key: Bytes,
    /// The settings to change.
    #[prost(message, optional, tag = "5")]
    pub update: Option<RondelFeedUpdate>,
    /// Up to 1,024 changes that come again later.
    #[prost(message, repeated, tag = "6")]
    pub defer: Vec<RondelDeferral>,
    /// Up to 256 changes that become dead letters.
    #[prost(message, repeated, tag = "7")]
    pub reject: Vec<RondelDeferral>,
    /// Retry only the dead letters of later keys.
    #[prost(bytes = "bytes", optional, tag = "8")]
    pub after: Option<Bytes>,
}

/// A change that a reader has failed to handle.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelDeferral {
    /// The change's receipt.
    #[prost(string, tag = "1")]
    pub receipt: String,
    /// How long the change waits: up to 7 days. By default that doubles from a second to ten minutes.
    #[prost(uint64, optional, tag = "2")]
    pub ms: Option<u64>,
    /// Why the attempt has failed.
    #[prost(string, tag = "3")]
    pub error: String,
}

/// New settings of a feed. Absent ones stay as they are.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelFeedUpdate {
    /// The feed expires once a change has been unacknowledged for this many seconds.
    #[prost(uint64, optional, tag = "1")]
    pub retention_s: Option<u64>,
    /// The user who gets the feed. Only an administrator may name another user.
    #[prost(string, optional, tag = "2")]
    pub owner: Option<String>,
    /// The webhook that gets the changes from now on.
    #[prost(string, optional, tag = "3")]
    pub webhook: Option<String>,
    /// The post-commit script that gets the changes from now on.
    #[prost(string, optional, tag = "4")]
    pub hook: Option<String>,
    /// The bucket for dead letters. An empty name turns them off.
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub dead_letters: Option<Bytes>,
    /// The number of failed attempts after which a change becomes a dead letter.
    #[prost(uint32, optional, tag = "6")]
    pub attempts_max: Option<u32>,
}

/// The response to a request that manages feeds.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelFeedResp {
    /// The listed feeds, or the one whose status was requested.
    #[prost(message, repeated, tag = "1")]
    pub feeds: Vec<RondelFeedStatus>,
    /// The feed to create did not exist yet.
    #[prost(bool, tag = "2")]
    pub created: bool,
    /// The key to skip had a pending change.
    #[prost(bool, tag = "3")]
    pub skipped: bool,
    /// The number of keys that were retried.
    #[prost(uint64, tag = "4")]
    pub retried: u64,
    /// The number of keys to retry of which the cluster has no trace.
    #[prost(uint64, tag = "5")]
    pub gone: u64,
    /// The key after which more dead letters may follow.
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub next: Option<Bytes>,
}

/// The keys that a feed covers, and who receives their changes.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelFeedDefinition {
    /// The bucket type. Default: `default`.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub r#type: Option<Bytes>,
    /// The bucket.
    #[prost(bytes = "bytes", tag = "2")]
    pub bucket: Bytes,
    /// The feed covers the keys that start with these bytes.
    #[prost(bytes = "bytes", tag = "3")]
    pub prefix: Bytes,
    /// Whether to leave out the existing keys.
    #[prost(bool, tag = "4")]
    pub from_now: bool,
    /// The feed expires once a change has been unacknowledged for this long. Default: 3 days.
    #[prost(uint64, optional, tag = "5")]
    pub retention_s: Option<u64>,
    /// The webhook in the nodes' configuration to which they push the changes.
    #[prost(string, optional, tag = "6")]
    pub webhook: Option<String>,
    /// The post-commit script that the nodes run for each change.
    #[prost(string, optional, tag = "7")]
    pub hook: Option<String>,
    /// Whether a key whose value expires is delivered again, as deleted.
    #[prost(bool, tag = "8")]
    pub expiries: bool,
    /// The bucket of the default type for the changes that keep failing.
    #[prost(bytes = "bytes", optional, tag = "9")]
    pub dead_letters: Option<Bytes>,
    /// The number of failed attempts after which a change becomes a dead letter. Default: 10.
    #[prost(uint32, optional, tag = "10")]
    pub attempts_max: Option<u32>,
}

/// A feed's definition, state and backlog.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelFeedStatus {
    /// The feed's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The definition, with its defaults filled in.
    #[prost(message, required, tag = "2")]
    pub definition: RondelFeedDefinition,
    /// The user who has created the feed.
    #[prost(string, optional, tag = "3")]
    pub owner: Option<String>,
    /// `creating`, `active` or `expired`.
    #[prost(string, tag = "4")]
    pub state: String,
    /// An estimate of the keys with unacknowledged changes.
    #[prost(uint64, tag = "5")]
    pub pending: u64,
    /// How long the oldest unacknowledged change has waited.
    #[prost(uint64, tag = "6")]
    pub oldest_s: u64,
    /// Why the feed has expired, or why its pushed deliveries are failing.
    #[prost(string, optional, tag = "7")]
    pub last_error: Option<String>,
    /// Up to 1,000 keys whose changes have been deferred. Only a request for the status lists them.
    #[prost(message, repeated, tag = "8")]
    pub failing: Vec<RondelFailingKey>,
}

/// A key whose pending change has been deferred.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelFailingKey {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The number of failed attempts at its current state.
    #[prost(uint32, tag = "2")]
    pub attempts: u32,
    /// The error of the last attempt.
    #[prost(string, tag = "3")]
    pub error: String,
    /// The time until the next attempt.
    #[prost(uint64, tag = "4")]
    pub due_in_s: u64,
}

/// A long poll, which acknowledges changes and asks for the next ones.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelPollReq {
    /// The feed's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The cursor of the previous page.
    #[prost(string, optional, tag = "2")]
    pub cursor: Option<String>,
    /// The receipts of up to 1,024 changes.
    #[prost(string, repeated, tag = "3")]
    pub ack: Vec<String>,
    /// The most changes to return: up to 256. With 0 the poll only acknowledges. Default: 100.
    #[prost(uint32, optional, tag = "4")]
    pub limit: Option<u32>,
    /// How long to wait if there is no change: up to a minute.
    #[prost(uint32, tag = "5")]
    pub wait_ms: u32,
    /// The part of the ring to read, numbered from 0.
    #[prost(uint32, tag = "6")]
    pub shard: u32,
    /// The number of parts of the ring. Default: 1.
    #[prost(uint32, optional, tag = "7")]
    pub shards: Option<u32>,
}

/// A page of changes.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelPollResp {
    /// The changes, at most one per key.
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<RondelChange>,
    /// The cursor for the next poll.
    #[prost(string, tag = "2")]
    pub cursor: String,
    /// Nothing is pending, and the initial scan is done.
    #[prost(bool, tag = "3")]
    pub caught_up: bool,
}

/// The state of a key that has changed. A deleted key has neither `object` nor `crdt`.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelChange {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Identifies this state of the key, for deduplication. Versions have no order.
    #[prost(string, tag = "2")]
    pub version: String,
    /// Acknowledges this state of the key.
    #[prost(string, tag = "3")]
    pub receipt: String,
    /// The object, as a get would return it.
    #[prost(message, optional, tag = "4")]
    pub object: Option<RpbGetResp>,
    /// The CRDT, as a fetch would return it.
    #[prost(message, optional, tag = "5")]
    pub crdt: Option<DtFetchResp>,
    /// The number of failed attempts at this state.
    #[prost(uint32, tag = "6")]
    pub attempts: u32,
}

impl RondelFeedReq {
    /// Returns a request without a definition or a key.
    #[must_use]
    pub fn new(action: FeedAction, name: &str) -> Self {
        Self { action: action.into(), name: name.to_owned(), ..Self::default() }
    }
}

impl FeedMessage for RondelFeedReq {
    const CODE: u8 = REQUEST_CODE;
}

impl FeedMessage for RondelFeedResp {
    const CODE: u8 = RESPONSE_CODE;
}

impl FeedMessage for RondelPollReq {
    const CODE: u8 = POLL_CODE;
}

impl FeedMessage for RondelPollResp {
    const CODE: u8 = PAGE_CODE;
}
