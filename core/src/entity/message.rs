//! The requests to the node that hosts an entity, and its replies.

use super::record::{Address, Invocation};
use crate::register::RegisterError;
use rondel_proto::{id::NodeId, wire};

/// The message number of a [`HostRequest`], in the service of its entity's type.
pub(crate) const REQUEST: u16 = 0xFF50;

/// What a request's head adds to its action, in place of a request id. Release 0.1.5 sends 0, and ignores it.
///
/// | action | detail |
/// |---|---|
/// | `Call` | the caller's release of the entity's type |
/// | `Receive` | the load of the sender's outbox |
/// | `Retry`, `Cancel` | the id of a single timer or send |
pub(super) type ActionDetail = u128;

/// The outcome of a [`HostRequest`]. After [`RegisterError::Unavailable`], the sender asks the next node.
pub(super) type HostOutcome = Result<HostReply, RegisterError>;

#[wire(crate = rondel_proto, released = none)]
pub(super) struct HostRequest {
    pub(super) address: Address,
    /// Whether the receiver is the sender's best candidate, and so should take the shard's lease if that is free.
    pub(super) may_acquire: bool,
    pub(super) action: EntityAction,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) enum EntityAction {
    Call(CallRequest),
    /// Apply the sends in this sender's outbox.
    Receive(Address),
    /// Do the work that is due.
    Wake,
    /// Make the timers and the sends due whose last attempt has failed.
    Retry,
    /// Drop the timers and the sends that have failed, and optionally the sends that wait behind them.
    Cancel {
        with_backlog: bool,
    },
    /// List the calls that the running turn waits for. This bypasses the mailbox.
    ListAwaited,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct CallRequest {
    pub(super) invocation: Invocation,
    pub(super) reply_shape: u64,
    pub(super) has_request_id: bool,
    /// The entity whose turn makes the call.
    pub(super) caller: Option<Address>,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) enum HostReply {
    /// Nothing was done. Ask the named holder of the lease, or else try again soon.
    Elsewhere(Option<NodeId>),
    /// The encoded reply of a call.
    Returned(Vec<u8>),
    Cycle(String),
    RequestIdReused,
    Received(DeliveryReport),
    /// Whether a wake, retry or cancel has found anything to do.
    Acted(bool),
    Awaited(Vec<AwaitedCall>),
}

#[wire(crate = rondel_proto, released = none)]
#[derive(Default)]
pub(super) struct DeliveryReport {
    /// The id of the last send that the receiver has applied.
    pub(super) applied: Option<u128>,
    /// The id of the next send, if its method has failed.
    pub(super) failed: Option<(u128, FailedAttempt)>,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct FailedAttempt {
    pub(super) error: String,
    /// Whether the cause lies outside the method, as in an unfinished upgrade.
    pub(super) is_external: bool,
}

impl HostReply {
    /// The reply to a call that another release has made before. Release 0.1.5 takes it for an unknown outcome.
    pub(super) const ALREADY_RAN: Self = Self::Acted(true);
}

impl From<RegisterError> for FailedAttempt {
    fn from(error: RegisterError) -> Self {
        Self { error: error.to_string(), is_external: !matches!(error, RegisterError::Refused(_)) }
    }
}

/// An edge of the wait-for graph.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq)]
pub(super) struct AwaitedCall {
    pub(super) id: u64,
    pub(super) callee: Address,
}
