//! Stable error codes, which both client protocols send beside an error's text (docs/reference/limits.md).
//!
//! The released error types can't get a field for the code. Where they hold free text, the code follows it as a
//! [tag](ErrorCode::tag). Tags exist only in memory: they are neither sent nor displayed.

use prost::Message;
use std::fmt;

/// What a client must know to decide on a retry.
#[derive(Clone, Copy)]
enum RetryClass {
    /// The request had no effect, and would be refused again.
    Permanent,
    /// The request had no effect, and may succeed later or on another node.
    Transient,
    /// A write may have taken effect, and a retry may succeed.
    Indeterminate,
    /// A write may have taken effect, and a retry would fail too.
    Fatal,
}

/// The cause of a failed request. The name and meaning of a code never change; later releases may add codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorCode {
    /// The request is malformed or exceeds a limit, or a search, job or setting names an unknown option or input.
    InvalidRequest,
    /// The server lacks the operation or option, or has it disabled.
    Unsupported,
    /// The value, the object with its siblings, or the response would be too large.
    TooLarge,
    /// The object would have too many siblings.
    TooManySiblings,
    /// The object, search index, schema, feed or path does not exist.
    NotFound,
    /// No active bucket type has this name.
    UnknownBucketType,
    /// The bucket holds another kind of data, or a transaction names one that is not consistent.
    WrongDataType,
    /// A condition does not hold in an ordinary bucket, or the element to remove is absent.
    PreconditionFailed,
    /// A compare-and-set in a consistent bucket has found another version.
    Conflict,
    /// A commit hook, a rule of the bucket or the state of the cluster forbids the request.
    Refused,
    /// The client must use TLS and authenticate, or its credentials are wrong.
    Unauthenticated,
    /// The user lacks a permission.
    PermissionDenied,
    /// A storage quota is full, or there are too many feeds.
    QuotaExceeded,
    /// A MapReduce job has failed, has timed out or was stopped.
    JobFailed,
    /// Most replicas of a consistent key are lost, and an operator must act.
    LostMajority,
    /// The user exceeds a rate limit, or too many logins or polls of a feed are in progress.
    RateLimited,
    /// The node is not ready or is at a limit, a query can't reach a partition, or a transaction has locked the key.
    Unavailable,
    /// The coordinator's disk is full.
    DiskFull,
    /// The node has too many requests, a replica's queue is full, or there is no memory for the response.
    Overloaded,
    /// The deadline passed before enough replicas had answered.
    Timeout,
    /// Too few replicas are available.
    QuorumUnmet,
    /// The coordinator was lost, or a change of settings is not committed yet.
    OutcomeUnknown,
    /// The node can't produce a response.
    Internal,
    /// A change feed may have missed changes, or was replaced. Its consumer must start over.
    CursorExpired,
}

impl ErrorCode {
    /// All codes of this release.
    pub const ALL: &[Self] = &[
        Self::InvalidRequest,
        Self::Unsupported,
        Self::TooLarge,
        Self::TooManySiblings,
        Self::NotFound,
        Self::UnknownBucketType,
        Self::WrongDataType,
        Self::PreconditionFailed,
        Self::Conflict,
        Self::Refused,
        Self::Unauthenticated,
        Self::PermissionDenied,
        Self::QuotaExceeded,
        Self::JobFailed,
        Self::LostMajority,
        Self::RateLimited,
        Self::Unavailable,
        Self::DiskFull,
        Self::Overloaded,
        Self::Timeout,
        Self::QuorumUnmet,
        Self::OutcomeUnknown,
        Self::Internal,
        Self::CursorExpired,
    ];

    /// Returns the code with this [name](Self::name), if this release knows it.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }

    /// Returns the name that the protocols send.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.definition().0
    }

    /// Whether a write that failed with this code may have taken effect, or may still do so.
    #[must_use]
    pub fn is_outcome_unknown(self) -> bool {
        matches!(self.definition().1, RetryClass::Indeterminate | RetryClass::Fatal)
    }

    /// Whether the same request may succeed later or on another node. If its
    /// [outcome is unknown](Self::is_outcome_unknown), a retry is safe only for an idempotent request.
    #[must_use]
    pub fn is_retryable(self) -> bool {
        matches!(self.definition().1, RetryClass::Transient | RetryClass::Indeterminate)
    }

    /// Returns `text`, followed by this code in brackets.
    #[doc(hidden)]
    #[must_use]
    pub fn tag(self, text: impl fmt::Display) -> String {
        format!("{text} [{self}]")
    }

    /// Reverses [`tag`](Self::tag).
    #[doc(hidden)]
    #[must_use]
    pub fn untag(tagged: &str) -> (&str, Option<Self>) {
        if let Some((text, name)) = tagged.strip_suffix(']').and_then(|rest| rest.rsplit_once(" ["))
            && let Some(code) = Self::from_name(name)
        {
            return (text, Some(code));
        }
        (tagged, None)
    }

    fn definition(self) -> (&'static str, RetryClass) {
        match self {
            Self::InvalidRequest => ("invalid_request", RetryClass::Permanent),
            Self::Unsupported => ("unsupported", RetryClass::Permanent),
            Self::TooLarge => ("too_large", RetryClass::Permanent),
            Self::TooManySiblings => ("too_many_siblings", RetryClass::Permanent),
            Self::NotFound => ("not_found", RetryClass::Permanent),
            Self::UnknownBucketType => ("unknown_bucket_type", RetryClass::Permanent),
            Self::WrongDataType => ("wrong_data_type", RetryClass::Permanent),
            Self::PreconditionFailed => ("precondition_failed", RetryClass::Permanent),
            Self::Conflict => ("conflict", RetryClass::Permanent),
            Self::Refused => ("refused", RetryClass::Permanent),
            Self::Unauthenticated => ("unauthenticated", RetryClass::Permanent),
            Self::PermissionDenied => ("permission_denied", RetryClass::Permanent),
            Self::QuotaExceeded => ("quota_exceeded", RetryClass::Permanent),
            Self::JobFailed => ("job_failed", RetryClass::Permanent),
            Self::LostMajority => ("lost_majority", RetryClass::Permanent),
            Self::RateLimited => ("rate_limited", RetryClass::Transient),
            Self::Unavailable => ("unavailable", RetryClass::Transient),
            Self::DiskFull => ("disk_full", RetryClass::Transient),
            Self::Overloaded => ("overloaded", RetryClass::Indeterminate),
            Self::Timeout => ("timeout", RetryClass::Indeterminate),
            Self::QuorumUnmet => ("quorum_unmet", RetryClass::Indeterminate),
            Self::OutcomeUnknown => ("outcome_unknown", RetryClass::Indeterminate),
            Self::Internal => ("internal", RetryClass::Fatal),
            Self::CursorExpired => ("cursor_expired", RetryClass::Permanent),
        }
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// An [`ErrorCode`] in Protocol Buffers, with its meaning for clients that do not know it.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelError {
    /// See [`ErrorCode::name`].
    #[prost(string, optional, tag = "1")]
    pub name: Option<String>,
    /// See [`ErrorCode::is_outcome_unknown`].
    #[prost(bool, optional, tag = "2")]
    pub outcome_unknown: Option<bool>,
    /// See [`ErrorCode::is_retryable`].
    #[prost(bool, optional, tag = "3")]
    pub retryable: Option<bool>,
}

impl RondelError {
    /// Returns the code. That of a later release becomes the most general one with the same meaning.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        let general = match (self.outcome_unknown.unwrap_or(true), self.retryable()) {
            (false, false) => ErrorCode::Refused,
            (false, true) => ErrorCode::Unavailable,
            (true, true) => ErrorCode::OutcomeUnknown,
            (true, false) => ErrorCode::Internal,
        };
        ErrorCode::from_name(self.name()).unwrap_or(general)
    }
}

impl From<ErrorCode> for RondelError {
    fn from(code: ErrorCode) -> Self {
        Self {
            name: Some(code.name().to_owned()),
            outcome_unknown: Some(code.is_outcome_unknown()),
            retryable: Some(code.is_retryable()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_of_a_later_release_keeps_its_meaning() {
        for &code in ErrorCode::ALL {
            assert_eq!(RondelError::from(code).code(), code);

            let general = RondelError { name: Some("new".into()), ..code.into() }.code();
            assert_eq!(general.is_outcome_unknown(), code.is_outcome_unknown());
            assert_eq!(general.is_retryable(), code.is_retryable());
        }
    }

    #[test]
    fn a_text_that_resembles_a_tag_stays_text() {
        for text in ["", "no [timeout]", "[", "a [b]"] {
            assert_eq!(ErrorCode::untag(&ErrorCode::Refused.tag(text)), (text, Some(ErrorCode::Refused)));
        }
        assert_eq!(ErrorCode::untag("a [b]"), ("a [b]", None));
    }
}
