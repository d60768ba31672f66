//! The headers that are stored with an object, and sent back by reads.

use http::{HeaderName, HeaderValue};
use s3s::{
    S3Error, S3Result,
    dto::{Metadata, StorageClass, Timestamp, TimestampFormat},
    s3_error,
};

pub(super) const USER_PREFIX: &str = "x-amz-meta-";
/// The limit for the names, without their prefix, and the values of user metadata.
const USER_BYTES_MAX: usize = 2 << 10;
/// The limit for the names and values of all stored headers.
const STORED_BYTES_MAX: usize = 8 << 10;

/// Returns the [`Attributes`](rondel_s3::Attributes) that a put, a copy or a new upload asks for, without a checksum.
macro_rules! attributes {
    ($input:expr) => {{
        use $crate::operations::{acl, metadata, tags};
        metadata::check_storage_class($input.storage_class.as_ref())?;
        let standard = [
            ("cache-control", $input.cache_control.clone()),
            ("content-disposition", $input.content_disposition.clone()),
            ("content-encoding", $input.content_encoding.as_deref().map(metadata::without_aws_chunked)),
            ("content-language", $input.content_language.clone()),
            ("content-type", $input.content_type.clone()),
            ("expires", $input.expires.as_ref().map(metadata::http_date).transpose()?),
        ];
        rondel_s3::Attributes {
            headers: metadata::headers(standard, $input.metadata.as_ref())?,
            tags: tags::from_header($input.tagging.as_deref())?,
            checksum: None,
            is_public: acl::is_public($input.acl.as_ref().map(|acl| acl.as_str()))?,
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

/// Validates the headers to store, and sorts them, so that two attempts of a request have equal attributes.
pub(super) fn headers(
    standard: [(&str, Option<String>); 6],
    user: Option<&Metadata>,
) -> S3Result<Vec<(String, String)>> {
    let mut headers = Vec::new();
    for (name, value) in standard {
        let Some(value) = value.filter(|value| !value.is_empty()) else { continue };
        HeaderValue::try_from(&value)
            .map_err(|_| s3_error!(InvalidArgument, "{name} has a control character"))?;
        headers.push((name.to_owned(), value));
    }
    let mut user_bytes = 0;
    for (name, value) in user.into_iter().flatten() {
        user_bytes += name.len() + value.len();
        // The fields of a form can have any name and value, and encoded words any value.
        let name = HeaderName::try_from(format!("{USER_PREFIX}{name}")).ok();
        let name = name.filter(|_| HeaderValue::try_from(value).is_ok());
        let name =
            name.ok_or_else(|| s3_error!(InvalidArgument, "user metadata must be valid as a header"))?;
        headers.push((name.as_str().to_owned(), value.clone()));
    }
    if user_bytes > USER_BYTES_MAX {
        return Err(s3_error!(MetadataTooLarge, "user metadata exceeds {USER_BYTES_MAX} bytes"));
    }
    if headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > STORED_BYTES_MAX {
        return Err(s3_error!(MetadataTooLarge, "the object's headers exceed {STORED_BYTES_MAX} bytes"));
    }
    headers.sort();
    Ok(headers)
}

/// Removes the coding that describes only the request's framing.
pub(super) fn without_aws_chunked(codings: &str) -> String {
    let kept: Vec<_> =
        codings.split(',').filter(|coding| !coding.trim().eq_ignore_ascii_case("aws-chunked")).collect();
    kept.join(",").trim().to_owned()
}

pub(super) fn http_date(time: &Timestamp) -> S3Result<String> {
    let mut text = Vec::new();
    time.format(TimestampFormat::HttpDate, &mut text).map_err(S3Error::internal_error)?;
    String::from_utf8(text).map_err(S3Error::internal_error)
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
            headers([const { ("", None) }; 6], Some(&Metadata::from_iter([(name.to_owned(), value)])))
        };
        assert!(store("a", "v".repeat(USER_BYTES_MAX - 1)).is_ok());
        assert!(store("a", "v".repeat(USER_BYTES_MAX)).is_err());
        assert!(store("a b", "v".into()).is_err());
        assert!(store("a", "v\r\nx: y".into()).is_err());
    }
}
