//! Error codes in the headers and JSON bodies of HTTP responses (docs/reference/limits.md).

use axum::http::{HeaderMap, HeaderValue, StatusCode};
use rondel_core::Cluster;
use rondel_proto::riak::ErrorCode;
use serde_json::{Map, Value};
use std::fmt::Display;

/// Returns the code of an error that has no more specific one than its status implies.
pub(super) fn of_status(status: StatusCode) -> ErrorCode {
    match status {
        StatusCode::UNAUTHORIZED => ErrorCode::Unauthenticated,
        StatusCode::FORBIDDEN => ErrorCode::Refused,
        StatusCode::NOT_FOUND => ErrorCode::NotFound,
        StatusCode::METHOD_NOT_ALLOWED => ErrorCode::Unsupported,
        StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => ErrorCode::PreconditionFailed,
        StatusCode::PAYLOAD_TOO_LARGE => ErrorCode::TooLarge,
        StatusCode::REQUEST_TIMEOUT => ErrorCode::Timeout,
        StatusCode::SERVICE_UNAVAILABLE => ErrorCode::Overloaded,
        status if status.is_client_error() => ErrorCode::InvalidRequest,
        _ => ErrorCode::Internal,
    }
}

pub(super) fn insert_headers(headers: &mut HeaderMap, code: ErrorCode) {
    let flag = |is_set: bool| HeaderValue::from_static(if is_set { "true" } else { "false" });
    headers.insert("x-rondel-error", HeaderValue::from_static(code.name()));
    headers.insert("x-rondel-outcome-unknown", flag(code.is_outcome_unknown()));
    headers.insert("x-rondel-retryable", flag(code.is_retryable()));
}

/// Names the unhealthy members in a header, because clients compare the body with Riak's texts.
pub(super) fn insert_causes(headers: &mut HeaderMap, cluster: &Cluster) {
    if let Some(causes) = crate::impairment::member_faults(cluster)
        && let Ok(causes) = HeaderValue::try_from(causes.escape_default().to_string())
    {
        headers.insert("x-rondel-cause", causes);
    }
}

/// Returns the fields of an error that has no headers of its own: in a batch, or at the end of a stream.
pub(super) fn fields(code: ErrorCode, text: impl Display) -> Map<String, Value> {
    Map::from_iter([
        ("error".into(), text.to_string().into()),
        ("code".into(), code.name().into()),
        ("outcome_unknown".into(), code.is_outcome_unknown().into()),
        ("retryable".into(), code.is_retryable().into()),
    ])
}

/// Returns the [`fields`] as an object.
pub(super) fn json(code: ErrorCode, text: impl Display) -> Value {
    fields(code, text).into()
}
