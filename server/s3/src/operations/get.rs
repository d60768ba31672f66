//! GetObject, HeadObject and GetObjectAttributes.

use super::{
    Operations, Reply, amend,
    checksum::{self, with_checksum},
    conditions::{ReadConditions, Verdict},
    dto, encryption, lifecycle, lock, metadata, multipart,
    scope::{Actions, Found, Scope},
};
use crate::{
    error::{to_s3, with_headers},
    gate::Action,
};
use http::{
    HeaderMap, HeaderName, HeaderValue, StatusCode,
    header::{CONTENT_RANGE, LAST_MODIFIED},
};
use rondel_core::causal::is_future;
use rondel_s3::{Checksum, Error, ObjectPart, ReplicationStatus};
use s3s::{
    S3Error, S3Request, S3Response, S3Result,
    dto::{
        ChecksumMode, ETag, GetObjectAttributesInput, GetObjectAttributesOutput, GetObjectAttributesParts,
        GetObjectInput, GetObjectOutput, HeadObjectInput, HeadObjectOutput, Metadata, StorageClass,
    },
    s3_error,
};
use std::ops::Range;

pub(super) const READ: Actions = [Action::GetObject, Action::GetObjectVersion];
/// The headers that a response with the status 304 repeats [RFC 9110 §15.4.5].
const CACHE_HEADERS: [&str; 4] = ["cache-control", "etag", "expires", "last-modified"];

/// The parameters that GetObject and HeadObject share.
struct Query<'a> {
    key: &'a str,
    version_id: Option<&'a str>,
    conditions: ReadConditions<'a>,
    range: Option<s3s::dto::Range>,
    part_number: Option<i32>,
    wants_checksum: bool,
    /// The headers that the `response-` parameters replace.
    overrides: [(&'static str, Option<String>); 6],
}

macro_rules! query {
    ($input:expr) => {
        Query {
            key: &$input.key,
            version_id: $input.version_id.as_deref(),
            conditions: ReadConditions {
                if_match: $input.if_match.as_ref(),
                if_none_match: $input.if_none_match.as_ref(),
                if_modified_since: $input.if_modified_since.as_ref(),
                if_unmodified_since: $input.if_unmodified_since.as_ref(),
            },
            range: $input.range,
            part_number: $input.part_number,
            wants_checksum: wants_checksum($input.checksum_mode.as_ref())?,
            overrides: [
                ("cache-control", $input.response_cache_control.clone()),
                ("content-disposition", $input.response_content_disposition.clone()),
                ("content-encoding", $input.response_content_encoding.clone()),
                ("content-language", $input.response_content_language.clone()),
                ("content-type", $input.response_content_type.clone()),
                ("expires", $input.response_expires.as_ref().map(metadata::http_date).transpose()?),
            ],
        }
    };
}

/// The bytes that a read selects, and the headers of its response.
struct Selection {
    found: Found,
    range: Range<u64>,
    content_range: Option<String>,
    /// The user metadata that is not ASCII, which s3s sends as encoded words.
    metadata: Metadata,
    headers: HeaderMap,
}

pub(super) async fn get_object(
    operations: &Operations,
    request: S3Request<GetObjectInput>,
) -> Reply<GetObjectOutput> {
    let scope = operations.scope(&request, &request.input.bucket).await?;
    let Selection { found, range, content_range, metadata, headers } =
        select(operations, &request, &scope, query!(request.input)).await?;
    let download = operations
        .store
        .read(&scope.bucket, &request.input.key, found.version(), range)
        .await
        .map_err(to_s3)?;
    let body = Some(amend::blob(download));
    let output = GetObjectOutput { body, content_range, metadata: Some(metadata), ..Default::default() };
    Ok(S3Response::with_headers(output, headers))
}

pub(super) async fn head_object(
    operations: &Operations,
    request: S3Request<HeadObjectInput>,
) -> Reply<HeadObjectOutput> {
    let scope = operations.scope(&request, &request.input.bucket).await?;
    let Selection { content_range, metadata, headers, .. } =
        select(operations, &request, &scope, query!(request.input)).await?;
    let output = HeadObjectOutput { content_range, metadata: Some(metadata), ..Default::default() };
    let mut response = S3Response::with_headers(output, headers);
    if response.output.content_range.is_some() {
        amend::set_status(&mut response, StatusCode::PARTIAL_CONTENT);
    }
    Ok(response)
}

async fn select<T: Sync>(
    operations: &Operations,
    request: &S3Request<T>,
    scope: &Scope<'_>,
    query: Query<'_>,
) -> S3Result<Selection> {
    let found = scope.find(READ, query.key, query.version_id).await?;
    // Otherwise a link could make a browser run any public object as a page.
    if query.overrides.iter().any(|(_, value)| value.is_some())
        && operations.gate.caller(request)?.owner().is_none()
    {
        return Err(s3_error!(InvalidRequest, "anonymous requests can't override response headers"));
    }
    let (mut headers, metadata) = describe(scope, &query, &found)?;

    // A cache that kept a future date would get 304 for every later version [RFC 9110 §8.8.2.1].
    let now_ms = operations.env.unix_ms();
    if is_future(found.version().modified_ms, now_ms)
        && let Ok(date) = HeaderValue::try_from(metadata::http_date(&dto::timestamp(now_ms))?)
    {
        headers.insert(LAST_MODIFIED, date);
    }

    match query.conditions.evaluate(&found) {
        Verdict::Proceed => {}
        Verdict::Failed => return Err(to_s3(Error::PreconditionFailed)),
        Verdict::NotModified => {
            let kept = headers.iter().filter(|(name, _)| CACHE_HEADERS.contains(&name.as_str()));
            let kept = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
            return Err(with_headers(s3_error!(NotModified), kept));
        }
    }
    let object = found.object();
    // A client that resumes the download of a replaced object gets all of the new one [RFC 9110 §13.1.5].
    let is_unchanged =
        |validator| ["etag", "last-modified"].iter().any(|name| headers.get(*name) == Some(validator));
    let range = query.range.filter(|_| request.headers.get("if-range").is_none_or(is_unchanged));
    let whole = object.attributes.checksum.as_ref();
    let (part, checksum) = match (range, query.part_number.map(multipart::part_number).transpose()?) {
        (Some(_), Some(_)) => return Err(s3_error!(InvalidRequest, "give either Range or partNumber")),
        (Some(range), None) => (Some(byte_range(range, object.size)?), None),
        (None, None) => (None, whole.cloned()),
        (None, Some(1)) if object.parts == 0 => (Some(0..object.size), whole.cloned()),
        (None, Some(number)) => {
            let parts = operations
                .store
                .object_parts(&scope.bucket, query.key, found.version())
                .await
                .map_err(to_s3)?;
            let (range, part) = part_range(&parts, number)?;
            insert(&mut headers, "x-amz-mp-parts-count", &parts.len().to_string())?;
            (Some(range), checksum::of_part(whole, part))
        }
    };
    if let Some(checksum) = checksum.filter(|_| query.wants_checksum) {
        insert(&mut headers, &format!("x-amz-checksum-{}", checksum.algorithm), &checksum.value)?;
        insert(&mut headers, "x-amz-checksum-type", checksum::kind(&checksum).as_str())?;
    }
    let content_range = part.as_ref().filter(|range| !range.is_empty());
    let content_range =
        content_range.map(|range| format!("bytes {}-{}/{}", range.start, range.end - 1, object.size));
    let range = part.unwrap_or(0..object.size);
    insert(&mut headers, "content-length", &(range.end - range.start).to_string())?;

    let status = operations.store.replication_status(&scope.bucket, query.key, found.version()).await;
    if let Some(status) = status.map_err(to_s3)? {
        insert(&mut headers, "x-amz-replication-status", replication_status_name(status))?;
    }
    Ok(Selection { found, range, content_range, metadata, headers })
}

/// Returns the headers and the user metadata that don't depend on the selected bytes.
fn describe(scope: &Scope<'_>, query: &Query<'_>, found: &Found) -> S3Result<(HeaderMap, Metadata)> {
    let (version, object) = (found.version(), found.object());
    let mut headers = HeaderMap::new();
    let mut user = Metadata::default();
    insert(&mut headers, "content-type", "binary/octet-stream")?;
    for (name, value) in &object.attributes.headers {
        match name.strip_prefix(metadata::USER_PREFIX).filter(|_| !value.is_ascii()) {
            Some(name) => drop(user.insert(name.to_owned(), value.clone())),
            None => insert(&mut headers, name, value)?,
        }
    }
    let tags = object.attributes.tags.len();
    let derived = [
        ("accept-ranges", Some("bytes".to_owned())),
        ("etag", Some(format!("\"{}\"", object.etag))),
        ("last-modified", Some(metadata::http_date(&dto::timestamp(version.modified_ms))?)),
        (
            "x-amz-expiration",
            lifecycle::expiration(&scope.bucket, query.key, found).filter(|_| query.version_id.is_none()),
        ),
        (encryption::HEADER, version.state().is_encrypted.then(|| encryption::AES256.to_owned())),
        ("x-amz-tagging-count", (tags > 0).then(|| tags.to_string())),
        ("x-amz-version-id", dto::version_id(&scope.bucket, version.id())),
    ];
    for (name, value) in
        derived.iter().chain(&lock::headers(scope, query.key, found)?).chain(&query.overrides)
    {
        if let Some(value) = value {
            insert(&mut headers, name, value)?;
        }
    }
    Ok((headers, user))
}

fn replication_status_name(status: ReplicationStatus) -> &'static str {
    match status {
        ReplicationStatus::Completed => "COMPLETED",
        ReplicationStatus::Replica => "REPLICA",
        _ => "PENDING",
    }
}

fn wants_checksum(mode: Option<&ChecksumMode>) -> S3Result<bool> {
    if mode.is_some_and(|mode| !mode.as_str().eq_ignore_ascii_case(ChecksumMode::ENABLED)) {
        return Err(s3_error!(InvalidArgument, "the only x-amz-checksum-mode is ENABLED"));
    }
    Ok(mode.is_some())
}

fn insert(headers: &mut HeaderMap, name: &str, value: &str) -> S3Result<()> {
    let value = HeaderValue::try_from(value)
        .map_err(|_| s3_error!(InvalidArgument, "{name} has a control character"))?;
    headers.insert(HeaderName::try_from(name).map_err(S3Error::internal_error)?, value);
    Ok(())
}

fn byte_range(range: s3s::dto::Range, size: u64) -> S3Result<Range<u64>> {
    range.check(size).ok().filter(|range| !range.is_empty()).ok_or_else(|| {
        let headers = HeaderValue::try_from(format!("bytes */{size}")).map(|value| (CONTENT_RANGE, value));
        with_headers(
            s3_error!(InvalidRange, "the range is outside the object's {size} bytes"),
            headers.into_iter().collect(),
        )
    })
}

/// Returns the bytes of an object's part. Parts count from 1 without gaps, whatever numbers they were uploaded with.
fn part_range(parts: &[ObjectPart], number: u16) -> S3Result<(Range<u64>, &ObjectPart)> {
    let missing = || s3_error!(InvalidPart, "the object has no part {number}");
    let (part, before) = parts.get(..usize::from(number)).and_then(<[_]>::split_last).ok_or_else(missing)?;
    let start = before.iter().map(|part| part.size).sum();
    Ok((start..start + part.size, part))
}

pub(super) async fn get_object_attributes(
    operations: &Operations,
    request: S3Request<GetObjectAttributesInput>,
) -> Reply<GetObjectAttributesOutput> {
    let (input, key) = (&request.input, &request.input.key);
    let scope = operations.scope(&request, &input.bucket).await?;
    let actions = [Action::GetObjectAttributes, Action::GetObjectVersionAttributes];
    let found = scope.find(actions, key, input.version_id.as_deref()).await?;
    let (version, object) = (found.version(), found.object());
    let whole = object.attributes.checksum.as_ref();
    let mut output = GetObjectAttributesOutput {
        last_modified: Some(dto::timestamp(version.modified_ms)),
        version_id: dto::version_id(&scope.bucket, version.id()),
        ..Default::default()
    };
    let mut wants_parts = false;
    for name in input.object_attributes.iter().flat_map(|list| list.as_str().split(',')) {
        match name.trim() {
            "ETag" => output.e_tag = Some(ETag::Strong(object.etag.clone())),
            "ObjectSize" => output.object_size = Some(dto::long(object.size)),
            "StorageClass" => output.storage_class = Some(StorageClass::from_static(StorageClass::STANDARD)),
            "ObjectParts" => wants_parts = object.parts > 0,
            "Checksum" => {
                let typed =
                    s3s::dto::Checksum { checksum_type: whole.map(checksum::kind), ..Default::default() };
                output.checksum = whole.is_some().then_some(with_checksum!(typed, whole));
            }
            _ => return Err(s3_error!(InvalidArgument, "x-amz-object-attributes has an unknown name")),
        }
    }
    if wants_parts {
        let parts = operations.store.object_parts(&scope.bucket, key, version).await.map_err(to_s3)?;
        output.object_parts = Some(page_of_parts(input, &parts, whole)?);
    }
    // In this response alone, S3 sends the ETag without quotes.
    let xml = dto::to_xml(&output)?.replace("<ETag>\"", "<ETag>").replace("\"</ETag>", "</ETag>");
    let mut response = S3Response::new(output);
    amend::set_xml(&mut response, &xml);
    Ok(response)
}

fn page_of_parts(
    input: &GetObjectAttributesInput,
    parts: &[ObjectPart],
    whole: Option<&Checksum>,
) -> S3Result<GetObjectAttributesParts> {
    let (limit, marker) =
        (dto::page_size("x-amz-max-parts", input.max_parts)?, input.part_number_marker.unwrap_or(0));
    let mut rest = (1..).zip(parts).filter(|(number, _)| *number > marker);
    let convert = |(number, part): (i32, &ObjectPart)| {
        let entry = s3s::dto::ObjectPart {
            part_number: Some(number),
            size: Some(dto::long(part.size)),
            ..Default::default()
        };
        with_checksum!(entry, checksum::of_part(whole, part).as_ref())
    };
    let page: Vec<_> = rest.by_ref().take(limit).map(convert).collect();
    Ok(GetObjectAttributesParts {
        is_truncated: Some(rest.next().is_some()),
        max_parts: Some(dto::int(limit)),
        next_part_number_marker: page.last().and_then(|last| last.part_number),
        part_number_marker: Some(marker),
        parts: Some(page),
        total_parts_count: Some(dto::int(parts.len())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_clipped_to_the_object_and_must_select_a_byte() {
        let range = |text, size| byte_range(s3s::dto::Range::parse(text).unwrap(), size).ok();
        assert_eq!(range("bytes=2-99", 10), Some(2..10));
        assert_eq!(range("bytes=-99", 10), Some(0..10));
        assert_eq!(range("bytes=10-", 10), None);
        assert_eq!(range("bytes=-1", 0), None);
    }

    #[test]
    fn parts_are_numbered_by_position() {
        let parts = [(3, 10), (7, 4)].map(|(number, size)| ObjectPart { number, size, checksum: None });
        assert_eq!(part_range(&parts, 2).unwrap().0, 10..14);
        assert!(part_range(&parts, 3).is_err());
    }
}
