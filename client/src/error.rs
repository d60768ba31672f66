//! Errors of connections and requests.

use crate::{refusal, runtime::Elapsed};
use rondel_proto::riak::{
    Code, ErrorCode,
    pbc::{DecodeError, FrameError},
};
use std::{error::Error as _, fmt, io};

/// The failure of one attempt on one connection.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// The server's error response. The connection stays usable unless the server closes it.
    ///
    /// Decide by its [`code`](Self::code). Unless the text is one of Riak's, the string may end with that code in brackets,
    /// which `Display` omits.
    #[error("{}", ErrorCode::untag(.0).0)]
    Server(String),
    /// The server can't be reached.
    #[error("cannot connect to {address}")]
    Connect {
        /// The server's address.
        address: String,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The connection broke before anything was sent, or the server has ended it without running the request.
    #[error("connection lost before the request was sent")]
    Unsent,
    /// The connection broke. The request's outcome is unknown.
    #[error("connection lost")]
    Io(#[from] io::Error),
    /// The server closed the connection. The request's outcome is unknown.
    #[error("connection closed by the server")]
    Closed,
    /// The request timed out. Its outcome is unknown.
    #[error("no answer from the server")]
    Elapsed(#[from] Elapsed),
    /// The response is not a valid frame.
    #[error("not Riak's protocol")]
    Frame(#[from] FrameError),
    /// The response cannot be decoded.
    #[error("not Riak's protocol")]
    Decode(#[from] DecodeError),
    /// The response has an unexpected message code.
    #[error("received message {got}, expected {want}")]
    Unexpected {
        /// The received code.
        got: u8,
        /// The expected code.
        want: Code,
    },
    /// The request exceeds the frame size limit. Nothing was sent.
    #[error("the request can't be sent")]
    TooLong(#[source] FrameError),
    /// An earlier request was abandoned before its response arrived. Nothing was sent.
    #[error("an earlier request was cancelled; reconnect")]
    OutOfStep,
}

impl ConnectionError {
    /// Returns the code of a server's error response, or `None` if there was no response.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        if let Self::Server(text) = self { Some(refusal::code(text)) } else { None }
    }

    /// Returns a suggested remedy for the user.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Server(text) => refusal::advice(text),
            Self::Connect { .. } => "check that a node runs there, or name others with --hosts",
            Self::TooLong(_) => "send a smaller request",
            _ => "check the node with `rondel status`, or name others with --hosts",
        }
    }

    /// Whether the error is permanent: every server would refuse the request until the data, a permission or a quota
    /// changes.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Server(text) => !refusal::code(text).is_retryable(),
            Self::TooLong(_) => true,
            _ => false,
        }
    }

    pub(crate) fn is_connection_refused(&self) -> bool {
        matches!(self, Self::Connect { source, .. } if source.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Whether a server has refused a write because it had waited across a stall. Servers say so only in the text.
    pub(crate) fn is_stall_refusal(&self) -> bool {
        self.code() == Some(ErrorCode::Unavailable) && self.to_string().contains("it was paused for over")
    }

    /// Whether a rate limit rejected the request. Nothing was done, and the same request may succeed a moment later.
    #[must_use]
    pub fn is_throttled(&self) -> bool {
        self.code() == Some(ErrorCode::RateLimited)
    }

    /// Whether a consistent bucket refused a write: the key has a value and the write had no context, or the key has
    /// changed since the context was read. The server's text is `failed`.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        self.code() == Some(ErrorCode::Conflict)
    }

    /// Whether a key of a consistent bucket has permanently lost most of its replicas. It stays unavailable until they
    /// return or an operator accepts the loss.
    #[must_use]
    pub fn is_lost_majority(&self) -> bool {
        self.code() == Some(ErrorCode::LostMajority)
    }

    /// Whether the request may have taken effect on some replicas despite the error.
    #[must_use]
    pub fn may_be_done(&self) -> bool {
        match self {
            Self::Server(text) => refusal::code(text).is_outcome_unknown(),
            Self::Connect { .. } | Self::OutOfStep | Self::Unsent | Self::TooLong(_) => false,
            _ => true,
        }
    }

    /// Returns a copy for each item of a failed batch. An I/O error keeps its kind and its text.
    pub(crate) fn duplicate(&self) -> Self {
        let copy = |error: &io::Error| io::Error::new(error.kind(), error.to_string());
        match self {
            Self::Server(text) => Self::Server(text.clone()),
            Self::Connect { address, source } => {
                Self::Connect { address: address.clone(), source: copy(source) }
            }
            Self::Unsent => Self::Unsent,
            Self::Io(error) => Self::Io(copy(error)),
            Self::Closed => Self::Closed,
            Self::Elapsed(elapsed) => Self::Elapsed(*elapsed),
            Self::Frame(error) => Self::Frame(*error),
            Self::Decode(error) => Self::Decode(error.clone()),
            Self::Unexpected { got, want } => Self::Unexpected { got: *got, want: *want },
            Self::TooLong(error) => Self::TooLong(*error),
            Self::OutOfStep => Self::OutOfStep,
        }
    }
}

/// The failure of a request after all attempts.
#[derive(Debug)]
pub struct Error {
    /// The number of attempts.
    pub attempts: u32,
    /// The server that `cause` comes from.
    pub host: String,
    /// The error of the last attempt, or of an earlier one that may have taken effect.
    pub cause: ConnectionError,
}

impl Error {
    /// As [`ConnectionError::code`].
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        self.cause.code()
    }

    /// Whether a server sent an error response.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        matches!(self.cause, ConnectionError::Server(_))
    }

    /// Whether the outcome is unknown: the request may have taken effect despite the error.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.cause.may_be_done()
    }

    /// Whether a write to a consistent bucket lost a [conflict](ConnectionError::is_conflict). None of its attempts has
    /// taken effect, and none ever will.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        self.cause.is_conflict()
    }

    /// Whether a change feed has expired or was replaced, so that its consumer may have missed changes.
    #[must_use]
    pub fn is_feed_expired(&self) -> bool {
        self.code() == Some(ErrorCode::CursorExpired)
    }

    /// As [`ConnectionError::is_lost_majority`].
    #[must_use]
    pub fn is_lost_majority(&self) -> bool {
        self.cause.is_lost_majority()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.host, self.cause)?;
        self.cause.source().map_or(Ok(()), |why| write!(out, ": {why}"))
    }
}

impl std::error::Error for Error {}
