//! The outcome of a client's request: who is responsible if it has not succeeded.
//!
//! All listeners classify their responses here, so that one fault has the same outcome in every API.

use super::RequestKind;
use axum::http::StatusCode;
use rondel_mapreduce::is_hook_failure;
use rondel_proto::riak::{ErrorCode, RiakError};

/// How a request has ended. The label `outcome` of the client metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The request has succeeded, or a read has found nothing. Protocol Buffers report an absent key as a success.
    Ok,
    /// The request is invalid, its condition does not hold, or a hook has rejected it on purpose.
    ClientError,
    /// A permission, a quota or a rate limit forbids the request.
    Refused,
    /// The cluster could not serve a valid request.
    Failed,
}

impl Outcome {
    pub(crate) const ALL: [Self; 4] = [Self::Ok, Self::ClientError, Self::Refused, Self::Failed];

    /// Classifies a response by its HTTP status, for an API without [`ErrorCode`]s.
    #[must_use]
    pub fn of_status(status: StatusCode) -> Self {
        match status.as_u16() {
            ..400 | 404 => Self::Ok,
            401 | 403 | 429 => Self::Refused,
            400..=499 | 501 => Self::ClientError,
            _ => Self::Failed,
        }
    }

    /// Corrects the outcome of a response with status 404. Only a read of a key finds nothing as a matter of course:
    /// another request has named a bucket, an index or a route that does not exist.
    #[must_use]
    pub fn given(self, status: StatusCode, kind: RequestKind) -> Self {
        if status == StatusCode::NOT_FOUND && kind != RequestKind::Read { Self::ClientError } else { self }
    }

    /// Classifies an error by its code. Only `text` tells a broken hook from one that rejects a write, and a fence from an outage.
    pub(crate) fn of_code(code: ErrorCode, text: &str) -> Self {
        match code {
            ErrorCode::NotFound => Self::Ok,
            ErrorCode::Refused if is_hook_failure(text) => Self::Failed,
            // A fence refuses only attempts that their client has repeated, which is no fault of the cluster.
            ErrorCode::Unavailable if text.contains("a later attempt of the same call") => Self::ClientError,
            ErrorCode::Refused
            | ErrorCode::InvalidRequest
            | ErrorCode::Unsupported
            | ErrorCode::TooLarge
            | ErrorCode::TooManySiblings
            | ErrorCode::UnknownBucketType
            | ErrorCode::WrongDataType
            | ErrorCode::PreconditionFailed
            | ErrorCode::CursorExpired
            | ErrorCode::Conflict => Self::ClientError,
            ErrorCode::Unauthenticated
            | ErrorCode::PermissionDenied
            | ErrorCode::QuotaExceeded
            | ErrorCode::RateLimited => Self::Refused,
            _ => Self::Failed,
        }
    }

    pub(crate) fn of_riak(error: &RiakError) -> Self {
        let text = if let RiakError::Other(text) = error { text } else { "" };
        error.code().map_or(Self::Failed, |code| Self::of_code(code, text))
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::ClientError => "client_error",
            Self::Refused => "refused",
            Self::Failed => "failed",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_faults_of_the_cluster_count_as_failed() {
        let failed = ErrorCode::ALL.iter().filter(|code| Outcome::of_code(**code, "") == Outcome::Failed);
        let names: Vec<&str> = failed.map(|code| code.name()).collect();

        let expected = "job_failed lost_majority unavailable disk_full overloaded timeout quorum_unmet \
                        outcome_unknown internal";
        assert_eq!(names.join(" "), expected);
    }

    #[test]
    fn a_broken_hook_is_a_failure_and_a_rejection_is_a_client_error() {
        let of = |text: &str| Outcome::of_riak(&RiakError::coded(ErrorCode::Refused, text));
        let of_hook = |why: &str| of(&format!("the pre-commit hook `script:a@1` refuses the write: {why}"));

        assert_eq!(of_hook("the script has failed: TypeError"), Outcome::Failed);
        assert_eq!(of_hook("it panicked"), Outcome::Failed);
        assert_eq!(of("this node does not have the pre-commit hook `a`"), Outcome::Failed);
        assert_eq!(of_hook("the value has no name"), Outcome::ClientError);
        assert_eq!(of_hook("bad name: ` refuses the write: the script has failed: "), Outcome::ClientError);
    }

    #[test]
    fn only_a_read_that_finds_nothing_is_ok() {
        let missing = |kind| Outcome::of_status(StatusCode::NOT_FOUND).given(StatusCode::NOT_FOUND, kind);

        assert_eq!(missing(RequestKind::Read), Outcome::Ok);
        assert_eq!([RequestKind::Write, RequestKind::Search].map(missing), [Outcome::ClientError; 2]);
    }

    #[test]
    fn statuses_are_classified_like_codes() {
        for (statuses, outcome) in [
            (&[200, 304, 404][..], Outcome::Ok),
            (&[400, 408, 409, 412, 501], Outcome::ClientError),
            (&[401, 403, 429], Outcome::Refused),
            (&[500, 503, 507], Outcome::Failed),
        ] {
            for status in statuses {
                assert_eq!(Outcome::of_status(StatusCode::from_u16(*status).unwrap()), outcome, "{status}");
            }
        }
    }

    #[test]
    fn a_fenced_attempt_is_no_failure_of_the_cluster() {
        let text = "this node does not serve the request: a later attempt of the same call has arrived first";
        assert_eq!(Outcome::of_code(ErrorCode::Unavailable, text), Outcome::ClientError);
    }
}
