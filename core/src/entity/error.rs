//! The errors of requests to entities.

use crate::{register::RegisterError, request::RequestError};

/// Why a request to an entity failed. Except after [`EntityError::Unknown`], the request has not changed the entity and
/// never will.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EntityError {
    /// The call may have taken effect, or may still do so. Repeat it with its [request id](super::Call::request_id).
    #[error("the outcome of the call is unknown: repeat it with the same request id, or read the entity")]
    Unknown,
    /// No majority of the entity's replicas responded, or a node that is down still has its lease.
    #[error(
        "the entity has no majority of replicas, or waits for the lease of another node; nothing was changed"
    )]
    Unavailable,
    /// The entity's mailbox, its outbox, its store of request ids or its node's memory is full.
    #[error(
        "the entity or its node has too many waiting requests, undelivered sends or request ids; nothing was changed"
    )]
    Overloaded,
    /// The method has returned a `BoxError`, panicked, run for 60 s or exceeded a limit.
    #[error("{0}")]
    Failed(String),
    /// The callee waits for the caller. The text lists the entities in the cycle.
    #[error("the call would wait for its own caller ({0}): use a send")]
    Cycle(String),
    /// The request needs a type, a shape or a method that not all members have yet. Try again after the rolling upgrade.
    #[error("{0}")]
    NotUpgraded(String),
    /// An earlier call with this request id had another method or other arguments.
    #[error("the request id was used for a different call on this entity; nothing was changed")]
    RequestIdReused,
    /// The call has run before, as a method of another release, whose reply this one can't return. Don't make it again.
    #[error(
        "the call with this request id has already run, as a method of another release; read the entity for its result"
    )]
    AlreadyRan,
    /// A request for the entity's register has failed for another reason.
    #[error(transparent)]
    Register(RegisterError),
}

/// A part of an entity or of a call exceeds its limit.
#[derive(Debug, thiserror::Error)]
#[error("the limit on {what} is {max}, and this needs {found}; nothing was changed")]
pub(super) struct LimitError {
    what: &'static str,
    found: usize,
    max: usize,
}

impl EntityError {
    /// Whether the request certainly has not changed the entity. Its method may still have had outside effects.
    #[must_use]
    pub fn nothing_was_done(&self) -> bool {
        *self != Self::Unknown
    }
}

impl From<RegisterError> for EntityError {
    fn from(error: RegisterError) -> Self {
        match error {
            RegisterError::Unknown => Self::Unknown,
            RegisterError::Unavailable => Self::Unavailable,
            RegisterError::Request(RequestError::Overloaded) => Self::Overloaded,
            RegisterError::Refused(why) => Self::Failed(why),
            RegisterError::NotUpgraded(why) => Self::NotUpgraded(why),
            other => Self::Register(other),
        }
    }
}

/// Refuses an amount above `max`.
pub(super) fn check_limit(what: &'static str, found: usize, max: usize) -> Result<(), RegisterError> {
    if found > max { Err(refused(LimitError { what, found, max })) } else { Ok(()) }
}

/// Returns the error that a caller sees as [`EntityError::Failed`].
pub(super) fn refused(why: impl std::fmt::Display) -> RegisterError {
    RegisterError::Refused(crate::handler::shortened(&why.to_string()))
}
