//! Listings of objects, versions and multipart uploads.

use super::{Operations, Reply, amend, checksum, dto, scope::Scope};
use crate::{
    error::to_s3,
    gate::{Action, Resource},
    xml::NAMESPACE,
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rondel_s3::{ListRequest, Listing, ObjectSummary, Upload, VersionSummary};
use s3s::{
    S3Request, S3Response, S3Result,
    dto::{
        CommonPrefix, DeleteMarkerEntry, ETag, EncodingType, ListMultipartUploadsInput,
        ListMultipartUploadsOutput, ListObjectVersionsInput, ListObjectVersionsOutput, ListObjectsInput,
        ListObjectsOutput, ListObjectsV2Input, ListObjectsV2Output, MultipartUpload, Object, ObjectVersion,
        Owner, StorageClass,
    },
    s3_error,
    xml::{SerResult, Serialize, SerializeContent as _, Serializer},
};
use std::io::Write;

/// The characters that `encoding-type=url` encodes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'*').remove(b'/');
/// The start of a decoded continuation token, which names its format.
const TOKEN_FORMAT: &str = "1:";

/// An authorized and validated listing request.
struct Query {
    request: ListRequest,
    is_url_encoded: bool,
}

/// Builds the [`Query`] from the fields that all listings have.
macro_rules! query {
    ($scope:expr, $action:expr, $input:expr, $limit:expr, $after:expr) => {{
        let request = ListRequest {
            prefix: $input.prefix.clone().unwrap_or_default(),
            delimiter: $input.delimiter.clone().unwrap_or_default(),
            after: $after.unwrap_or_default(),
            limit: dto::page_size("the maximum number of entries", $limit)?,
        };
        Query::new($scope, $action, request, $input.encoding_type.as_ref())?
    }};
}

impl Query {
    fn new(
        scope: &Scope<'_>,
        action: Action,
        request: ListRequest,
        encoding: Option<&EncodingType>,
    ) -> S3Result<Self> {
        scope.authorize(action, Resource::Listing { prefix: &request.prefix })?;
        if encoding.is_some_and(|encoding| encoding.as_str() != EncodingType::URL) {
            return Err(s3_error!(InvalidArgument, "the only encoding-type is url"));
        }
        Ok(Self { request, is_url_encoded: encoding.is_some() })
    }

    fn encode(&self, text: &str) -> String {
        if self.is_url_encoded { utf8_percent_encode(text, ESCAPED).to_string() } else { text.to_owned() }
    }

    fn delimiter(&self) -> Option<String> {
        (!self.request.delimiter.is_empty()).then(|| self.encode(&self.request.delimiter))
    }

    fn prefixes<T>(&self, listing: &Listing<T>) -> Vec<CommonPrefix> {
        listing.prefixes.iter().map(|prefix| CommonPrefix { prefix: Some(self.encode(prefix)) }).collect()
    }

    fn objects(&self, listing: &Listing<ObjectSummary>, owner: Option<&Owner>) -> Vec<Object> {
        let convert = |summary: &ObjectSummary| Object {
            e_tag: Some(ETag::Strong(summary.etag.clone())),
            key: Some(self.encode(&summary.key)),
            last_modified: Some(dto::timestamp(summary.modified_ms)),
            owner: owner.cloned(),
            size: Some(dto::long(summary.size)),
            storage_class: Some(StorageClass::STANDARD.to_owned().into()),
            ..Default::default()
        };
        listing.items.iter().map(convert).collect()
    }
}

pub(super) async fn list_objects(
    operations: &Operations,
    request: S3Request<ListObjectsInput>,
) -> Reply<ListObjectsOutput> {
    let scope = operations.scope(&request, &request.input.bucket).await?;
    let input = request.input;
    let query = query!(&scope, Action::ListBucket, input, input.max_keys, input.marker);
    let listing = operations.store.list_objects(&scope.bucket, &query.request).await.map_err(to_s3)?;
    Ok(S3Response::new(ListObjectsOutput {
        name: Some(input.bucket),
        prefix: Some(query.encode(&query.request.prefix)),
        marker: Some(query.encode(&query.request.after)),
        max_keys: Some(dto::int(query.request.limit)),
        is_truncated: Some(listing.next.is_some()),
        contents: Some(query.objects(&listing, Some(&dto::owner(&scope.bucket.owner)))),
        common_prefixes: Some(query.prefixes(&listing)),
        delimiter: query.delimiter(),
        next_marker: listing.next.map(|next| query.encode(&next)),
        encoding_type: input.encoding_type,
        request_charged: None,
    }))
}

pub(super) async fn list_objects_v2(
    operations: &Operations,
    request: S3Request<ListObjectsV2Input>,
) -> Reply<ListObjectsV2Output> {
    let scope = operations.scope(&request, &request.input.bucket).await?;
    let input = request.input;
    let token = input.continuation_token.as_deref().filter(|token| !token.is_empty());
    let after = token.map(decode_token).transpose()?.or_else(|| input.start_after.clone());
    let query = query!(&scope, Action::ListBucket, input, input.max_keys, after);
    let listing = operations.store.list_objects(&scope.bucket, &query.request).await.map_err(to_s3)?;
    let owner = (input.fetch_owner == Some(true)).then(|| dto::owner(&scope.bucket.owner));
    Ok(S3Response::new(ListObjectsV2Output {
        name: Some(input.bucket),
        prefix: Some(query.encode(&query.request.prefix)),
        max_keys: Some(dto::int(query.request.limit)),
        key_count: Some(dto::int(listing.items.len() + listing.prefixes.len())),
        continuation_token: input.continuation_token,
        is_truncated: Some(listing.next.is_some()),
        next_continuation_token: listing.next.as_deref().map(encode_token),
        contents: Some(query.objects(&listing, owner.as_ref())),
        common_prefixes: Some(query.prefixes(&listing)),
        delimiter: query.delimiter(),
        encoding_type: input.encoding_type,
        start_after: input.start_after.map(|key| query.encode(&key)),
        request_charged: None,
    }))
}

pub(super) async fn list_object_versions(
    operations: &Operations,
    request: S3Request<ListObjectVersionsInput>,
) -> Reply<ListObjectVersionsOutput> {
    let scope = operations.scope(&request, &request.input.bucket).await?;
    let input = request.input;
    let query = query!(&scope, Action::ListBucketVersions, input, input.max_keys, input.key_marker);
    let after = dto::parse_version_id(input.version_id_marker.as_deref().filter(|id| !id.is_empty()))?;
    if after.is_some() && query.request.after.is_empty() {
        return Err(s3_error!(InvalidArgument, "version-id-marker needs a key-marker"));
    }
    let listing =
        operations.store.list_versions(&scope.bucket, &query.request, after).await.map_err(to_s3)?;

    let mut entries = Vec::new();
    for VersionSummary { key, id, is_latest, modified_ms, object } in &listing.items {
        let (key, version_id, is_latest) = (Some(query.encode(key)), Some(id.to_string()), Some(*is_latest));
        // Tools tell the versions of a key apart by their times.
        let last_modified = Some(dto::precise_timestamp(*modified_ms)?);
        let owner = Some(dto::owner(&scope.bucket.owner));
        entries.push(match object {
            None => VersionEntry::DeleteMarker(DeleteMarkerEntry {
                is_latest,
                key,
                last_modified,
                owner,
                version_id,
            }),
            Some((size, etag)) => VersionEntry::Version(ObjectVersion {
                e_tag: Some(ETag::Strong(etag.clone())),
                is_latest,
                key,
                last_modified,
                owner,
                size: Some(dto::long(*size)),
                storage_class: Some(StorageClass::STANDARD.to_owned().into()),
                version_id,
                ..Default::default()
            }),
        });
    }

    let last = listing.items.last().filter(|last| listing.next.as_ref() == Some(&last.key));
    let summary = ListObjectVersionsOutput {
        delimiter: query.delimiter(),
        encoding_type: input.encoding_type,
        is_truncated: Some(listing.next.is_some()),
        key_marker: Some(query.encode(&query.request.after)),
        max_keys: Some(dto::int(query.request.limit)),
        name: Some(input.bucket),
        next_key_marker: listing.next.as_ref().map(|next| query.encode(next)),
        next_version_id_marker: last.map(|last| last.id.to_string()),
        prefix: Some(query.encode(&query.request.prefix)),
        version_id_marker: Some(input.version_id_marker.unwrap_or_default()),
        ..Default::default()
    };
    let page = VersionPage { summary, entries, prefixes: query.prefixes(&listing) };

    let mut response = S3Response::new(ListObjectVersionsOutput::default());
    amend::set_xml(&mut response, &dto::to_xml(&page)?);
    Ok(response)
}

/// The response of ListObjectVersions. Clients derive a key's history from the order of its versions and delete markers,
/// which the type of `s3s` would separate into two lists.
struct VersionPage {
    /// All fields but the lists.
    summary: ListObjectVersionsOutput,
    /// Ordered by key, and then newest first.
    entries: Vec<VersionEntry>,
    prefixes: Vec<CommonPrefix>,
}

enum VersionEntry {
    Version(ObjectVersion),
    DeleteMarker(DeleteMarkerEntry),
}

impl Serialize for VersionPage {
    fn serialize<W: Write>(&self, xml: &mut Serializer<W>) -> SerResult {
        xml.element_with_ns("ListVersionsResult", NAMESPACE, |xml| {
            self.summary.serialize_content(xml)?;
            for entry in &self.entries {
                match entry {
                    VersionEntry::Version(version) => xml.content("Version", version)?,
                    VersionEntry::DeleteMarker(marker) => xml.content("DeleteMarker", marker)?,
                }
            }
            xml.flattened_list("CommonPrefixes", &self.prefixes)
        })
    }
}

pub(super) async fn list_multipart_uploads(
    operations: &Operations,
    request: S3Request<ListMultipartUploadsInput>,
) -> Reply<ListMultipartUploadsOutput> {
    let scope = operations.scope(&request, &request.input.bucket).await?;
    let input = request.input;
    let query =
        query!(&scope, Action::ListBucketMultipartUploads, input, input.max_uploads, input.key_marker);
    // S3 ignores the upload marker of a request without a key marker.
    let after =
        input.upload_id_marker.as_deref().filter(|id| !id.is_empty() && !query.request.after.is_empty());
    let after = after
        .map(str::parse)
        .transpose()
        .map_err(|_| s3_error!(InvalidArgument, "upload-id-marker is malformed"))?;
    let listing = operations.store.list_uploads(&scope.bucket, &query.request, after).await.map_err(to_s3)?;
    let convert = |(key, upload): &(String, Upload)| MultipartUpload {
        checksum_algorithm: upload
            .attributes
            .checksum
            .as_ref()
            .map(|checksum| checksum.algorithm.clone().into()),
        checksum_type: upload.attributes.checksum.as_ref().map(checksum::kind),
        initiated: Some(dto::timestamp(upload.started_ms)),
        initiator: Some(dto::initiator(&scope.bucket.owner)),
        key: Some(query.encode(key)),
        owner: Some(dto::owner(&scope.bucket.owner)),
        storage_class: Some(StorageClass::from_static(StorageClass::STANDARD)),
        upload_id: Some(upload.id.to_string()),
    };
    let last = listing.items.last().filter(|(key, _)| listing.next.as_ref() == Some(key));
    Ok(S3Response::new(ListMultipartUploadsOutput {
        bucket: Some(input.bucket),
        common_prefixes: Some(query.prefixes(&listing)),
        delimiter: query.delimiter(),
        encoding_type: input.encoding_type,
        is_truncated: Some(listing.next.is_some()),
        key_marker: Some(query.encode(&query.request.after)),
        max_uploads: Some(dto::int(query.request.limit)),
        next_key_marker: listing.next.as_ref().map(|next| query.encode(next)),
        next_upload_id_marker: last.map(|(_, upload)| upload.id.to_string()),
        prefix: Some(query.encode(&query.request.prefix)),
        request_charged: None,
        upload_id_marker: Some(input.upload_id_marker.unwrap_or_default()),
        uploads: Some(listing.items.iter().map(convert).collect()),
    }))
}

/// Returns the token of the page that begins after a name. It is valid on every node, at any time.
pub(super) fn encode_token(after: &str) -> String {
    BASE64.encode(format!("{TOKEN_FORMAT}{after}"))
}

/// Returns the name that a token's page begins after. The empty token is that of the first page.
pub(super) fn decode_token(token: &str) -> S3Result<String> {
    if token.is_empty() {
        return Ok(String::new());
    }
    let text = BASE64.decode(token).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let after = text.as_ref().and_then(|text| text.strip_prefix(TOKEN_FORMAT));
    after.map(str::to_owned).ok_or_else(|| s3_error!(InvalidArgument, "the continuation token is malformed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_carries_any_key_and_nothing_else_is_a_token() {
        for key in ["a", "é/<\u{1}> +&"] {
            assert_eq!(decode_token(&encode_token(key)).unwrap(), key);
        }
        assert!(decode_token("photos/2026").is_err());
        assert!(decode_token(&BASE64.encode("photos")).is_err());
    }
}
