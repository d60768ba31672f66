//! Parts and digests of values: `Range` on reads, and `Content-MD5` on writes.

use super::refusal::Refusal;
use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::Response,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use md5::{Digest as _, Md5};
use std::ops::Range;

/// Fails if the request has a `Content-MD5` that is not that of `value`.
pub(super) fn check_md5(headers: &HeaderMap, value: &[u8]) -> Result<(), Refusal> {
    let Some(sent) = headers.get("content-md5") else { return Ok(()) };
    let digest = Md5::digest(value);

    // Some clients send the digest in hexadecimal.
    let sent = sent.as_bytes().trim_ascii();
    match sent == BASE64_STANDARD.encode(digest).as_bytes()
        || sent.eq_ignore_ascii_case(hex::encode(digest).as_bytes())
    {
        true => Ok(()),
        false => Err(Refusal::bad_request("Content-MD5 is not that of the body: send the value again\n")),
    }
}

/// Reduces the response with a whole value to the range that the request names, if it names one.
pub(super) async fn select_range(headers: &HeaderMap, response: Response) -> Result<Response, Refusal> {
    let is_current =
        headers.get(header::IF_RANGE).is_none_or(|tag| response.headers().get(header::ETAG) == Some(tag));
    let applies = is_current && response.status() == StatusCode::OK;
    let asked = headers.get(header::RANGE).and_then(|range| range.to_str().ok());
    let Some(asked) = asked.filter(|_| applies) else { return Ok(response) };

    let (mut head, body) = response.into_parts();
    let value = Box::pin(axum::body::to_bytes(body, usize::MAX)).await;
    let value = value.map_err(|error| Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let content_range =
        |part: String| HeaderValue::try_from(format!("bytes {part}/{}", value.len())).expect("it is ASCII");
    match byte_range(asked, value.len()) {
        None => Ok(Response::from_parts(head, Body::from(value))),
        Some(range) if range.is_empty() => {
            let refusal =
                Refusal::new(StatusCode::RANGE_NOT_SATISFIABLE, "the range begins after the value\n");
            Err(refusal.with(header::CONTENT_RANGE, content_range("*".into())))
        }
        Some(range) => {
            head.status = StatusCode::PARTIAL_CONTENT;
            head.headers
                .insert(header::CONTENT_RANGE, content_range(format!("{}-{}", range.start, range.end - 1)));
            Ok(Response::from_parts(head, Body::from(value.slice(range))))
        }
    }
}

/// Returns `None` for several ranges or a malformed one, which a server may ignore (RFC 9110, 14.2).
fn byte_range(asked: &str, length: usize) -> Option<Range<usize>> {
    let (unit, range) = asked.split_once('=')?;
    let (first, last) = range.trim().split_once('-').filter(|_| unit.eq_ignore_ascii_case("bytes"))?;
    let number = |text: &str| {
        (!text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()))
            .then(|| text.parse().unwrap_or(usize::MAX))
    };

    match (first, last) {
        ("", count) => Some(length.saturating_sub(number(count)?)..length),
        (first, "") => Some(number(first)?..length),
        (first, last) => {
            let [first, last] = [number(first)?, number(last)?];
            (first <= last).then(|| first..last.saturating_add(1).min(length))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_clipped_to_the_value_and_a_malformed_one_is_ignored() {
        for (asked, range) in
            [("0-0", 0..1), ("2-99999999999999999999", 2..5), ("3-", 3..5), ("-2", 3..5), ("-9", 0..5)]
        {
            assert_eq!(byte_range(&format!("bytes={asked}"), 5), Some(range), "{asked}");
        }
        for unsatisfiable in ["bytes=5-", "bytes=7-9", "bytes=-0"] {
            assert!(byte_range(unsatisfiable, 5).unwrap().is_empty(), "{unsatisfiable}");
        }
        for ignored in ["bytes=2-1", "bytes=0-1,3-4", "bytes=-", "lines=0-1", "bytes=+1-2", "0-1"] {
            assert_eq!(byte_range(ignored, 5), None, "{ignored}");
        }
    }
}
