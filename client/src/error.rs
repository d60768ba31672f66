//! Why there is no answer.

use crate::{refusal::meaning, runtime::Elapsed};
use rondel_proto::riak::{
    Code,
    pbc::{DecodeError, FrameError},
};
use std::{error::Error as _, fmt, io};

/// Why one connection gave no answer.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// The server refused or failed; the text is the server's. The connection stays usable unless the server closes it.
    #[error("{0}")]
    Server(String),
    /// The server can't be reached.
    #[error("cannot connect to {address}")]
    Connect {
        /// The server's address.
        address: String,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The connection broke before anything was sent.
    #[error("connection lost before the request was sent")]
    Unsent,
    /// The connection broke. Whether the request was done is unknown.
    #[error("connection lost")]
    Io(#[from] io::Error),
    /// The server closed the connection. Whether the request was done is unknown.
    #[error("connection closed by the server")]
    Closed,
    /// No answer in time. Whether the request was done is unknown.
    #[error("no answer from the server")]
    Elapsed(#[from] Elapsed),
    /// The answer is no frame.
    #[error("not Riak's protocol")]
    Frame(#[from] FrameError),
    /// The answer does not decode.
    #[error("not Riak's protocol")]
    Decode(#[from] DecodeError),
    /// An answer to another request.
    #[error("received message {got}, expected {want}")]
    Unexpected {
        /// The code that came.
        got: u8,
        /// The message that was due.
        want: Code,
    },
    /// The request is longer than a frame can be. Nothing was sent.
    #[error("the request can't be sent")]
    TooLong(#[source] FrameError),
    /// An earlier request was given up before its answer had come. Nothing was sent.
    #[error("an earlier request was cancelled; reconnect")]
    OutOfStep,
}

impl ConnectionError {
    /// What to do about it.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Server(text) => meaning(text).advice,
            Self::Connect { .. } => "check that a node runs there, or name others with --hosts",
            Self::TooLong(_) => "send a smaller request",
            _ => "check the node with `rondel status`, or name others with --hosts",
        }
    }

    /// Whether the same request would be refused again by every server, until the data, a permission or a quota changes.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Server(text) => meaning(text).is_final,
            Self::TooLong(_) => true,
            _ => false,
        }
    }

    /// Whether a rate limit rejected the request. Nothing was done, and the same request may succeed a moment later.
    #[must_use]
    pub fn is_throttled(&self) -> bool {
        matches!(self, Self::Server(text) if meaning(text).is_throttled)
    }

    /// Whether the request may have been done all the same, by some replicas at least.
    #[must_use]
    pub fn may_be_done(&self) -> bool {
        match self {
            Self::Server(_) => !self.is_final() && !self.is_throttled(),
            Self::Connect { .. } | Self::OutOfStep | Self::Unsent | Self::TooLong(_) => false,
            _ => true,
        }
    }
}

/// Why a request got no answer, after all attempts.
#[derive(Debug)]
pub struct Error {
    /// How many attempts there were.
    pub attempts: u32,
    /// The server of the last attempt.
    pub host: String,
    /// The error of the last attempt.
    pub cause: ConnectionError,
}

impl Error {
    /// Whether a server answered, and refused.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        matches!(self.cause, ConnectionError::Server(_))
    }

    /// Whether the request may have been done all the same.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.cause.may_be_done()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.host, self.cause)?;
        self.cause.source().map_or(Ok(()), |why| write!(out, ": {why}"))
    }
}

impl std::error::Error for Error {}
