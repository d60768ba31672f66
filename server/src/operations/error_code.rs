//! The [`ErrorCode`] of each failed operation, which is the same in both client protocols.

use super::Error;
use crate::quotas::QuotaError;
use rondel_access::{Denied, LoginError};
use rondel_core::{
    cause::Cause, feed::FeedError, node::ChangeError, request::RequestError, transaction::TransactionError,
};
use rondel_kv::{NameError, PropsError, PutError, TransactError};
use rondel_mapreduce::JobError;
use rondel_proto::riak::ErrorCode;
use rondel_search::Error as SearchError;

impl Error {
    pub(crate) fn code(&self) -> ErrorCode {
        match self {
            Self::Denied(Denied::NeedsTls | Denied::NeedsLogin) => ErrorCode::Unauthenticated,
            Self::Denied(Denied::Lacks { .. }) | Self::RaisesReplicas { .. } => ErrorCode::PermissionDenied,
            Self::Quota(QuotaError::Full { .. }) => ErrorCode::QuotaExceeded,
            Self::Quota(QuotaError::TooOften { .. } | QuotaError::TooMuch { .. }) => ErrorCode::RateLimited,
            Self::Bad(_) | Self::Context(_) | Self::Query(_) | Self::DefaultType => ErrorCode::InvalidRequest,
            Self::HoldsDataType(_) => ErrorCode::WrongDataType,
            Self::ValueTooLarge(_) => ErrorCode::TooLarge,
            Self::ConsistentWriteUnknown => ErrorCode::Timeout,
            Self::ConditionFailed => ErrorCode::Conflict,
            Self::Riak(error) => error.code().unwrap_or(ErrorCode::OutcomeUnknown),
            Self::Name(error) => of_name(error),
            Self::Request(error, _) => of_request(error),
            Self::Write(error) => of_put(error),
            Self::Transaction(TransactError::Transaction(error)) => of_transaction(error),
            Self::Transaction(TransactError::NotConsistent { .. }) => ErrorCode::WrongDataType,
            Self::Transaction(_) => ErrorCode::Internal,
            Self::KeyUnavailable { .. } => ErrorCode::Unavailable,
            Self::Item { source, .. } => source.code(),
            Self::Job(error) => of_job(error),
            Self::Feed(error) => of_feed(error),
            Self::TooManyFeeds => ErrorCode::QuotaExceeded,
            Self::TooManyPolls => ErrorCode::RateLimited,
            Self::Props(error) => of_props(error),
            // A change of an index or schema may still be committed.
            Self::Search(SearchError::Unavailable(_)) => ErrorCode::OutcomeUnknown,
            Self::Search(error) => of_search(error),
        }
    }
}

pub(crate) fn of_login(error: LoginError) -> ErrorCode {
    match error {
        LoginError::Wrong => ErrorCode::Unauthenticated,
        LoginError::Busy => ErrorCode::RateLimited,
    }
}

/// Returns the code of a failed search, which changes nothing.
pub(crate) fn of_search(error: &SearchError) -> ErrorCode {
    match error {
        SearchError::Invalid(_) => ErrorCode::InvalidRequest,
        SearchError::NoIndex(_) | SearchError::NoSchema(_) => ErrorCode::NotFound,
        SearchError::Conflict(_) => ErrorCode::Refused,
        SearchError::Unavailable(_) => ErrorCode::Unavailable,
        _ => ErrorCode::Internal,
    }
}

pub(crate) fn of_request(error: &RequestError) -> ErrorCode {
    match error {
        RequestError::Unsatisfiable { .. }
        | RequestError::TooFewReplicas { .. }
        | RequestError::KeyTooLong { .. } => ErrorCode::InvalidRequest,
        RequestError::TooLarge { .. } => ErrorCode::TooLarge,
        RequestError::Refused(_) => ErrorCode::Refused,
        RequestError::Uncovered { .. } if Cause::of_request(error) == Some(Cause::LostMajority) => {
            ErrorCode::LostMajority
        }
        RequestError::Uncovered { .. } | RequestError::NotServing(_) => ErrorCode::Unavailable,
        RequestError::NoRoom => ErrorCode::DiskFull,
        RequestError::Overloaded => ErrorCode::Overloaded,
        RequestError::Timeout { .. } => ErrorCode::Timeout,
        RequestError::Unmet { .. } => ErrorCode::QuorumUnmet,
        RequestError::Unknown | RequestError::Repeated | RequestError::BadAnswer(_) => {
            ErrorCode::OutcomeUnknown
        }
    }
}

fn of_transaction(error: &TransactionError) -> ErrorCode {
    match error {
        TransactionError::TokenMismatch
        | TransactionError::RepeatedKey { .. }
        | TransactionError::TooManyKeys { .. } => ErrorCode::InvalidRequest,
        TransactionError::TooLarge { .. } => ErrorCode::TooLarge,
        // The earlier request with the same token may still commit.
        TransactionError::InProgress => ErrorCode::OutcomeUnknown,
        _ if error.nothing_was_done() => ErrorCode::Unavailable,
        _ => ErrorCode::OutcomeUnknown,
    }
}

fn of_feed(error: &FeedError) -> ErrorCode {
    match error {
        FeedError::NotFound(_) => ErrorCode::NotFound,
        FeedError::Conflict(_) => ErrorCode::Refused,
        FeedError::Expired { .. } => ErrorCode::CursorExpired,
        FeedError::Invalid(_) => ErrorCode::InvalidRequest,
        FeedError::Unavailable(_) => ErrorCode::Unavailable,
        _ => ErrorCode::Internal,
    }
}

fn of_name(error: &NameError) -> ErrorCode {
    match error {
        NameError::UnknownType(_) => ErrorCode::UnknownBucketType,
        NameError::EmptyType | NameError::EmptyBucket | NameError::EmptyKey | NameError::TooLong { .. } => {
            ErrorCode::InvalidRequest
        }
    }
}

fn of_put(error: &PutError) -> ErrorCode {
    match error {
        PutError::Name(error) => of_name(error),
        PutError::Request(error) => of_request(error),
        PutError::Context(_) => ErrorCode::InvalidRequest,
        PutError::TooLarge { .. } => ErrorCode::TooLarge,
        PutError::TooManySiblings { .. } => ErrorCode::TooManySiblings,
        PutError::MatchFound | PutError::Modified => ErrorCode::PreconditionFailed,
        PutError::NotFound => ErrorCode::NotFound,
    }
}

fn of_job(error: &JobError) -> ErrorCode {
    match error {
        JobError::Invalid(_) => ErrorCode::InvalidRequest,
        JobError::Denied(_) => ErrorCode::PermissionDenied,
        JobError::Unavailable(_) | JobError::SearchUnavailable(_) | JobError::Busy => ErrorCode::Unavailable,
        _ => ErrorCode::JobFailed,
    }
}

fn of_props(error: &PropsError) -> ErrorCode {
    match error {
        PropsError::Name(error) => of_name(error),
        PropsError::Invalid(_)
        | PropsError::Reserved(_)
        | PropsError::Active(_)
        | PropsError::Inactive(_) => ErrorCode::InvalidRequest,
        PropsError::Change(ChangeError::Refused(_)) => ErrorCode::Refused,
        PropsError::Change(ChangeError::Undecided(_)) => ErrorCode::OutcomeUnknown,
    }
}
