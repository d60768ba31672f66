//! Error mapping to Riak's Protocol Buffers error messages.

use crate::operations::{Error, Side, error_code};
use rondel_core::reply::{Failure, FailureCode};
use rondel_kv::{NameError, PropsError, PutError, RequestError, Requirement};
use rondel_proto::riak::{ErrorCode, QuorumName, RiakError};

impl From<Error> for RiakError {
    fn from(error: Error) -> Self {
        let code = error.code();
        match error {
            Error::Name(name) => name_error(name),
            Error::Riak(error) => error,
            Error::ConsistentWriteUnknown => Self::Timeout,
            Error::Request(request, side) => request_error(request, side),
            Error::Write(PutError::TooLarge { .. }) | Error::ValueTooLarge(_) => Self::TooLarge,
            Error::Write(PutError::TooManySiblings { .. }) => Self::TooManySiblings,
            Error::Write(PutError::MatchFound) => Self::MatchFound,
            Error::Write(PutError::Modified) => Self::Modified,
            Error::Write(PutError::NotFound) => Self::NotFound,
            // The properties are valid, but the cluster could not commit them.
            Error::Props(PropsError::Change(change)) => Self::coded(code, change),
            Error::Props(other) => Self::InvalidProps(other.to_string()),
            Error::Search(error) => search_error(&error, code),
            Error::DefaultType => Self::InvalidProps("no_default_update".to_owned()),
            Error::Denied(_)
            | Error::RaisesReplicas { .. }
            | Error::HoldsDataType(_)
            | Error::Quota(_)
            | Error::Bad(_)
            | Error::ConditionFailed
            | Error::Context(_)
            | Error::Query(_)
            | Error::Job(_)
            | Error::Transaction(_)
            | Error::KeyUnavailable { .. }
            | Error::Item { .. }
            | Error::Feed(_)
            | Error::TooManyFeeds
            | Error::TooManyPolls
            | Error::Write(_) => Self::coded(code, error),
        }
    }
}

/// The prefixes tell clients of earlier releases whether a retry may succeed.
fn search_error(error: &rondel_search::Error, code: ErrorCode) -> RiakError {
    use rondel_search::Error::{NoIndex, NoSchema, Unavailable};
    match error {
        NoIndex(_) | NoSchema(_) => RiakError::NotFound,
        Unavailable(_) => RiakError::coded(code, format!("search_unavailable: {error}")),
        _ => RiakError::coded(code, format!("search_refused: {error}")),
    }
}

/// Maps an error of a type's properties or of a reset, for which Riak words an unknown type differently.
pub(super) fn of_props(error: Error) -> RiakError {
    match error {
        Error::Name(NameError::UnknownType(name)) => RiakError::InvalidBucketType(name),
        other => other.into(),
    }
}

/// Maps an error of a listing or of a bucket's properties, for which Riak words an unknown type differently.
pub(super) fn of_list(error: Error) -> RiakError {
    match error {
        Error::Name(NameError::UnknownType(name)) => RiakError::NoBucketType(name),
        other => other.into(),
    }
}

pub(super) fn name_error(error: NameError) -> RiakError {
    match error {
        NameError::EmptyType => RiakError::EmptyType,
        NameError::EmptyBucket => RiakError::EmptyBucket,
        NameError::EmptyKey => RiakError::EmptyKey,
        NameError::UnknownType(_) => RiakError::no_type(),
        NameError::TooLong { .. } => RiakError::invalid(error),
    }
}

fn is_of_store(failure: &Failure) -> bool {
    matches!(failure.code, FailureCode::StoreFailed | FailureCode::NoRoom)
}

/// Maps a failed quorum request. The HTTP interface uses this too.
pub(crate) fn request_error(error: RequestError, side: Side) -> RiakError {
    let code = error_code::of_request(&error);
    match error {
        // Riak's message would hide that an operator must act.
        RequestError::Unmet { ref failures, .. }
            if failures
                .iter()
                .any(|(_, failure)| is_of_store(failure) || rondel_core::request::is_unsendable(failure)) =>
        {
            RiakError::coded(code, error)
        }
        RequestError::Unmet { requirement, need, have, .. } => {
            // Riak's message has no room for the causes.
            tracing::debug!(%error, "a request fails");
            let which = match (requirement, side) {
                (Requirement::Need, Side::Read) => QuorumName::R,
                (Requirement::Need, Side::Write) => QuorumName::W,
                (Requirement::Owners, Side::Read) => QuorumName::Pr,
                (Requirement::Owners, Side::Write) => QuorumName::Pw,
                (Requirement::Durable, _) => QuorumName::Dw,
                (Requirement::Nodes, _) => QuorumName::NodeConfirms,
            };
            RiakError::Unsatisfied { which, need: need.into(), got: have.into() }
        }
        RequestError::Uncovered { failure, .. } if code == ErrorCode::LostMajority => {
            RiakError::coded(code, String::from_utf8_lossy(&failure.detail))
        }
        RequestError::Unsatisfiable { n, .. } => RiakError::NValViolation { n_val: n.into() },
        RequestError::Timeout { .. } => RiakError::Timeout,
        RequestError::Overloaded => RiakError::Overload,
        other => RiakError::coded(code, other),
    }
}
