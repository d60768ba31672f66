//! The register requests of the transaction protocol. Tests can delay each of them, or lose its reply.

use crate::{
    dispatch::Shared,
    register::RegisterError,
    request::{
        RequestError,
        register::{self, Operation, Target},
    },
};
use bytes::Bytes;
use rondel_proto::boxed;
use std::{sync::Arc, time::Duration};

/// The timeout of an idempotent request's first try. It doubles with each further one.
pub(super) const TRY_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A request does not ask for a lock again this close to its deadline, where it might get the lock but miss the reply.
pub(super) const LAST_TRY: Duration = Duration::from_millis(100);

/// The purpose of a request in the transaction protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(not(feature = "testing"), expect(unreachable_pub, reason = "`testing` exports it"))]
pub enum Stage {
    /// Creates a pending record.
    Begin,
    /// Renews a pending record.
    Renew,
    /// Locks a key.
    Prepare,
    /// Changes a record from pending to committed.
    Commit,
    /// Applies or discards an intent, or drops a before-image.
    Release,
    /// Aborts a pending record, or finishes a committed one.
    End,
    /// Reads the record of an intent.
    Resolve,
    /// Reads a key of a joint read.
    Read,
    /// Stores in a committed record whether it is later than a snapshot that is beginning.
    Order,
    /// Writes a tombstone in place of a missing record.
    Fence,
    /// Aborts the pending record of another transaction.
    Wound,
    /// Takes the snapshot register.
    Snapshot,
}

/// Sends an operation once.
#[boxed]
pub(super) async fn send(
    shared: &Arc<Shared>,
    stage: Stage,
    target: &Target,
    operation: Operation,
) -> Result<Bytes, RegisterError> {
    tracing::trace!(?stage, key = ?target.at.key, "sending a transaction's request");
    let target = &target.of_transaction();

    #[cfg(feature = "testing")]
    if let Some(stop) = super::TransactionState::of(shared).breakpoints.hit(stage, &target.at.key) {
        return stop.intercept(shared, target, operation).await;
    }
    register::update(shared, target, operation).await
}

/// Marks the start of a read, at which a test can stop it.
#[cfg_attr(not(feature = "testing"), expect(clippy::unused_async, reason = "only tests wait here"))]
pub(super) async fn before_read(shared: &Shared, stage: Stage, key: &[u8]) {
    tracing::trace!(node = %shared.me, ?stage, ?key, "reading for a transaction");
    #[cfg(feature = "testing")]
    if let Some(stop) = super::TransactionState::of(shared).breakpoints.hit(stage, key) {
        stop.resumed().await;
    }
}

/// The outcome of [`send_until_answered`].
pub(super) struct Answered {
    pub(super) reply: Result<Bytes, RegisterError>,
    /// One of the tries had an unknown outcome.
    pub(super) was_unknown: bool,
}

/// Repeats an idempotent operation until it gets an answer, or the target's deadline passes.
pub(super) async fn send_until_answered(
    shared: &Arc<Shared>,
    stage: Stage,
    target: &Target,
    operation: Operation,
) -> Answered {
    let env = &shared.env;
    let mut timeout = TRY_TIMEOUT;
    let mut was_unknown = false;

    loop {
        let deadline = target.deadline.min(env.now() + timeout);
        let reply = send(shared, stage, &target.until(deadline), operation.clone()).await;
        was_unknown |= reply == Err(RegisterError::Unknown);
        if !reply.as_ref().is_err_and(is_transient) || env.now() + RETRY_PAUSE >= target.deadline {
            return Answered { reply, was_unknown };
        }

        if env.now() >= deadline {
            timeout *= 2;
        }
        env.sleep(RETRY_PAUSE).await;
    }
}

/// Whether a retry may soon succeed.
pub(super) fn is_transient(error: &RegisterError) -> bool {
    matches!(
        error,
        RegisterError::Unknown
            | RegisterError::Unavailable
            | RegisterError::Request(RequestError::Overloaded)
    )
}

/// Converts the error of a request that can't have changed any value, whatever its outcome.
pub(super) fn without_effect(error: RegisterError) -> RegisterError {
    if error == RegisterError::Unknown { RegisterError::Unavailable } else { error }
}
