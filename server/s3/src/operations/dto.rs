//! Conversions between stored values and s3s's types.

use super::form::Form;
use http::HeaderMap;
use rondel_s3::{Bucket, UploadId, VersionId, Versioning};
use s3s::{
    S3Error, S3Request, S3Result,
    dto::{Initiator, Owner, Timestamp, TimestampFormat},
    s3_error, xml,
};
use time::OffsetDateTime;

/// The maximum number of entries in a page of keys or parts.
const PAGE_MAX: usize = 1_000;

/// Returns the value of a header, unless it is empty.
pub(super) fn header<'a>(headers: &'a HeaderMap, name: &str) -> S3Result<Option<&'a str>> {
    let value = headers.get(name).filter(|value| !value.is_empty());
    value
        .map(|value| value.to_str().map_err(|_| s3_error!(InvalidArgument, "{name} is not ASCII")))
        .transpose()
}

/// Returns a field of a form, or the header of any other request, unless it is empty.
pub(super) fn field<'a, T>(request: &'a S3Request<T>, name: &str) -> S3Result<Option<&'a str>> {
    match request.extensions.get::<Form>() {
        Some(form) => Ok(form.field(name).filter(|value| !value.is_empty())),
        None => header(&request.headers, name),
    }
}

/// Converts Unix milliseconds. Like S3, it drops fractions of a second, so that listings agree with `Last-Modified`.
pub(super) fn timestamp(ms: u64) -> Timestamp {
    OffsetDateTime::from_unix_timestamp(long(ms / 1_000)).map(Timestamp::from).unwrap_or_default()
}

/// Converts Unix milliseconds exactly.
pub(super) fn precise_timestamp(ms: u64) -> S3Result<Timestamp> {
    let nanos = i128::from(ms) * 1_000_000;
    OffsetDateTime::from_unix_timestamp_nanos(nanos).map(Timestamp::from).map_err(S3Error::internal_error)
}

pub(super) fn format_time(time: &Timestamp, format: TimestampFormat) -> S3Result<String> {
    let mut text = Vec::new();
    time.format(format, &mut text).map_err(S3Error::internal_error)?;
    String::from_utf8(text).map_err(S3Error::internal_error)
}

pub(super) fn unix_s(timestamp: &Timestamp) -> i64 {
    OffsetDateTime::from(timestamp.clone()).unix_timestamp()
}

pub(super) fn long(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

pub(super) fn int(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

/// Returns the size of a page for a parameter such as `max-keys`.
pub(super) fn page_size(name: &str, wanted: Option<i32>) -> S3Result<usize> {
    let wanted = wanted.map_or(Ok(PAGE_MAX), usize::try_from);
    Ok(wanted.map_err(|_| s3_error!(InvalidArgument, "{name} must not be negative"))?.min(PAGE_MAX))
}

/// Converts a user. Clients know users by name, so the name is also the id.
pub(super) fn owner(user: &rondel_s3::Owner) -> Owner {
    Owner { display_name: Some(user.name.clone()), id: Some(user.name.clone()) }
}

pub(super) fn initiator(user: &rondel_s3::Owner) -> Initiator {
    Initiator { display_name: Some(user.name.clone()), id: Some(user.name.clone()) }
}

pub(super) fn parse_version_id(text: Option<&str>) -> S3Result<Option<VersionId>> {
    text.map(str::parse).transpose().map_err(|_| s3_error!(InvalidArgument, "the version id is malformed"))
}

pub(super) fn parse_upload_id(text: &str) -> S3Result<UploadId> {
    text.parse().map_err(|_| s3_error!(NoSuchUpload, "the upload id is malformed"))
}

/// Returns `x-amz-version-id` for an existing version. Buckets that never had versioning don't send it.
pub(super) fn version_id(bucket: &Bucket, id: VersionId) -> Option<String> {
    (bucket.versioning != Versioning::Off).then(|| id.to_string())
}

/// Returns `x-amz-version-id` for a write. It is not sent for the null version.
pub(super) fn new_version_id(id: VersionId) -> Option<String> {
    (id != VersionId::Null).then(|| id.to_string())
}

/// Serializes a value, without an XML declaration.
pub(super) fn to_xml(value: &impl xml::Serialize) -> S3Result<String> {
    let mut bytes = Vec::new();
    value.serialize(&mut xml::Serializer::new(&mut bytes)).map_err(S3Error::internal_error)?;
    String::from_utf8(bytes).map_err(S3Error::internal_error)
}

pub(super) fn from_xml<T: for<'a> xml::Deserialize<'a>>(text: &str) -> S3Result<T> {
    let mut reader = xml::Deserializer::new(text.as_bytes());
    let value = T::deserialize(&mut reader).and_then(|value| reader.expect_eof().map(|()| value));
    value.map_err(|error| s3_error!(MalformedXML, "{error}"))
}
