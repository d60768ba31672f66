//! The errors of jobs.

use rondel_access::Denied;
use rondel_core::{env::WorkLost, pipe::JobLost, request::RequestError};
use rondel_kv::{GetError, NameError, QueryError};
use std::time::Duration;

/// Why a job has no complete result. Jobs change nothing, so a retry is safe.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// The job is malformed, or uses what this node does not have.
    #[error("the job is invalid: {0}")]
    Invalid(String),
    /// The client lacks a permission.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// A function has failed. The text names the phase and, for a map phase, the key.
    #[error("the job has failed: {0}")]
    Failed(String),
    /// Too few replicas of some input can be read.
    #[error("the job cannot read all of its inputs: {0}")]
    Unavailable(RequestError),
    /// Too few nodes can answer the search that gives the inputs.
    #[error("the job cannot read all of its inputs: {0}")]
    SearchUnavailable(String),
    /// Too many jobs are waiting on this node.
    #[error("the node has too many jobs: try again later, or on another node")]
    Busy,
    /// The job's time is over.
    #[error("timeout: the job did not finish within {0:?}; give it a longer `timeout`")]
    Timeout(Duration),
    /// A user has stopped the job.
    #[error("the job was stopped with `rondel jobs stop`")]
    Stopped,
}

impl JobError {
    pub(crate) fn in_phase(phase: u32, why: impl std::fmt::Display) -> Self {
        Self::Failed(format!("phase {phase}: {why}"))
    }
}

impl From<RequestError> for JobError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Refused(why) => Self::Failed(why),
            other => Self::Unavailable(other),
        }
    }
}

impl From<NameError> for JobError {
    fn from(error: NameError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<GetError> for JobError {
    fn from(error: GetError) -> Self {
        match error {
            GetError::Name(name) => name.into(),
            GetError::Request(request) => request.into(),
        }
    }
}

impl From<QueryError> for JobError {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Request(request) => request.into(),
            other => Self::Invalid(other.to_string()),
        }
    }
}

impl From<rondel_search::Error> for JobError {
    fn from(error: rondel_search::Error) -> Self {
        match error {
            rondel_search::Error::Unavailable(why) => Self::SearchUnavailable(why),
            other => Self::Invalid(other.to_string()),
        }
    }
}

impl From<JobLost> for JobError {
    fn from(lost: JobLost) -> Self {
        Self::Failed(lost.to_string())
    }
}

impl From<WorkLost> for JobError {
    fn from(lost: WorkLost) -> Self {
        Self::Failed(lost.to_string())
    }
}
