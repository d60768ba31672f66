//! The errors of searches and of changes to their definitions.

use rondel_core::{env::WorkLost, node::ChangeError, pipe::JobLost};

/// Why a search, or a request for a definition, has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request is malformed, exceeds a limit, or asks for something that is not supported. Nothing has changed.
    #[error("{0}")]
    Invalid(String),
    /// No index has this name.
    #[error("there is no search index `{}`", .0.escape_debug())]
    NoIndex(String),
    /// No schema has this name.
    #[error("there is no search schema `{}`", .0.escape_debug())]
    NoSchema(String),
    /// The cluster's current state forbids the change. Nothing has changed.
    #[error("{0}")]
    Conflict(String),
    /// Too few nodes can answer, and a retry may succeed. For a change, the text says whether it may still be committed.
    #[error("{0}")]
    Unavailable(String),
}

impl From<ChangeError> for Error {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Refused(why) => Self::Conflict(why),
            ChangeError::Undecided(why) => Self::Unavailable(why),
        }
    }
}

impl From<JobLost> for Error {
    fn from(lost: JobLost) -> Self {
        Self::Unavailable(lost.to_string())
    }
}

impl From<WorkLost> for Error {
    fn from(lost: WorkLost) -> Self {
        Self::Unavailable(lost.to_string())
    }
}
