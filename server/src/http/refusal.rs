//! HTTP error responses, with Riak's status codes and messages.
//!
//! Reference: `handle_common_error` in riak_kv_wm_object.erl. Where Riak prints an Erlang term, there is a sentence here.

use super::{asked::no_context, content, error_code, feeds, map_reduce, props, search, transaction};
use crate::{
    admission::{Outcome, StreamOutcome},
    operations::{Error, Side},
    pbc::words::request_error,
    quotas::QuotaError,
};
use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use futures_util::{Stream, TryStreamExt as _};
use rondel_access::Denied;
use rondel_kv::{NameError, PropsError, PutError, RequestError};
use rondel_proto::riak::{ErrorCode, QuorumName, RiakError};
use rondel_spool::SpoolError;
use std::borrow::Cow;

/// An error or a redirect, in place of the requested response.
#[derive(Debug)]
pub(super) struct Refusal {
    status: StatusCode,
    code: ErrorCode,
    text: Cow<'static, str>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl Refusal {
    pub(super) fn new(status: StatusCode, text: impl Into<Cow<'static, str>>) -> Self {
        Self { status, code: error_code::of_status(status), text: text.into(), headers: Vec::new() }
    }

    pub(super) fn bad_request(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    pub(super) fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "not found\n")
    }

    /// The client must authenticate.
    pub(super) fn unauthorized(text: impl Into<Cow<'static, str>>) -> Self {
        let realm = HeaderValue::from_static("Basic realm=\"Riak\"");
        Self::new(StatusCode::UNAUTHORIZED, text).with(header::WWW_AUTHENTICATE, realm)
    }

    /// A precondition has failed.
    pub(super) fn condition_failed() -> Self {
        Self::new(StatusCode::PRECONDITION_FAILED, "")
    }

    pub(super) fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    pub(super) fn with_code(self, code: ErrorCode) -> Self {
        Self { code, ..self }
    }

    pub(super) fn code(&self) -> ErrorCode {
        self.code
    }

    pub(super) fn outcome(&self) -> Outcome {
        // The code of a redirect has no meaning, and that of a slow upload would blame the cluster.
        match self.status.is_redirection() || self.status == StatusCode::REQUEST_TIMEOUT {
            true => Outcome::of_status(self.status),
            false => Outcome::of_code(self.code, &self.text),
        }
    }

    pub(super) fn status(&self) -> StatusCode {
        self.status
    }

    /// The text of the body or, if that is empty, the name of the status.
    pub(super) fn reason(&self) -> &str {
        match self.text.trim_end() {
            "" => self.status.canonical_reason().unwrap_or_default(),
            text => text,
        }
    }

    /// Marks the body as JSON.
    pub(super) fn in_json(self) -> Self {
        self.with(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))
    }
}

/// Returns a stream that notes its error in `outcome`, since the status 200 of its response does not show it.
pub(super) fn observed<T, S: Stream<Item = Result<T, Error>>>(
    parts: S,
    outcome: &StreamOutcome,
) -> impl Stream<Item = Result<T, Error>> + use<T, S> {
    let outcome = outcome.clone();
    parts.inspect_err(move |error| outcome.fail(Outcome::of_code(error.code(), "")))
}

/// Returns a streamed response with the outcome that its stream [notes](observed).
pub(super) fn streamed(mut response: Response, outcome: StreamOutcome) -> Response {
    response.extensions_mut().insert(outcome);
    response
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let mut response = Response::new(Body::from(self.text.into_owned()));
        *response.status_mut() = self.status;
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        if !self.status.is_redirection() {
            error_code::insert_headers(response.headers_mut(), self.code);
        }
        for (name, value) in self.headers {
            response.headers_mut().insert(name, value);
        }
        response
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let code = error.code();
        let refusal = match error {
            Error::Name(NameError::UnknownType(kind)) => {
                let text = format!("Unknown bucket type: {}", String::from_utf8_lossy(&kind));
                Self::new(StatusCode::NOT_FOUND, text)
            }
            Error::Denied(Denied::NeedsTls) => Self::new(
                StatusCode::UPGRADE_REQUIRED,
                "Security is enabled and Riak does not accept credentials over HTTP. Try HTTPS instead.",
            )
            .with(header::UPGRADE, HeaderValue::from_static("TLS/1.2, HTTP/1.1"))
            .with(header::CONNECTION, HeaderValue::from_static("Upgrade")),
            Error::Denied(Denied::NeedsLogin) => Self::unauthorized(""),
            Error::Denied(denied) => Self::new(StatusCode::FORBIDDEN, format!("{denied}\n")),
            Error::RaisesReplicas { .. } | Error::HoldsDataType(_) | Error::TooManyFeeds => {
                Self::new(StatusCode::FORBIDDEN, format!("{error}\n"))
            }
            Error::Quota(exceeded @ QuotaError::Full { .. }) => {
                Self::new(StatusCode::FORBIDDEN, format!("{exceeded}\n"))
            }
            Error::Quota(QuotaError::TooOften { .. } | QuotaError::TooMuch { .. }) | Error::TooManyPolls => {
                Self::new(StatusCode::TOO_MANY_REQUESTS, format!("{error}\n"))
                    .with(header::RETRY_AFTER, HeaderValue::from_static("1"))
            }
            Error::Riak(error) => Self::of_riak(error),
            Error::ConsistentWriteUnknown => Self::timed_out(error),
            Error::Feed(error) => feeds::refusal(&error),
            Error::Transaction(error) => Self::new(transaction::status(&error, code), format!("{error}\n")),
            Error::Item { index, source } => {
                let refusal = Self::from(*source);
                Self { text: format!("{} (items[{index}])\n", refusal.reason()).into(), ..refusal }
            }
            Error::Job(error) => map_reduce::refusal(&error),
            Error::Search(error) => Self::new(search::status(&error), format!("{error}\n")),
            Error::Request(request, side) => Self::of_request(request, side, code),
            Error::Context(_) => no_context(content::VCLOCK.as_str()),
            Error::Write(PutError::TooLarge { .. }) | Error::ValueTooLarge(_) => {
                Self::new(StatusCode::PAYLOAD_TOO_LARGE, format!("{error}\n"))
            }
            Error::Write(PutError::TooManySiblings { .. }) => {
                Self::new(StatusCode::CONFLICT, format!("{error}\n"))
            }
            Error::Write(PutError::MatchFound | PutError::Modified | PutError::NotFound)
            | Error::ConditionFailed => Self::condition_failed(),
            Error::Props(PropsError::Invalid(wrong)) => props::invalid(&wrong),
            Error::Props(PropsError::Change(_)) | Error::KeyUnavailable { .. } => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))
            }
            Error::Name(_)
            | Error::Bad(_)
            | Error::Write(_)
            | Error::Query(_)
            | Error::Props(_)
            | Error::DefaultType => Self::bad_request(format!("{error}\n")),
        };
        refusal.with_code(code)
    }
}

impl From<SpoolError> for Refusal {
    fn from(error: SpoolError) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))
    }
}

impl From<RiakError> for Refusal {
    fn from(error: RiakError) -> Self {
        Error::Riak(error).into()
    }
}

impl Refusal {
    fn of_riak(error: RiakError) -> Self {
        let unavailable = |text: String| Self::new(StatusCode::SERVICE_UNAVAILABLE, text);
        match error {
            RiakError::NValViolation { n_val } => Self::bad_request(format!(
                "Specified w/dw/pw/node_confirms values invalid for bucket n value of {n_val}\n"
            )),
            RiakError::Unsatisfied { which, need, got } => {
                let which = match which {
                    QuorumName::NodeConfirms => "node_confirms".to_owned(),
                    which => which.to_string().to_uppercase(),
                };
                unavailable(format!("{which}-value unsatisfied: {got}/{need}\n"))
            }
            RiakError::Timeout => unavailable("request timed out\n".into()),
            RiakError::Overload => unavailable("the node is overloaded: try again later\n".into()),
            RiakError::NoDataBucketType(kind) => Error::Name(NameError::UnknownType(kind)).into(),
            RiakError::NoSiblings | RiakError::NotEnabled(_) => {
                Self::new(StatusCode::FORBIDDEN, format!("{error}\n"))
            }
            RiakError::NoDataType => {
                let text = "Bucket datatype 'undefined' is not a supported type.\n";
                Self::new(StatusCode::FORBIDDEN, text)
            }
            RiakError::CounterNeedsSiblings => Self::new(StatusCode::CONFLICT, format!("{error}\n")),
            RiakError::NoElement(element) => Self::nothing_to_remove("element", &element),
            RiakError::NoField { name, .. } => Self::nothing_to_remove("field", &name),
            RiakError::EmptyKey => Self::bad_request(format!("{error}\n")),
            RiakError::TooLarge => Self::new(StatusCode::PAYLOAD_TOO_LARGE, "the value would be too large\n"),
            other => Self::new(StatusCode::INTERNAL_SERVER_ERROR, format!("Error:\n{other}\n")),
        }
    }

    /// Returns Riak's timeout, which clients match, with the true cause on a line of its own.
    fn timed_out(cause: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, format!("request timed out\n{cause}\n"))
    }

    fn nothing_to_remove(what: &str, name: &[u8]) -> Self {
        let name = String::from_utf8_lossy(name);
        let text = format!(
            "there is no {what} `{name}` to remove, so nothing was done; with the context of a read, this is not an error\n"
        );
        Self::new(StatusCode::CONFLICT, text)
    }

    fn of_request(error: RequestError, side: Side, code: ErrorCode) -> Self {
        match error {
            RequestError::Refused(why) => Self::new(StatusCode::FORBIDDEN, why),
            RequestError::Uncovered { failure, .. } if code == ErrorCode::LostMajority => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("{}\n", String::from_utf8_lossy(&failure.detail)),
            ),
            RequestError::NotServing(_)
            | RequestError::NoRoom
            | RequestError::TooFewReplicas { .. }
            | RequestError::Uncovered { .. } => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))
            }
            // Clients match Riak's text, so the causes follow on lines of their own.
            RequestError::Unmet { requirement, need, have, failures }
                if failures.iter().any(|(_, failure)| {
                    failure.code == rondel_core::reply::FailureCode::NoRoom
                        || rondel_core::request::is_unsendable(failure)
                }) =>
            {
                let unmet = RequestError::Unmet { requirement, need, have, failures: Vec::new() };
                let mut refusal = Self::from(request_error(unmet, side));
                refusal.text.to_mut().extend(failures.iter().map(|(_, failure)| format!("{failure}\n")));
                refusal
            }
            // A consistent key without a majority fails with this, often at once.
            RequestError::Timeout { need: 1, have: 0 } => {
                Self::timed_out("too few of the key's replicas are available")
            }
            RequestError::KeyTooLong { .. } => Self::bad_request(format!("{error}\n")),
            other => request_error(other, side).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(refusal: impl Into<Refusal>) -> (u16, String) {
        let refusal = refusal.into();
        (refusal.status.as_u16(), refusal.text.into_owned())
    }

    #[test]
    fn a_consistent_key_fails_with_riaks_timeout_and_the_cause() {
        let unavailable = rondel_core::register::RegisterError::Unavailable.into_request_error();
        let errors = [
            (Error::ConsistentWriteUnknown, "was lost"),
            (Error::Request(unavailable, Side::Read), "too few"),
        ];

        for (error, cause) in errors {
            assert_eq!(error.code(), ErrorCode::Timeout);
            let (status, text) = told(error);
            assert!(
                status == 503 && text.starts_with("request timed out\n") && text.contains(cause),
                "{text}"
            );
        }
    }

    #[test]
    fn a_lost_majority_is_named_first_in_both_protocols() {
        let lost = rondel_core::register::RegisterError::LostMajority { partition: 7 };
        let error = || Error::Request(lost.clone().into_request_error(), Side::Read);
        assert_eq!(told(error()), (503, format!("{lost}\n")));
        assert!(RiakError::from(error()).to_string().starts_with("lost_majority: partition 7 "));
    }

    #[test]
    fn both_protocols_give_the_same_code_and_hide_no_possible_write() {
        use rondel_core::{register::RegisterError, request::Requirement};

        let unmet =
            RequestError::Unmet { requirement: Requirement::Need, need: 2, have: 1, failures: Vec::new() };
        for (request, name) in [
            (unmet, "quorum_unmet"),
            (RequestError::Timeout { need: 2, have: 1 }, "timeout"),
            (RequestError::Unknown, "outcome_unknown"),
            (RequestError::Repeated, "outcome_unknown"),
            (RequestError::Overloaded, "overloaded"),
            (RequestError::NoRoom, "disk_full"),
            (RequestError::NotServing("it joins".into()), "unavailable"),
            (RequestError::Refused("a hook's own text [timeout]".into()), "refused"),
            (RequestError::Unsatisfiable { asked: 4, n: 3 }, "invalid_request"),
            (RegisterError::LostMajority { partition: 7 }.into_request_error(), "lost_majority"),
        ] {
            let error = || Error::Request(request.clone(), Side::Write);
            let code = RiakError::from(error()).code().unwrap();
            assert_eq!(code.name(), name);
            assert!(code.is_outcome_unknown() || request.nothing_was_done(), "{name}");

            let response = Refusal::from(error()).into_response();
            assert_eq!(response.headers()["x-rondel-error"], name);
            assert_eq!(response.headers()["x-rondel-outcome-unknown"], code.is_outcome_unknown().to_string());
            assert_eq!(response.headers()["x-rondel-retryable"], code.is_retryable().to_string());
        }
    }

    #[test]
    fn the_outcome_follows_the_cause_and_not_the_status() {
        let of_hook = |why: &str| {
            let text = format!("the pre-commit hook `a` refuses the write: {why}");
            Refusal::from(Error::Request(RequestError::Refused(text), Side::Write))
        };
        let full = QuotaError::Full { on: "b".into(), what: "bytes", used: 1, limit: 1 };
        let forbidden = [of_hook("the script has failed: a"), of_hook("no"), Error::Quota(full).into()];

        assert!(forbidden.iter().all(|refusal| refusal.status == StatusCode::FORBIDDEN));
        assert_eq!(
            forbidden.map(|refusal| refusal.outcome()),
            [Outcome::Failed, Outcome::ClientError, Outcome::Refused]
        );
        assert_eq!(Refusal::new(StatusCode::NOT_MODIFIED, "").outcome(), Outcome::Ok);
        assert_eq!(Refusal::new(StatusCode::REQUEST_TIMEOUT, "").outcome(), Outcome::ClientError);
    }

    #[test]
    fn status_and_words_are_riaks() {
        let unsatisfied = |which| RiakError::Unsatisfied { which, need: 3, got: 2 };
        assert_eq!(told(unsatisfied(QuorumName::Pr)), (503, "PR-value unsatisfied: 2/3\n".into()));
        let of_nodes = told(unsatisfied(QuorumName::NodeConfirms));
        assert_eq!(of_nodes, (503, "node_confirms-value unsatisfied: 2/3\n".into()));
        assert_eq!(told(RiakError::Timeout), (503, "request timed out\n".into()));
        assert_eq!(
            told(Error::Name(NameError::UnknownType(b"t".to_vec()))),
            (404, "Unknown bucket type: t".into())
        );
        assert_eq!(told(Error::Write(PutError::MatchFound)).0, 412);
        let hook = Error::Request(RequestError::Refused("no".into()), Side::Write);
        assert_eq!(told(hook), (403, "no".into()));
        let violation = told(RiakError::NValViolation { n_val: 3 });
        assert!(violation.0 == 400 && violation.1.ends_with("n value of 3\n"), "{violation:?}");
    }
}
