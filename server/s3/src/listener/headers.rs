//! Checks of a request's headers and query that `s3s` lacks.
//!
//! A signature must cover every header that changes what a request does, and must not be valid for ever. A header that
//! asks for an unsupported feature is refused, because ignoring it could, for example, store data unencrypted.

use super::{normalize::parse_date, query::Query};
use crate::operations::{is_checksum_of_nothing, is_encryption_header, is_stored_header};
use http::{HeaderMap, HeaderName, HeaderValue, Method, header, request::Parts};
use rondel_server::sigv4::CLOCK_SKEW_MAX_S;
use s3s::{S3Result, region::Region, s3_error};
use std::time::Duration;

/// S3's limit for the lifetime of a presigned URL.
const PRESIGNED_LIFETIME_MAX_S: u64 = 7 * 24 * 3_600;
/// The most `x-amz-` parameters in a query.
const HOISTED_MAX: usize = 256;
const CONTENT_SHA256: &str = "x-amz-content-sha256";

/// The `x-amz-` headers that the operations handle, or that ask for nothing.
const SUPPORTED: &[&str] = &[
    "acl",
    "api-version",
    "bucket-object-lock-enabled",
    "bypass-governance-retention",
    "cf-id",
    "confirm-remove-self-bucket-access",
    "content-sha256",
    "copy-source",
    "copy-source-range",
    "date",
    "decoded-content-length",
    "expected-bucket-owner",
    "max-parts",
    "metadata-directive",
    "mp-object-size",
    "object-attributes",
    "object-lock-legal-hold",
    "object-lock-mode",
    "object-lock-retain-until-date",
    "object-ownership",
    "optional-object-attributes",
    "part-number-marker",
    "request-payer",
    "sdk-checksum-algorithm",
    "skip-destination-validation",
    "source-expected-bucket-owner",
    "storage-class",
    "tagging",
    "tagging-directive",
    "te",
    "trailer",
    "transition-default-minimum-object-size",
    "user-agent",
];
const SUPPORTED_PREFIXES: [&str; 3] = ["meta-", "copy-source-if-", "if-match-"];
const SUPPORTED_CHECKSUMS: [&str; 8] =
    ["algorithm", "crc32", "crc32c", "crc64nvme", "mode", "sha1", "sha256", "type"];
/// The `x-amz-` headers with a number, which `s3s` would end at its first other character.
const INTEGERS: [&str; 5] =
    ["decoded-content-length", "if-match-size", "max-parts", "mp-object-size", "part-number-marker"];
/// The `x-amz-` parameters of a presigned URL that do not stand for headers.
const NOT_HOISTED: [&str; 8] = [
    "algorithm",
    "content-sha256",
    "credential",
    "date",
    "expires",
    "sdk-checksum-algorithm",
    "signature",
    "signedheaders",
];
/// How the parameters begin that follow a `response-` parameter in the text that version 2 signs.
const SIGNED_AFTER_OVERRIDES: [&str; 5] = ["&response-", "&tagging", "&uploadId=", "&uploads", "&versionId="];
/// The subresources that version 2 does not sign.
const UNSIGNED_IN_V2: [&str; 5] =
    ["encryption", "legal-hold", "policyStatus", "publicAccessBlock", "retention"];

/// How a request's body is encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    Plain,
    /// `multipart/form-data`.
    Form,
    /// `aws-chunked`.
    Chunked {
        is_signed: bool,
    },
}

/// Checks a request, turns the parameters of a presigned URL into headers, and returns the body's encoding.
/// `now` is the time since 1970.
pub(super) fn check(
    request: &mut Parts,
    query: &Query,
    allows_signature_2: bool,
    now: Duration,
) -> S3Result<Encoding> {
    for name in ["authorization", "content-type", "date", "host", "x-amz-date", CONTENT_SHA256] {
        if request.headers.get_all(name).iter().nth(1).is_some() {
            return Err(s3_error!(InvalidRequest, "the header {name} is repeated"));
        }
    }
    let headers = &request.headers;
    let authorization = text(headers, "authorization");
    let is_v4_header = authorization.is_some_and(|value| !value.starts_with("AWS "));
    let (is_v2_url, is_v4_url) = (query.get("Signature").is_some(), query.get("X-Amz-Signature").is_some());
    match (authorization, is_v2_url, is_v4_url) {
        (None, false, false) => {}
        (Some(value), false, false) if is_v4_header => {
            // The same delimiters as in the parser of `s3s`, so that both see the same list.
            let signed =
                value.split(',').nth(1).and_then(|it| it.trim_start().strip_prefix("SignedHeaders="));
            let malformed =
                || s3_error!(AuthorizationHeaderMalformed, "the Authorization header is malformed");
            let is_regular = value.starts_with("AWS4-HMAC-SHA256 ") && value.matches(',').count() == 2;
            check_signed(headers, signed.filter(|_| is_regular).ok_or_else(malformed)?)?;
            check_region(value)?;
        }
        (Some(_), false, false) => check_v2_header(headers, allows_signature_2, now)?,
        (None, true, false) => {
            check_lifetime(query.get("Expires"), now.as_secs() + CLOCK_SKEW_MAX_S)?;
            check_v2_query(query)?;
        }
        (None, false, true) => {
            check_lifetime(query.get("X-Amz-Expires"), 0)?;
            check_signed(headers, query.get("X-Amz-SignedHeaders").unwrap_or_default())?;
        }
        _ => return Err(s3_error!(InvalidArgument, "a request may have only one kind of signature")),
    }
    if is_v2_url || is_v4_url {
        hoist(query, &mut request.headers)?;
        if !request.method.is_safe() {
            hoist_content_headers(query, &mut request.headers, is_v4_url)?;
        }
    }
    request.headers.iter().try_for_each(|(name, value)| check_supported(name, value))?;
    encoding(request, is_v4_header)
}

fn check_signed(headers: &HeaderMap, signed: &str) -> S3Result<()> {
    match unsigned(headers, signed).next() {
        Some(name) => Err(s3_error!(AccessDenied, "the header {name} is not signed")),
        None => Ok(()),
    }
}

/// Returns the headers that need a signature, and that the list `signed` omits.
fn unsigned<'a>(headers: &'a HeaderMap, signed: &'a str) -> impl Iterator<Item = &'a HeaderName> {
    let needs_signature = |name: &str| name.starts_with("x-amz-") && name != CONTENT_SHA256 || name == "host";
    let is_signed = |name: &str| signed.split(';').any(|signed| signed == name);
    headers.keys().filter(move |name| needs_signature(name.as_str()) && !is_signed(name.as_str()))
}

/// Refuses a region that `s3s` can't represent, such as s3cmd's default `US`. After this error, s3cmd signs again with
/// the region in the response.
fn check_region(authorization: &str) -> S3Result<()> {
    match authorization.split('/').nth(2) {
        Some(region) if !region.is_empty() && Region::new(region.into()).is_err() => Err(s3_error!(
            AuthorizationHeaderMalformed,
            "the region {region:?} is wrong: a region has lower-case letters, digits and hyphens"
        )),
        _ => Ok(()),
    }
}

fn check_v2_header(headers: &HeaderMap, is_allowed: bool, now: Duration) -> S3Result<()> {
    if !is_allowed {
        let remedy = "use AWS4-HMAC-SHA256, or set s3.signature_2 on the server";
        return Err(s3_error!(InvalidRequest, "Signature Version 2 is disabled: {remedy}"));
    }
    // Only `x-amz-date` is signed if both are present.
    let date = text(headers, if headers.contains_key("x-amz-date") { "x-amz-date" } else { "date" });
    let date = date.and_then(|date| u64::try_from(parse_date(date)?.unix_timestamp()).ok());
    let date = date.ok_or_else(|| s3_error!(AccessDenied, "the request needs a valid Date or x-amz-date"))?;
    if date.abs_diff(now.as_secs()) > CLOCK_SKEW_MAX_S {
        return Err(s3_error!(
            RequestTimeTooSkewed,
            "the request's date is over 15 minutes from the server's"
        ));
    }
    Ok(())
}

/// Refuses a URL whose version 2 signature could have been made for another operation or version.
fn check_v2_query(query: &Query) -> S3Result<()> {
    for (name, value) in query.iter() {
        // Values are signed unescaped, so moving a parameter into the preceding value keeps the signature valid.
        let hides_parameter =
            name.starts_with("response-") && SIGNED_AFTER_OVERRIDES.iter().any(|start| value.contains(start));
        if UNSIGNED_IN_V2.contains(&name) || hides_parameter {
            return Err(s3_error!(AccessDenied, "this use of {name:?} needs Signature Version 4"));
        }
    }
    Ok(())
}

/// Checks the expiry of a presigned URL, whose lifetime begins at `start_s`. `s3s` checks that it has not passed.
fn check_lifetime(expires: Option<&str>, start_s: u64) -> S3Result<()> {
    match expires.and_then(|expires| expires.parse::<u64>().ok()) {
        Some(expires_s) if expires_s <= start_s + PRESIGNED_LIFETIME_MAX_S => Ok(()),
        _ => Err(s3_error!(
            AccessDenied,
            "a presigned URL must expire within {PRESIGNED_LIFETIME_MAX_S} seconds"
        )),
    }
}

fn check_supported(name: &HeaderName, value: &HeaderValue) -> S3Result<()> {
    let Some(suffix) = name.as_str().strip_prefix("x-amz-").filter(|_| !value.is_empty()) else {
        return Ok(());
    };
    if INTEGERS.contains(&suffix) && !value.to_str().is_ok_and(|text| text.parse::<i64>().is_ok()) {
        Err(s3_error!(InvalidArgument, "the header {name} must be an integer"))
    } else if SUPPORTED.contains(&suffix)
        || is_encryption_header(name.as_str())
        || SUPPORTED_PREFIXES.iter().any(|prefix| suffix.starts_with(prefix))
        || suffix.strip_prefix("checksum-").is_some_and(|kind| SUPPORTED_CHECKSUMS.contains(&kind))
    {
        Ok(())
    } else if suffix == "security-token" {
        Err(s3_error!(InvalidToken, "session tokens are not supported: use an access key alone"))
    } else {
        Err(s3_error!(NotImplemented, "the header {name} asks for a feature that is not supported"))
    }
}

fn encoding(request: &Parts, is_v4_header: bool) -> S3Result<Encoding> {
    let content_type = request.headers.get(header::CONTENT_TYPE).and_then(|it| it.as_bytes().get(..19));
    if request.method == Method::POST
        && content_type.is_some_and(|it| it.eq_ignore_ascii_case(b"multipart/form-data"))
    {
        return Ok(Encoding::Form);
    }

    let decoded_length = text(&request.headers, "x-amz-decoded-content-length");
    let has_framing = text(&request.headers, "x-amz-trailer").is_some()
        || decoded_length.is_some() && decoded_length != text(&request.headers, "content-length");
    match text(&request.headers, CONTENT_SHA256).and_then(|hash| hash.strip_prefix("STREAMING-")) {
        Some(kind) if is_v4_header => Ok(Encoding::Chunked { is_signed: kind != "UNSIGNED-PAYLOAD-TRAILER" }),
        None if !has_framing => Ok(Encoding::Plain),
        // `s3s` would not decode the body, and the framing would be stored as data.
        _ => Err(s3_error!(
            InvalidRequest,
            "an aws-chunked body needs a STREAMING- payload and Signature Version 4 in the Authorization header"
        )),
    }
}

/// Returns a header that is UTF-8 and not empty.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    str::from_utf8(headers.get(name)?.as_bytes()).ok().filter(|value| !value.is_empty())
}

/// Adds the headers that an SDK has moved into a presigned URL. The signature covers them in either version.
fn hoist(query: &Query, headers: &mut HeaderMap) -> S3Result<()> {
    let mut count = 0;
    for (name, value) in query.iter() {
        let name = name.to_ascii_lowercase();
        // SDKs presign the checksum of an empty body, because they don't have the real one.
        let is_placeholder = |algorithm: &str| is_checksum_of_nothing(algorithm, value);
        let is_header = |suffix: &str| {
            !NOT_HOISTED.contains(&suffix) && !suffix.strip_prefix("checksum-").is_some_and(is_placeholder)
        };
        if !name.strip_prefix("x-amz-").is_some_and(is_header) {
            continue;
        }
        count += 1;
        match (HeaderName::try_from(&name), HeaderValue::try_from(value)) {
            (Ok(name), Ok(value)) if count <= HOISTED_MAX => drop(headers.insert(name, value)),
            _ => {
                return Err(s3_error!(InvalidArgument, "the parameter {name:?} cannot be used as a header"));
            }
        }
    }
    Ok(())
}

/// Returns the headers that [`check`] has taken from a presigned URL of version 4. `s3s` would refuse them as unsigned.
pub(super) fn hoisted(headers: &HeaderMap, query: &Query) -> Vec<HeaderName> {
    let Some(signed) = query.get("X-Amz-Signature").and(query.get("X-Amz-SignedHeaders")) else {
        return Vec::new();
    };
    unsigned(headers, signed).cloned().collect()
}

/// Applies parameters such as `Content-Type` and `Content-MD5` in the presigned URL of a write. Version 4 signs the
/// parameter and version 2 the header, so that one wins if a request has both.
fn hoist_content_headers(query: &Query, headers: &mut HeaderMap, is_v4: bool) -> S3Result<()> {
    for (name, value) in query.iter() {
        let Ok(name) = HeaderName::try_from(name) else { continue };
        if name == header::CONTENT_LENGTH && text(headers, "content-length").unwrap_or("0") != value {
            return Err(s3_error!(AccessDenied, "the body does not have the length that the URL names"));
        }

        // In version 2, `Expires` is the URL's own expiry.
        let applies = is_v4 || name != header::EXPIRES && !headers.contains_key(&name);
        if applies && (is_stored_header(name.as_str()) || name == "content-md5") {
            let value = HeaderValue::try_from(value)
                .map_err(|_| s3_error!(InvalidArgument, "the parameter {name} has a control character"))?;
            headers.insert(name, value);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use s3s::S3ErrorCode::{self, *};

    /// 2001-09-09 01:46:40 UTC.
    const NOW: Duration = Duration::from_secs(1_000_000_000);
    const V4: (&str, &str) =
        ("authorization", "AWS4-HMAC-SHA256 Credential=k, SignedHeaders=host;x-amz-acl, Signature=0");
    const URL: &str = "/b/k?X-Amz-Signature=0&X-Amz-SignedHeaders=host&X-Amz-Expires=";

    fn parts(uri: &str, headers: &[(&str, &str)]) -> Parts {
        let request =
            headers.iter().fold(http::Request::put(uri), |it, (name, value)| it.header(*name, *value));
        request.body(()).unwrap().into_parts().0
    }

    fn check(request: &mut Parts, allows_signature_2: bool, now: Duration) -> S3Result<Encoding> {
        let query = Query::parse(request.uri.query().unwrap_or_default());
        super::check(request, &query, allows_signature_2, now)
    }

    fn refusal(uri: &str, headers: &[(&str, &str)]) -> Option<S3ErrorCode> {
        check(&mut parts(uri, headers), true, NOW).err().map(|error| error.code().clone())
    }

    #[test]
    fn version_4_must_sign_every_amz_header() {
        assert_eq!(refusal("/b/k", &[V4, ("x-amz-acl", "private"), (CONTENT_SHA256, "0")]), None);
        assert_eq!(refusal("/b/k", &[V4, ("x-amz-copy-source", "b/secret")]), Some(AccessDenied));
        assert_eq!(refusal(&format!("{URL}60"), &[("x-amz-copy-source", "b/secret")]), Some(AccessDenied));
        assert_eq!(refusal(&format!("{URL}60"), &[V4]), Some(InvalidArgument));
    }

    #[test]
    fn presigned_urls_last_at_most_seven_days() {
        assert_eq!(refusal(&format!("{URL}604800"), &[]), None);
        assert_eq!(refusal(&format!("{URL}604801"), &[]), Some(AccessDenied));
        assert_eq!(refusal("/b/k?Signature=0&Expires=1000604800", &[]), None);
        assert_eq!(refusal("/b/k?%53ignature=0&Expires=1000700000", &[]), Some(AccessDenied));
    }

    #[test]
    fn version_2_header_needs_the_setting_and_a_recent_signed_date() {
        let (v2, recent) = (("authorization", "AWS k:0"), ("date", "Sun, 09 Sep 2001 01:40:00 +0000"));
        assert_eq!(refusal("/b", &[v2, recent]), None);
        assert!(check(&mut parts("/b", &[v2, recent]), false, NOW).is_err());
        let old = ("x-amz-date", "Sun, 09 Sep 2001 01:00:00 GMT");
        assert_eq!(refusal("/b", &[v2, recent, old]), Some(RequestTimeTooSkewed));
        assert_eq!(refusal("/b", &[v2, recent, ("x-amz-date", "")]), Some(AccessDenied));
    }

    #[test]
    fn unsupported_features_are_refused_unless_their_header_is_empty() {
        assert_eq!(refusal("/b/k", &[("x-amz-grant-read", "id=ann")]), Some(NotImplemented));
        assert_eq!(refusal("/b/k", &[("x-amz-grant-read", "")]), None);
        assert_eq!(refusal(&format!("{URL}60&x-amz-mfa=1"), &[]), Some(NotImplemented));
        let streaming = (CONTENT_SHA256, "STREAMING-UNSIGNED-PAYLOAD-TRAILER");
        assert_eq!(refusal("/b/k", &[streaming]), Some(InvalidRequest));
        assert_eq!(refusal("/b/k", &[streaming, V4]), None);
    }

    #[test]
    fn chunk_framing_is_not_taken_for_data() {
        let decoded = ("x-amz-decoded-content-length", "4");
        assert_eq!(refusal("/b/k", &[decoded, ("content-length", "14")]), Some(InvalidRequest));
        assert_eq!(refusal("/b/k", &[decoded, ("content-length", "4")]), None);
    }

    #[test]
    fn numbers_are_read_whole_or_refused() {
        assert_eq!(refusal("/b/k", &[("x-amz-if-match-size", "5")]), None);
        assert_eq!(refusal("/b/k", &[("x-amz-if-match-size", "5GB")]), Some(InvalidArgument));
    }

    #[test]
    fn checksum_in_a_presigned_url_becomes_a_header() {
        let mut request = parts(&format!("{URL}60&x-amz-checksum-crc32=O4unxw%3D%3D"), &[]);
        check(&mut request, false, NOW).unwrap();
        assert_eq!(text(&request.headers, "x-amz-checksum-crc32"), Some("O4unxw=="));
    }

    #[test]
    fn parameters_of_a_presigned_url_become_headers() {
        let mut request =
            parts(&format!("{URL}60&x-amz-meta-a=b%20c&x-amz-checksum-crc32=AAAAAA%3D%3D"), &[]);
        check(&mut request, false, NOW).unwrap();
        assert_eq!((request.headers.len(), text(&request.headers, "x-amz-meta-a")), (1, Some("b c")));
    }

    #[test]
    fn version_2_url_cannot_be_turned_into_another_request() {
        let with = |parameter| refusal(&format!("/b?Signature=0&Expires=1&{parameter}"), &[]);
        assert_eq!(with("policyStatus"), Some(AccessDenied));
        assert_eq!(with("legal-hold"), Some(AccessDenied));
        assert_eq!(with("response-content-type=a%26versionId%3D1"), Some(AccessDenied));
        assert_eq!(with("response-content-disposition=Q%26A.pdf&versionId=1"), None);
    }

    #[test]
    fn signed_content_parameters_bind_an_upload() {
        for (url, expected) in [(&*format!("{URL}60"), "url"), ("/b/k?Signature=0&Expires=1", "header")] {
            let mut request =
                parts(&format!("{url}&Content-Type=url&Content-MD5=sum"), &[("content-type", "header")]);
            check(&mut request, false, NOW).unwrap();

            let values = ["content-type", "content-md5", "expires"].map(|name| text(&request.headers, name));
            assert_eq!(values, [Some(expected), Some("sum"), None]);
            assert_eq!(
                refusal(&format!("{url}&Content-Length=1"), &[("content-length", "2")]),
                Some(AccessDenied)
            );
        }
    }
}
