//! Why an operation was not carried out. Each interface says it in its own words.

use crate::quotas::Exceeded;
use rondel_access::Denied;
use rondel_core::request::RequestError;
use rondel_dt::UpdateError;
use rondel_kv::{BadContext, DeleteError, GetError, ListError, NameError, PropsError, PutError, QueryError};
use rondel_proto::riak::RiakError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// Somebody may not do this.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The user may change these properties, but not the replica count of the cluster.
    #[error(
        "{denied}: an n_val of {n_val} would raise the replica count of the whole cluster, which can't be undone; choose a \
         lower n_val, or have an operator run `rondel cluster replicas {n_val}`"
    )]
    RaisesReplicas { denied: Denied, n_val: u8 },
    /// More is kept, or asked for, than is allowed.
    #[error(transparent)]
    Quota(Exceeded),
    /// A name can't be used.
    #[error(transparent)]
    Name(#[from] NameError),
    /// Riak has words for it.
    #[error(transparent)]
    Riak(#[from] RiakError),
    /// The request can't be meant, whoever serves it. Nothing was done.
    #[error("{0}")]
    Bad(String),
    /// What a client has sent as the context of an object is none.
    #[error(transparent)]
    Context(#[from] BadContext),
    /// The replicas did not answer as asked.
    #[error("{0}")]
    Request(RequestError, Side),
    /// A plain read has found a data type.
    #[error(transparent)]
    HoldsDataType(GetError),
    /// A data type would become too large. Nothing was done.
    #[error(transparent)]
    ValueTooLarge(UpdateError),
    /// A write was refused.
    #[error(transparent)]
    Write(PutError),
    /// A query can't be meant.
    #[error(transparent)]
    Query(QueryError),
    /// Properties can't be changed like this.
    #[error(transparent)]
    Props(PropsError),
    /// The default bucket type is not for clients to change: Riak's expect that.
    #[error("the default bucket type is changed with `rondel bucket-type update default`, not by clients")]
    DefaultType,
}

/// Which names a request's quorums have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Read,
    Write,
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

impl From<PropsError> for Error {
    fn from(error: PropsError) -> Self {
        match error {
            PropsError::Name(name) => Self::Name(name),
            other => Self::Props(other),
        }
    }
}
