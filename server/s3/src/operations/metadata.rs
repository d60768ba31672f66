//! The headers that are stored with an object, and sent back by reads.
//!
//! They may have any text in UTF-8, and come back as they were sent. As on Amazon, user metadata that is not ASCII
//! comes back as an encoded word (RFC 2047). Repeated headers, except `Content-Type`, are joined with commas.

use super::{dto, form::Form};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::{
    S3Request, S3Result,
    dto::{StorageClass, Timestamp, TimestampFormat},
    s3_error,
};
use std::collections::BTreeMap;

pub(crate) const USER_PREFIX: &str = "x-amz-meta-";
/// The headers that are stored besides user metadata.
const STANDARD: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
/// The limit for the names, without their prefix, and the values of user metadata.
const USER_BYTES_MAX: usize = 2 << 10;
/// The limit for the names and values of all stored headers.
const STORED_BYTES_MAX: usize = 8 << 10;

/// The headers as the client sent them. It is an extension of a request whose headers the listener has rewritten.
#[derive(Clone)]
pub(crate) struct OriginalHeaders(pub(crate) HeaderMap);

/// Returns the [`Attributes`](rondel_s3::Attributes) that a put, a copy or a new upload asks for, without a checksum.
macro_rules! attributes {
    ($request:expr, $bucket:expr) => {{
        use $crate::operations::{acl, metadata, tags};
        metadata::check_storage_class($request.input.storage_class.as_ref())?;
        rondel_s3::Attributes {
            headers: metadata::headers(&$request)?,
            tags: tags::from_header($request.input.tagging.as_deref())?,
            checksum: None,
            is_public: acl::is_public_in($bucket, acl::canned(&$request)?)?,
        }
    }};
}

pub(super) use attributes;

pub(super) fn check_storage_class(class: Option<&StorageClass>) -> S3Result<()> {
    match class.map(StorageClass::as_str) {
        None | Some("" | StorageClass::STANDARD) => Ok(()),
        Some(_) => Err(s3_error!(InvalidStorageClass, "STANDARD is the only storage class")),
    }
}

/// Whether a header or form field with this lower-case name is stored with an object.
pub(crate) fn is_stored_header(name: &str) -> bool {
    STANDARD.contains(&name) || name.strip_prefix(USER_PREFIX).is_some_and(|suffix| !suffix.is_empty())
}

/// Returns the headers to store, as the client spelled them. `s3s` would reformat dates and decode user metadata.
pub(super) fn headers<T>(request: &S3Request<T>) -> S3Result<Vec<(String, String)>> {
    if let Some(form) = request.extensions.get::<Form>() {
        return select(form.fields().into_iter().map(|(name, value)| (name, value.as_bytes())));
    }

    let sent = request.extensions.get::<OriginalHeaders>().map_or(&request.headers, |original| &original.0);
    select(sent.iter().map(|(name, value)| (name.as_str(), value.as_bytes())))
}

/// Selects and validates the headers to store, and sorts them, so that two attempts of a request have equal attributes.
pub(super) fn select<'a>(sent: impl Iterator<Item = (&'a str, &'a [u8])>) -> S3Result<Vec<(String, String)>> {
    let mut values_by_name = BTreeMap::<_, Vec<_>>::new();
    for (name, value) in sent.filter(|(name, _)| is_stored_header(name)) {
        // The fields of a form can have any name and value.
        let is_header = HeaderName::try_from(name).is_ok() && HeaderValue::from_bytes(value).is_ok();
        let value = str::from_utf8(value).ok().filter(|_| is_header);
        let value =
            value.ok_or_else(|| s3_error!(InvalidArgument, "{name} must be a valid header in UTF-8"))?;
        values_by_name.entry(name).or_default().push(value);
    }

    let mut headers = Vec::new();
    let mut user_bytes = 0;
    for (name, values) in values_by_name {
        let list = values.join(",");
        let value = if name == "content-encoding" { without_aws_chunked(&list) } else { list };
        match name.strip_prefix(USER_PREFIX) {
            Some(suffix) => user_bytes += suffix.len() + value.len(),
            None if value.is_empty() => continue,
            None => {}
        }
        headers.push((name.to_owned(), value));
    }

    if user_bytes > USER_BYTES_MAX {
        return Err(s3_error!(MetadataTooLarge, "user metadata exceeds {USER_BYTES_MAX} bytes"));
    }
    if headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > STORED_BYTES_MAX {
        return Err(s3_error!(MetadataTooLarge, "the object's headers exceed {STORED_BYTES_MAX} bytes"));
    }
    Ok(headers)
}

/// Removes the coding that describes only the request's framing.
fn without_aws_chunked(codings: &str) -> String {
    let kept: Vec<_> =
        codings.split(',').filter(|coding| !coding.trim().eq_ignore_ascii_case("aws-chunked")).collect();
    kept.join(",").trim().to_owned()
}

pub(crate) fn http_date(time: &Timestamp) -> S3Result<String> {
    dto::format_time(time, TimestampFormat::HttpDate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_aws_chunked_is_removed_from_the_codings() {
        assert_eq!(without_aws_chunked("aws-chunked"), "");
        assert_eq!(without_aws_chunked("aws-chunked, gzip"), "gzip");
        assert_eq!(without_aws_chunked("deflate, gzip,aws-chunked"), "deflate, gzip");
    }

    #[test]
    fn user_metadata_must_be_small_and_valid_as_headers() {
        let store = |name: &str, value: String| {
            select([(format!("{USER_PREFIX}{name}").as_str(), value.as_bytes())].into_iter())
        };
        assert!(store("a", "v".repeat(USER_BYTES_MAX - 1)).is_ok());
        assert!(store("a", "v".repeat(USER_BYTES_MAX)).is_err());
        assert!(store("a b", "v".into()).is_err());
        assert!(store("a", "v\r\nx: y".into()).is_err());
    }

    #[test]
    fn repeated_headers_are_joined() {
        let sent = ["gzip", "aws-chunked", "br"].map(|coding| ("content-encoding", coding.as_bytes()));
        assert_eq!(select(sent.into_iter()).unwrap(), [("content-encoding".into(), "gzip,br".into())]);
    }
}
