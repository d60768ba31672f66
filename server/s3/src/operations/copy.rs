//! CopyObject and UploadPartCopy. A copy to another key streams the data, because keys never share chunks.

use super::{
    Operations, Reply, amend,
    checksum::{self, Algorithm, with_checksum},
    conditions::{self, ReadConditions, Verdict},
    dto, encryption, get, lifecycle,
    metadata::attributes,
    multipart,
    payload::Payload,
    put,
    scope::{Found, Scope},
};
use crate::{error::to_s3, gate::Action, listener::CopyPacer, policy::Key};
use futures_util::FutureExt as _;
use http::HeaderMap;
use rondel_s3::{Attributes, Bucket, Error, EventKind, Store, WriteOptions};
use s3s::{
    S3Request, S3Result,
    dto::{
        CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopyPartResult, CopySource, ETag,
        UploadPartCopyInput, UploadPartCopyOutput,
    },
    s3_error,
};
use std::{ops::Range, sync::Arc};

/// The version that a copy reads. The caller may read it, and it meets the request's conditions.
struct Source {
    bucket: Arc<Bucket>,
    key: String,
    /// Whether the request names the version.
    is_named: bool,
    found: Found,
    pacer: CopyPacer,
}

/// Finds the [`Source`] of either operation, and the caller's scope at its bucket.
macro_rules! source {
    ($scope:expr, $request:expr) => {{
        let input = &$request.input;
        let conditions = ReadConditions {
            if_match: input.copy_source_if_match.as_ref(),
            if_none_match: input.copy_source_if_none_match.as_ref(),
            if_modified_since: input.copy_source_if_modified_since.as_ref(),
            if_unmodified_since: input.copy_source_if_unmodified_since.as_ref(),
        };
        let owner = input.expected_source_bucket_owner.as_deref();
        Source::find($scope, &input.copy_source, &$request, owner, conditions)
    }};
}

impl Source {
    async fn find<'a, T: Sync>(
        target: &Scope<'a>,
        source: &CopySource,
        request: &S3Request<T>,
        owner: Option<&str>,
        conditions: ReadConditions<'_>,
    ) -> S3Result<(Self, Scope<'a>)> {
        let CopySource::Bucket { bucket, key, version_id } = source else {
            return Err(s3_error!(NotImplemented, "access points are not supported"));
        };
        let pacer = request.extensions.get::<CopyPacer>().cloned();
        let pacer = pacer.ok_or_else(|| s3_error!(InternalError, "the request was not admitted"))?;

        let scope = target.at(bucket).await?;
        scope.expect_owner(owner)?;
        let (key, found) =
            find_either(&scope, key, key_with_spaces(&request.headers), version_id.as_deref()).await?;
        if conditions.evaluate(&found) != Verdict::Proceed {
            return Err(to_s3(Error::PreconditionFailed));
        }
        Ok((Self { bucket: scope.bucket.clone(), key, is_named: version_id.is_some(), found, pacer }, scope))
    }

    /// Returns `BUCKET/KEY` for policies. It is decoded, so that no other spelling of the header evades a deny.
    fn path(&self) -> String {
        format!("{}/{}", self.bucket.name, self.key)
    }

    fn version_id(&self) -> Option<String> {
        dto::version_id(&self.bucket, self.found.version().id())
    }

    async fn read(
        &self,
        store: &Store,
        range: Range<u64>,
        algorithm: Option<Algorithm>,
    ) -> S3Result<Payload> {
        let size = range.end - range.start;
        let download = store.read_unmetered(&self.bucket, &self.key, self.found.version(), range).await;
        Ok(Payload::of_copy(download.map_err(to_s3)?, self.pacer.clone(), size, algorithm))
    }
}

/// Returns the source's key with each unescaped plus sign read as a space, if it has such a sign.
fn key_with_spaces(headers: &HeaderMap) -> Option<String> {
    let source = headers.get("x-amz-copy-source")?.to_str().ok().filter(|source| source.contains('+'))?;
    match CopySource::parse(&source.replace('+', "%20")) {
        Ok(CopySource::Bucket { key, .. }) => Some(key.into()),
        _ => None,
    }
}

/// Returns the one reading of a source's key that exists and that the caller may read, and its version.
///
/// Clients disagree on whether a plus sign means a space. If both keys exist, a wrong guess would make a move lose data.
async fn find_either(
    scope: &Scope<'_>,
    literal: &str,
    with_spaces: Option<String>,
    version_id: Option<&str>,
) -> S3Result<(String, Found)> {
    let first = scope.find(get::READ, literal, version_id).await.map(|found| (literal.to_owned(), found));
    let Some(key) = with_spaces else { return first };
    let second = scope.find(get::READ, &key, version_id).await.map(|found| (key, found));

    match (first, second) {
        (Ok(_), Ok(_)) => Err(s3_error!(
            InvalidArgument,
            "x-amz-copy-source matches two keys: write a plus sign as %2B, and a space as %20"
        )),
        (Err(error), _) | (_, Err(error))
            if error.status_code().is_none_or(|status| status.is_server_error()) =>
        {
            Err(error)
        }
        (Err(_), Ok(found)) => Ok(found),
        (first, Err(_)) => first,
    }
}

pub(super) async fn copy_object(
    operations: &Operations,
    request: S3Request<CopyObjectInput>,
) -> Reply<CopyObjectOutput> {
    let (input, key) = (&request.input, request.input.key.clone());
    let mut scope = operations.scope(&request, &input.bucket).await?;
    scope.preauthorize_write(&key)?;
    let mut attributes = attributes!(request, &scope.bucket);
    let metadata_directive = input.metadata_directive.as_ref().map(|directive| directive.as_str());
    let replaces_headers = replaces(metadata_directive)?;
    let replaces_tags = replaces(input.tagging_directive.as_ref().map(|directive| directive.as_str()))?;
    let algorithm = Algorithm::requested(input.checksum_algorithm.as_ref())?;
    let if_match = conditions::from_header(&request.headers, "if-match")?;
    let if_none_match = conditions::from_header(&request.headers, "if-none-match")?;
    let options = conditions::write_options(&request.headers, if_match.as_ref(), if_none_match.as_ref())?;

    let (source, source_scope) = source!(&scope, request).await?;
    let original = &source.found.object().attributes;
    let encrypts = encryption::is_requested(&request)? || scope.bucket.settings().encrypts;
    let changes =
        encrypts || replaces_headers || replaces_tags || algorithm.is_some() || input.storage_class.is_some();
    if source.bucket.id == scope.bucket.id && source.key == key && !source.is_named && !changes {
        return Err(s3_error!(InvalidRequest, "a copy of an object onto itself must change its metadata"));
    }
    if !replaces_headers {
        attributes.headers.clone_from(&original.headers);
    }
    if !replaces_tags {
        attributes.tags.clone_from(&original.tags);
        if !original.tags.is_empty() {
            let action =
                if source.is_named { Action::GetObjectVersionTagging } else { Action::GetObjectTagging };
            source_scope.on_version(&source.found).authorize_key(action, &source.key)?;
        }
    }

    scope.context().add(Key::CopySource, Some(source.path()));
    scope.context().add(Key::MetadataDirective, metadata_directive);
    let store = scope.authorize_creation(&request, &key, &attributes, EventKind::Copy)?;
    operations.gate.check_room(&scope.bucket)?;

    let early = CopyObjectOutput {
        copy_source_version_id: source.version_id(),
        server_side_encryption: encryption::algorithm(encrypts),
        ..Default::default()
    };
    let bucket = scope.bucket;
    let work = async move {
        let written =
            write(&store, &source, (&bucket, &key), attributes, algorithm, encrypts, options).await?;
        let checksum = written.object().attributes.checksum.as_ref();
        let result = CopyObjectResult {
            checksum_type: checksum.map(checksum::kind),
            e_tag: Some(ETag::Strong(written.object().etag.clone())),
            last_modified: Some(dto::timestamp(written.version().modified_ms)),
            ..Default::default()
        };
        Ok(CopyObjectOutput {
            copy_object_result: Some(with_checksum!(result, checksum)),
            copy_source_version_id: source.version_id(),
            expiration: lifecycle::expiration(&bucket, &key, &written),
            server_side_encryption: encryption::algorithm(written.version().state().is_encrypted),
            version_id: dto::new_version_id(written.version().id()),
            ..Default::default()
        })
    };
    let response = amend::keep_alive(&operations.env, work.boxed(), early, |output| {
        output.copy_object_result.unwrap_or_default()
    });
    Ok(super::lock::with_warning(response.await?, scope.has_ended_retention))
}

/// Writes the copy. Within one key the data stays in place, unless encryption or another checksum needs a pass over it.
async fn write(
    store: &Store,
    source: &Source,
    (bucket, key): (&Arc<Bucket>, &str),
    attributes: Attributes,
    algorithm: Option<Algorithm>,
    encrypts: bool,
    options: WriteOptions,
) -> S3Result<Found> {
    let object = source.found.object();
    let held = Algorithm::of(object.attributes.checksum.as_ref())?;
    let algorithm = algorithm.or(held);
    let adds_encryption = encrypts && !source.found.version().state().is_encrypted;
    if source.bucket.id != bucket.id || source.key != key || algorithm != held || adds_encryption {
        let payload = source.read(store, 0..object.size, algorithm).await?;
        return put::write(store, bucket, key, payload, attributes, options).await;
    }
    let attributes = Attributes { checksum: object.attributes.checksum.clone(), ..attributes };
    match store.copy_in_place(bucket, key, source.found.version(), attributes, options).await {
        // The client's next attempt finds the version that has replaced the source.
        Err(Error::NoSuchVersion) => Err(to_s3(Error::Replaced)),
        copied => Found::new(copied.map_err(to_s3)?),
    }
}

fn replaces(directive: Option<&str>) -> S3Result<bool> {
    match directive {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(_) => Err(s3_error!(InvalidArgument, "a directive must be COPY or REPLACE")),
    }
}

pub(super) async fn upload_part_copy(
    operations: &Operations,
    request: S3Request<UploadPartCopyInput>,
) -> Reply<UploadPartCopyOutput> {
    let (input, key) = (&request.input, request.input.key.clone());
    let mut scope = operations.scope(&request, &input.bucket).await?;
    scope.preauthorize_write(&key)?;
    let (id, number) = (dto::parse_upload_id(&input.upload_id)?, multipart::part_number(input.part_number)?);
    let (source, _) = source!(&scope, request).await?;
    let range = source_range(input.copy_source_range.as_deref(), source.found.object().size)?;
    let upload = operations.store.upload(&scope.bucket, &key, id).await.map_err(to_s3)?;
    scope.context().add(Key::CopySource, Some(source.path()));
    scope.authorize_upload(&request, &key, &upload)?;
    operations.gate.check_room(&scope.bucket)?;

    let early = UploadPartCopyOutput {
        copy_source_version_id: source.version_id(),
        server_side_encryption: encryption::algorithm(upload.is_encrypted()),
        ..Default::default()
    };
    let (worker, bucket, output) = (operations.clone(), scope.bucket, early.clone());
    let work = async move {
        let payload =
            source.read(&worker.store, range, Algorithm::of(upload.attributes.checksum.as_ref())?).await?;
        let (part, checksum) = multipart::write_part(&worker, &bucket, &key, (id, number), payload).await?;
        let result = CopyPartResult {
            e_tag: Some(ETag::Strong(part.etag())),
            last_modified: Some(dto::timestamp(part.modified_ms)),
            ..Default::default()
        };
        Ok(UploadPartCopyOutput {
            copy_part_result: Some(with_checksum!(result, checksum.as_ref())),
            ..output
        })
    };
    amend::keep_alive(&operations.env, work.boxed(), early, |output| {
        output.copy_part_result.unwrap_or_default()
    })
    .await
}

/// Parses `x-amz-copy-source-range`. Unlike `Range`, it needs both ends, and is not clipped.
fn source_range(header: Option<&str>, size: u64) -> S3Result<Range<u64>> {
    match header.map(s3s::dto::Range::parse) {
        None => Ok(0..size),
        Some(Ok(s3s::dto::Range::Int { first, last: Some(last) })) if last < size => Ok(first..last + 1),
        Some(Ok(s3s::dto::Range::Int { last: Some(_), .. })) => {
            Err(s3_error!(InvalidRange, "the range is outside the source's {size} bytes"))
        }
        Some(_) => {
            Err(s3_error!(InvalidArgument, "x-amz-copy-source-range must have the form bytes=first-last"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_range_needs_both_ends_inside_the_source() {
        assert_eq!(source_range(None, 5).unwrap(), 0..5);
        assert_eq!(source_range(Some("bytes=1-4"), 5).unwrap(), 1..5);
        for header in ["bytes=1-5", "bytes=1-", "bytes=-2", "bytes=3-2", "bytes=0-1,3-4", "0-2"] {
            assert!(source_range(Some(header), 5).is_err(), "{header}");
        }
    }
}
