//! The URL of an uploaded object, as its client addresses this server.

use super::dto;
use http::uri::Scheme;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::{S3Request, S3Result};

/// All but the slash and the unreserved characters [RFC 3986 §2.3].
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');

/// Returns the URL of a request without its query, or only the path if the request names no host.
pub(super) fn request_url<T>(request: &S3Request<T>) -> S3Result<String> {
    let path = request.uri.path();
    let Some(host) = dto::header(&request.headers, "host")? else { return Ok(path.to_owned()) };

    let is_tls = request.extensions.get::<Scheme>() == Some(&Scheme::HTTPS);
    // The header needs no trust, since only its sender sees the URL.
    let forwarded = request.headers.get("x-forwarded-proto");
    let is_https = forwarded.map_or(is_tls, |schemes| schemes.as_bytes().starts_with(b"https"));

    let scheme = if is_https { "https" } else { "http" };
    Ok(format!("{scheme}://{host}{path}"))
}

/// Returns the URL of a key in the bucket that a form was posted to.
pub(super) fn form_object_url<T>(request: &S3Request<T>, key: &str) -> S3Result<String> {
    let bucket_url = request_url(request)?;
    Ok(format!("{}/{}", bucket_url.trim_end_matches('/'), utf8_percent_encode(key, ESCAPED)))
}
