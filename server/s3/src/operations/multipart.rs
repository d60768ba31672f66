//! Multipart uploads: creating them, adding and listing parts, and completing or aborting them.

use super::{
    Operations, Reply,
    checksum::{self, Algorithm, fields, with_checksum},
    conditions, dto, encryption, lifecycle, location,
    metadata::attributes,
    payload::{Declared, Payload},
    scope::Found,
};
use crate::{error::to_s3, gate::Action};
use rondel_s3::{
    Bucket, Checksum, Completion, Error, EventKind, PARTS_MAX, Part, PendingCompletion, UploadId,
};
use s3s::{
    S3Request, S3Response, S3Result,
    dto::{
        AbortMultipartUploadInput, AbortMultipartUploadOutput, CompleteMultipartUploadInput,
        CompleteMultipartUploadOutput, CompletedPart, CreateMultipartUploadInput,
        CreateMultipartUploadOutput, ETag, ListPartsInput, ListPartsOutput, StorageClass, UploadPartInput,
        UploadPartOutput,
    },
    s3_error,
};

pub(super) async fn create_multipart_upload(
    operations: &Operations,
    request: S3Request<CreateMultipartUploadInput>,
) -> Reply<CreateMultipartUploadOutput> {
    let (input, key) = (&request.input, &request.input.key);
    let mut scope = operations.scope(&request, &input.bucket).await?;
    let mut attributes = attributes!(request, &scope.bucket);
    let store = scope.authorize_creation(&request, key, &attributes, EventKind::CompleteMultipartUpload)?;
    let encrypts = encryption::is_requested(&request)? || scope.bucket.settings().encrypts;

    let algorithm = Algorithm::requested(input.checksum_algorithm.as_ref())?;
    attributes.checksum =
        checksum::of_upload(algorithm, input.checksum_type.as_ref().map(|kind| kind.as_str()))?;
    let checksum_type = attributes.checksum.as_ref().map(checksum::kind);
    operations.gate.check_room(&scope.bucket)?;
    let id = store.create_upload(&scope.bucket, key, attributes).await.map_err(to_s3)?;
    let (abort_date, abort_rule_id) = lifecycle::abort(&scope.bucket, key, operations.env.unix_ms());
    let response = S3Response::new(CreateMultipartUploadOutput {
        abort_date,
        abort_rule_id,
        bucket: Some(input.bucket.clone()),
        checksum_algorithm: algorithm.map(|algorithm| algorithm.name().to_owned().into()),
        checksum_type,
        key: Some(key.clone()),
        server_side_encryption: encryption::algorithm(encrypts),
        upload_id: Some(id.to_string()),
        ..Default::default()
    });
    Ok(super::lock::with_warning(response, scope.has_ended_retention))
}

pub(super) async fn upload_part(
    operations: &Operations,
    mut request: S3Request<UploadPartInput>,
) -> Reply<UploadPartOutput> {
    let body = request.input.body.take();
    let (input, key) = (&request.input, &request.input.key);
    let scope = operations.scope(&request, &input.bucket).await?;
    scope.preauthorize_write(key)?;
    let (id, number) = (dto::parse_upload_id(&input.upload_id)?, part_number(input.part_number)?);
    let upload = operations.store.upload(&scope.bucket, key, id).await.map_err(to_s3)?;
    scope.authorize_upload(&request, key, &upload)?;

    let requested = Algorithm::requested(input.checksum_algorithm.as_ref())?;
    let declared = Declared {
        length: input.content_length,
        md5: input.content_md5.as_deref(),
        checksums: fields!(input),
        algorithm: Algorithm::of(upload.attributes.checksum.as_ref())?.or(requested),
    };
    let payload = Payload::of_request(&request, body, &declared)?;
    operations.gate.check_room(&scope.bucket)?;
    let (part, checksum) = write_part(operations, &scope.bucket, key, (id, number), payload).await?;
    let output = UploadPartOutput {
        e_tag: Some(ETag::Strong(part.etag())),
        server_side_encryption: encryption::algorithm(upload.is_encrypted()),
        ..Default::default()
    };
    Ok(S3Response::new(with_checksum!(output, checksum.as_ref())))
}

/// Stages and verifies a payload, and adds it to an upload. Returns the part and its checksum.
pub(super) async fn write_part(
    operations: &Operations,
    bucket: &Bucket,
    key: &str,
    place: (UploadId, u16),
    mut payload: Payload,
) -> S3Result<(Part, Option<Checksum>)> {
    let staged =
        operations.store.stage_part(bucket, key, place, payload.size, &mut payload).await.map_err(to_s3)?;
    let checksum = payload.verify(staged.md5())?;
    let value = checksum.as_ref().map(|checksum| checksum.value.clone());
    Ok((operations.store.commit_part(staged, value).await.map_err(to_s3)?, checksum))
}

pub(super) fn part_number(number: i32) -> S3Result<u16> {
    let number = u16::try_from(number).ok().filter(|number| (1..=PARTS_MAX).contains(number));
    number.ok_or_else(|| s3_error!(InvalidArgument, "the part number must be between 1 and {PARTS_MAX}"))
}

pub(super) async fn complete_multipart_upload(
    operations: &Operations,
    request: S3Request<CompleteMultipartUploadInput>,
) -> Reply<CompleteMultipartUploadOutput> {
    let input = &request.input;
    let key = &input.key;
    let scope = operations.scope(&request, &input.bucket).await?;
    scope.preauthorize_write(key)?;
    let store = scope.store();

    let id = dto::parse_upload_id(&input.upload_id)?;
    let options =
        conditions::write_options(&request.headers, input.if_match.as_ref(), input.if_none_match.as_ref())?;
    let listed =
        input.multipart_upload.as_ref().and_then(|upload| upload.parts.as_deref()).unwrap_or_default();
    if !(1..=usize::from(PARTS_MAX)).contains(&listed.len()) {
        return Err(s3_error!(MalformedXML, "the request must list 1 to {PARTS_MAX} parts"));
    }
    let identify = |part: &CompletedPart| match (part.part_number, &part.e_tag) {
        (Some(number), Some(etag)) => Ok((part_number(number)?, etag.value().to_owned())),
        _ => Err(s3_error!(MalformedXML, "each part needs a PartNumber and an ETag")),
    };
    let etags = listed.iter().map(identify).collect::<S3Result<Vec<_>>>()?;
    let written =
        Found::new(match store.prepare_completion(&scope.bucket, key, id, &etags).await.map_err(to_s3)? {
            Completion::Done(version) => version,
            Completion::Pending(pending) => {
                scope.authorize_upload(&request, key, pending.upload())?;
                let checksum = verify(input, listed, &pending)?;
                store.complete(&scope.bucket, pending, checksum, options).await.map_err(to_s3)?
            }
        })?;
    let checksum = written.object().attributes.checksum.as_ref();
    let output = CompleteMultipartUploadOutput {
        bucket: Some(input.bucket.clone()),
        checksum_type: checksum.map(checksum::kind),
        e_tag: Some(ETag::Strong(written.object().etag.clone())),
        expiration: lifecycle::expiration(&scope.bucket, key, &written),
        key: Some(key.clone()),
        location: Some(location::request_url(&request)?),
        server_side_encryption: encryption::algorithm(written.version().state().is_encrypted),
        version_id: dto::new_version_id(written.version().id()),
        ..Default::default()
    };
    Ok(S3Response::new(with_checksum!(output, checksum)))
}

/// Compares the checksums and the size in a request with those of the parts. Returns the object's checksum.
fn verify(
    input: &CompleteMultipartUploadInput,
    listed: &[CompletedPart],
    pending: &PendingCompletion,
) -> S3Result<Option<Checksum>> {
    let parts: Vec<_> = pending.parts().iter().map(Part::info).collect();
    for (listed, part) in listed.iter().zip(&parts) {
        if checksum::given(fields!(listed))?.is_some_and(|(_, value)| part.checksum.as_deref() != Some(value))
        {
            return Err(s3_error!(InvalidPart, "part {} was not uploaded with this checksum", part.number));
        }
    }
    let size = dto::long(parts.iter().map(|part| part.size).sum());
    if input.mpu_object_size.is_some_and(|expected| expected != size) {
        return Err(s3_error!(InvalidRequest, "x-amz-mp-object-size differs from the parts' {size} bytes"));
    }
    let upload = pending.upload().attributes.checksum.as_ref();
    if input.checksum_type.is_some() && input.checksum_type != upload.map(checksum::kind) {
        return Err(s3_error!(BadDigest, "the upload was not created with this checksum type"));
    }
    let combined = upload.map(|upload| checksum::combine(upload, &parts)).transpose()?;
    let Some((algorithm, value)) = checksum::given(fields!(input))? else { return Ok(combined) };
    let Some(combined) = combined.filter(|combined| combined.algorithm == algorithm.name()) else {
        return Err(s3_error!(
            InvalidRequest,
            "the upload was not created with the checksum algorithm {}",
            algorithm.name()
        ));
    };
    // Clients may omit the number of parts that a composite checksum ends with.
    if combined.value != value && combined.value.split('-').next() != Some(value) {
        return Err(s3_error!(BadDigest, "the parts do not match the {} checksum", algorithm.name()));
    }
    Ok(Some(combined))
}

pub(super) async fn abort_multipart_upload(
    operations: &Operations,
    request: S3Request<AbortMultipartUploadInput>,
) -> Reply<AbortMultipartUploadOutput> {
    let AbortMultipartUploadInput { bucket, key, upload_id, if_match_initiated_time, .. } = &request.input;
    let scope = operations.scope(&request, bucket).await?;
    scope.authorize_key(Action::AbortMultipartUpload, key)?;
    let id = dto::parse_upload_id(upload_id)?;
    if let Some(expected) = if_match_initiated_time {
        let upload = operations.store.upload(&scope.bucket, key, id).await.map_err(to_s3)?;
        if dto::timestamp(upload.started_ms) != *expected {
            return Err(to_s3(Error::PreconditionFailed));
        }
    }
    operations.store.abort_upload(&scope.bucket, key, id).await.map_err(to_s3)?;
    Ok(S3Response::new(AbortMultipartUploadOutput::default()))
}

pub(super) async fn list_parts(
    operations: &Operations,
    request: S3Request<ListPartsInput>,
) -> Reply<ListPartsOutput> {
    let (input, key) = (&request.input, &request.input.key);
    let scope = operations.scope(&request, &input.bucket).await?;
    scope.authorize_key(Action::ListMultipartUploadParts, key)?;
    let (limit, marker) =
        (dto::page_size("max-parts", input.max_parts)?, input.part_number_marker.unwrap_or(0));
    let id = dto::parse_upload_id(&input.upload_id)?;
    let (upload, parts) = operations.store.list_parts(&scope.bucket, key, id).await.map_err(to_s3)?;
    let whole = upload.attributes.checksum.as_ref();
    let convert = |part: &Part| {
        let entry = s3s::dto::Part {
            e_tag: Some(ETag::Strong(part.etag())),
            last_modified: Some(dto::timestamp(part.modified_ms)),
            part_number: Some(part.info().number.into()),
            size: Some(dto::long(part.info().size)),
            ..Default::default()
        };
        with_checksum!(entry, checksum::of_part(whole, part.info()).as_ref())
    };
    let mut rest = parts.iter().filter(|part| i32::from(part.info().number) > marker);
    let page: Vec<_> = rest.by_ref().take(limit).map(convert).collect();
    let (abort_date, abort_rule_id) = lifecycle::abort(&scope.bucket, key, upload.started_ms);
    Ok(S3Response::new(ListPartsOutput {
        abort_date,
        abort_rule_id,
        bucket: Some(input.bucket.clone()),
        checksum_algorithm: whole.map(|checksum| checksum.algorithm.clone().into()),
        checksum_type: whole.map(checksum::kind),
        initiator: Some(dto::initiator(&scope.bucket.owner)),
        is_truncated: Some(limit > 0 && rest.next().is_some()),
        key: Some(key.clone()),
        max_parts: Some(dto::int(limit)),
        next_part_number_marker: page.last().and_then(|last| last.part_number),
        owner: Some(dto::owner(&scope.bucket.owner)),
        part_number_marker: Some(marker),
        parts: Some(page),
        request_charged: None,
        storage_class: Some(StorageClass::from_static(StorageClass::STANDARD)),
        upload_id: Some(input.upload_id.clone()),
    }))
}
