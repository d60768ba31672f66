//! Errors of operations. Each interface maps them to its own responses.

use super::feeds::{FEEDS_PER_OWNER_MAX, POLLS_MAX};
use crate::{admission::AdmissionError, quotas::QuotaError};
use bytes::Bytes;
use rondel_access::{Denied, On};
use rondel_core::{feed::FeedError, request::RequestError};
use rondel_dt::UpdateError;
use rondel_kv::{
    BadContext, Bucket, DeleteError, GetError, ListError, NameError, PropsError, PutError, QueryError,
    TransactError,
};
use rondel_mapreduce::JobError;
use rondel_proto::riak::RiakError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The client lacks a permission.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The user may change these properties, but not the replica count of the cluster.
    #[error(
        "{denied}: an n_val of {n_val} would raise the replica count of the whole cluster, which can't be undone; choose a \
         lower n_val, or have an operator run `rondel cluster replicas {n_val}`"
    )]
    RaisesReplicas { denied: Denied, n_val: u8 },
    /// A quota or a rate limit is exceeded.
    #[error(transparent)]
    Quota(QuotaError),
    /// A name is invalid or unknown.
    #[error(transparent)]
    Name(#[from] NameError),
    /// An error that Riak defines.
    #[error(transparent)]
    Riak(#[from] RiakError),
    /// The request is invalid. Nothing was changed.
    #[error("{0}")]
    Bad(String),
    /// The client's causal context is malformed.
    #[error(transparent)]
    Context(#[from] BadContext),
    /// The quorum was not met.
    #[error("{0}")]
    Request(RequestError, Side),
    /// A request for an object names a bucket of CRDTs.
    #[error(transparent)]
    HoldsDataType(GetError),
    /// A CRDT would become too large. Nothing was changed.
    #[error(transparent)]
    ValueTooLarge(UpdateError),
    /// A write was refused.
    #[error(transparent)]
    Write(PutError),
    /// The condition of a write in a consistent bucket does not hold. The write will never take effect.
    #[error("failed")]
    ConditionFailed,
    /// A write in a consistent bucket may take effect. Riak's clients expect a timeout.
    #[error(
        "the node that ran the write was lost, or no majority confirmed the write: it may still take effect"
    )]
    ConsistentWriteUnknown,
    /// A transaction has failed.
    #[error(transparent)]
    Transaction(TransactError),
    /// The key of a transaction's item has no majority.
    #[error("no majority of the key's replicas responded; nothing was changed: {}/{}", On::Bucket(.bucket), .key.escape_ascii())]
    KeyUnavailable { bucket: Bucket, key: Bytes },
    /// An item of a transaction was refused. The index comes last, because clients recognize errors by their start.
    #[error("{source} (items[{index}])")]
    Item { index: usize, source: Box<Error> },
    /// A query is invalid.
    #[error(transparent)]
    Query(QueryError),
    /// A MapReduce job has no complete result.
    #[error(transparent)]
    Job(JobError),
    /// A search, or a request for an index or a schema, has failed.
    #[error(transparent)]
    Search(#[from] rondel_search::Error),
    /// A request for a change feed has failed.
    #[error(transparent)]
    Feed(#[from] FeedError),
    #[error("a user has at most {FEEDS_PER_OWNER_MAX} feeds: delete one")]
    TooManyFeeds,
    #[error("a node serves at most {POLLS_MAX} polls of a feed at once: use fewer readers, or more nodes")]
    TooManyPolls,
    /// A change of properties has failed.
    #[error(transparent)]
    Props(PropsError),
    /// Clients can't change the default bucket type, as Riak's clients expect.
    #[error("the default bucket type is changed with `rondel bucket-type update default`, not by clients")]
    DefaultType,
}

impl Error {
    /// Attributes the error to an item of a transaction.
    pub(crate) fn at(self, index: usize) -> Self {
        Self::Item { index, source: Box::new(self) }
    }
}

/// Whether errors name a request's quorums as those of a read or of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Read,
    Write,
}

impl From<AdmissionError> for Error {
    fn from(error: AdmissionError) -> Self {
        match error {
            AdmissionError::Denied(denied) => Self::Denied(denied),
            AdmissionError::RateLimited(limit) => Self::Quota(limit.0),
            AdmissionError::Timeout => Self::Riak(RiakError::Timeout),
            AdmissionError::Overloaded => Self::Riak(RiakError::Overload),
        }
    }
}

impl From<GetError> for Error {
    fn from(error: GetError) -> Self {
        match error {
            GetError::Name(name) => Self::Name(name),
            GetError::Request(request) => Self::Request(request, Side::Read),
        }
    }
}

impl From<PutError> for Error {
    fn from(error: PutError) -> Self {
        match error {
            PutError::Name(name) => Self::Name(name),
            PutError::Context(bad) => Self::Context(bad),
            PutError::Request(request) => Self::Request(request, Side::Write),
            other => Self::Write(other),
        }
    }
}

impl From<DeleteError> for Error {
    fn from(error: DeleteError) -> Self {
        match error {
            DeleteError::Read(read) => read.into(),
            DeleteError::Write(write) => write.into(),
        }
    }
}

impl From<ListError> for Error {
    fn from(error: ListError) -> Self {
        match error {
            ListError::Name(name) => Self::Name(name),
            ListError::Request(request) => Self::Request(request, Side::Read),
            ListError::Timeout { .. } => Self::Riak(RiakError::Timeout),
        }
    }
}

impl From<QueryError> for Error {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Name(name) => Self::Name(name),
            QueryError::Request(request) => Self::Request(request, Side::Read),
            other => Self::Query(other),
        }
    }
}

impl From<JobError> for Error {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Denied(denied) => Self::Denied(denied),
            other => Self::Job(other),
        }
    }
}

impl From<PropsError> for Error {
    fn from(error: PropsError) -> Self {
        match error {
            PropsError::Name(name) => Self::Name(name),
            other => Self::Props(other),
        }
    }
}
