//! Replies and failure codes. Every request gets exactly one reply, even if its responder is dropped.

mod inbox;

#[doc(hidden)]
pub use inbox::{Inbox, InboxItem};

use crate::env::Env;
use bytes::Bytes;
use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};
use tokio::sync::oneshot;

/// The result of a request: the encoded reply, or a failure.
pub type Outcome = Result<Bytes, Failure>;

/// The failure of a request on one node, as sent between nodes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}{}{}", if detail.is_empty() { "" } else { ": " }, shown(detail))]
pub struct Failure {
    /// The kind of failure.
    pub code: FailureCode,
    /// Human-readable text, unless the code documents a binary format.
    pub detail: Bytes,
}

/// Formats a detail for display: text unchanged, other bytes escaped.
fn shown(detail: &[u8]) -> String {
    match std::str::from_utf8(detail) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => detail.escape_ascii().to_string(),
    }
}

impl Failure {
    /// Creates a failure without detail.
    #[must_use]
    pub fn new(code: FailureCode) -> Self {
        Self { code, detail: Bytes::new() }
    }

    /// Creates a failure with a human-readable detail.
    #[must_use]
    pub fn because(code: FailureCode, detail: impl fmt::Display) -> Self {
        Self { code, detail: Bytes::from(detail.to_string()) }
    }

    /// Returns whether the request has a reply that is too long for its connection.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of_long_reply(&self) -> bool {
        self.code == FailureCode::Dropped && self.detail == REPLY_TOO_LONG
    }
}

/// Every release sends this text, which is all that tells the cause.
pub(crate) const REPLY_TOO_LONG: &str = "the reply is longer than a frame may be";

macro_rules! failure_codes {
    ($($(#[$doc:meta])* $name:ident = $code:literal, $text:literal;)*) => {
        /// The kind of a [`Failure`]. Wire numbers never change; an unknown one decodes as `Unknown`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum FailureCode { $($(#[$doc])* $name,)* }

        impl FailureCode {
            /// Returns the wire number.
            #[must_use]
            pub fn number(self) -> u16 {
                match self { $(Self::$name => $code,)* }
            }

            /// Returns the code for a wire number, or `Unknown`.
            #[must_use]
            pub fn from_number(number: u16) -> Self {
                match number { $($code => Self::$name,)* _ => Self::Unknown }
            }
        }

        impl fmt::Display for FailureCode {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str(match self { $(Self::$name => $text,)* })
            }
        }
    };
}

failure_codes! {
    /// A failure that this release does not know.
    Unknown = 0, "the peer failed in a way that this release does not know";
    /// A queue is full; nothing was done.
    Overloaded = 1, "the node is overloaded";
    /// No answer within the deadline. Whether the request was done is unknown.
    Expired = 2, "there was no answer within the deadline";
    /// The request's partition version (`ver`) is out of date. Nothing was done. The detail is the current version, in
    /// 4 little-endian bytes.
    Stale = 3, "the sender's view of the partition is out of date";
    /// The node does not own the addressed slot. Nothing was done. The detail is as for `Stale`.
    NotOwner = 4, "the node does not own the slot";
    /// The row exists but fails its checksum, so its content is unknown.
    Corrupt = 5, "the row is corrupt on this replica";
    /// The service has not started on this node, or has stopped. Nothing was done.
    NotServing = 6, "the service is not up on this node";
    /// The node does not know the service or the message; nothing was done.
    Unsupported = 7, "the node does not know this message";
    /// The application's handler refused.
    Refused = 8, "refused";
    /// The handler panicked; the batch it ran in was not applied.
    Panicked = 9, "the handler panicked";
    /// The store has failed or is closed. Whether a write is durable there is unknown.
    StoreFailed = 10, "the node's store has failed";
    /// The connection that carried the request was lost. Whether the request was done is unknown.
    Disconnected = 11, "the connection to the node was lost";
    /// The responder was dropped without an answer, or the answer can't be sent. Whether the request was done is
    /// unknown.
    Dropped = 12, "the request was dropped without an answer";
    /// The bytes do not decode; nothing was done.
    BadRequest = 13, "the request does not decode";
    /// The sender is not authorized. Nothing was done. The detail identifies the node's cluster state: the lineage in
    /// 16 bytes and the epoch in 8, little-endian. Older releases leave it empty.
    NotAllowed = 14, "the sender may not do this";
    /// The node's state is not yet current enough for the request. Nothing was done.
    NotReady = 15, "the node is not ready for this request";
    /// The disk is full or the object too large; nothing was done.
    NoRoom = 16, "the node has no room for this write";
    /// The coordinator did not reach the quorum. The write may have reached some replicas. The detail is three bytes:
    /// the unmet requirement, the responses required and the responses received.
    Unmet = 17, "too few replicas answered";
    /// The coordinator's deadline passed. The detail is two bytes: the responses required and the responses received.
    TimedOut = 18, "the deadline passed before enough replicas answered";
    /// The request is a duplicate, and the original reply is no longer known.
    Repeated = 19, "the request had been done before";
    /// The coordinator has no record of the request whose outcome it was asked for. Whether the request was done is
    /// unknown.
    Forgotten = 20, "the node does not know whether the request was done";
    /// The node is unreachable or not a member. Nothing was done.
    Unreachable = 21, "the node can't be reached";
}

impl FailureCode {
    /// Returns whether the request may have taken effect despite the failure.
    #[must_use]
    pub fn leaves_unknown(self) -> bool {
        matches!(
            self,
            Self::Unknown
                | Self::Disconnected
                | Self::Dropped
                | Self::StoreFailed
                | Self::Panicked
                | Self::Forgotten
        )
    }
}

/// Callback for the early acknowledgement that a write is in memory.
#[doc(hidden)]
pub type Accepted = Box<dyn FnOnce() + Send>;

/// The responder for one request. If dropped unanswered, it replies [`FailureCode::Dropped`] at once.
pub struct ReplyTo {
    recipient: Option<Recipient>,
    /// Set only for writes whose quorum counts in-memory acknowledgements.
    accepted: Option<Accepted>,
}

enum Recipient {
    Callback(Box<dyn FnOnce(Outcome) + Send>),
    Collector(Arc<dyn ResponseCollector>, usize),
}

/// Receives the responses to the numbered requests of one coordinator. It is called on any thread, and must not block.
trait ResponseCollector: Send + Sync {
    fn collect(&self, index: usize, outcome: Outcome);
}

impl ReplyTo {
    /// Creates a responder that calls `answer`. The callback can run on any thread and must not block.
    #[must_use]
    pub fn new(answer: impl FnOnce(Outcome) + Send + 'static) -> Self {
        Self { recipient: Some(Recipient::Callback(Box::new(answer))), accepted: None }
    }

    /// Returns a responder to pass along with a request, and the future of its answer.
    #[doc(hidden)]
    pub fn channel() -> (Self, PendingReply) {
        let (sender, receiver) = oneshot::channel();
        // The send fails if the requester has stopped waiting.
        (Self::new(|outcome| drop(sender.send(outcome))), PendingReply(receiver))
    }

    /// Sets the callback for the in-memory acknowledgement.
    #[doc(hidden)]
    pub fn or_accepted(mut self, accepted: Option<Accepted>) -> Self {
        self.accepted = accepted;
        self
    }

    /// Takes the callback for the in-memory acknowledgement, if it is set and has not run.
    #[doc(hidden)]
    pub fn take_accepted(&mut self) -> Option<Accepted> {
        self.accepted.take()
    }

    /// Sends the in-memory acknowledgement, if requested, at most once. The reply must still follow.
    #[doc(hidden)]
    pub fn accept(&mut self) {
        if let Some(accepted) = self.accepted.take() {
            accepted();
        }
    }

    /// Sends the answer to the requester.
    pub fn send(mut self, outcome: Outcome) {
        if let Some(recipient) = self.recipient.take() {
            recipient.receive(outcome);
        }
    }

    /// Answers with a failure.
    pub fn fail(self, code: FailureCode) {
        self.send(Err(Failure::new(code)));
    }
}

impl Drop for ReplyTo {
    fn drop(&mut self) {
        if let Some(recipient) = self.recipient.take() {
            recipient.receive(Err(Failure::new(FailureCode::Dropped)));
        }
    }
}

impl Recipient {
    fn receive(self, outcome: Outcome) {
        match self {
            Self::Callback(callback) => callback(outcome),
            Self::Collector(collector, index) => collector.collect(index, outcome),
        }
    }
}

impl fmt::Debug for ReplyTo {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ReplyTo")
    }
}

/// The future answer to one request, from [`ReplyTo::channel`]. Dropping it does not cancel the request.
#[derive(Debug)]
#[must_use = "the answer is lost unless it is awaited"]
#[doc(hidden)]
pub struct PendingReply(oneshot::Receiver<Outcome>);

impl PendingReply {
    /// Returns the answer, or [`FailureCode::Expired`] if none has arrived by `deadline`.
    pub async fn until(self, env: &Env, deadline: Instant) -> Outcome {
        env.timeout_at(deadline, self).await.unwrap_or_else(|_| Err(Failure::new(FailureCode::Expired)))
    }

    /// Returns whether a vnode answered a conditional operation with "done", the byte 1. A failure counts as not done.
    pub async fn was_done(self) -> bool {
        self.await.is_ok_and(|body| body.first() == Some(&1))
    }
}

impl Future for PendingReply {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let received = Pin::new(&mut self.0).poll(context);
        received.map(|outcome| outcome.unwrap_or_else(|_| Err(Failure::new(FailureCode::Dropped))))
    }
}

#[cfg(test)]
mod tests {
    use super::{Bytes, Failure, FailureCode, ReplyTo};
    use crate::testing::Sim;
    use futures_util::FutureExt;
    use std::time::Duration;

    #[test]
    fn a_dropped_responder_fails_the_pending_reply() {
        let (reply, mut answer) = ReplyTo::channel();
        assert_eq!((&mut answer).now_or_never(), None);
        drop(reply);
        assert_eq!(answer.now_or_never(), Some(Err(Failure::new(FailureCode::Dropped))));
    }

    #[test]
    fn a_pending_reply_expires_only_if_no_answer_has_arrived_by_the_deadline() {
        let sim = Sim::new(1);
        let env = sim.node_env(0);
        sim.run_until(async {
            let deadline = env.now() + Duration::from_secs(1);
            let (_unanswered, answer) = ReplyTo::channel();
            assert_eq!(answer.until(&env, deadline).await, Err(Failure::new(FailureCode::Expired)));
            assert!(env.now() >= deadline);

            let (reply, answer) = ReplyTo::channel();
            reply.send(Ok(Bytes::from_static(b"answer")));
            assert_eq!(answer.until(&env, deadline).await, Ok(Bytes::from_static(b"answer")));
        });
    }

    #[test]
    fn a_detail_reads_as_it_was_written_and_bytes_can_be_told_apart() {
        let text = Failure::because(FailureCode::NotReady, "`carts/zoë` can't be read").to_string();
        assert!(text.ends_with(": `carts/zoë` can't be read"), "{text}");
        let ver = Failure { code: FailureCode::Stale, detail: Bytes::from_static(&[7, 0, 0, 0]) }.to_string();
        assert!(ver.ends_with(r": \x07\x00\x00\x00"), "{ver}");
    }
}
