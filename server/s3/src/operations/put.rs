//! PutObject, which also serves the forms of browsers (PostObject).

use super::{
    Operations, Reply, amend,
    checksum::{self, Algorithm, fields, with_checksum},
    conditions, dto, encryption,
    form::Form,
    lifecycle, location,
    metadata::attributes,
    payload::{Declared, Payload},
    scope::Found,
};
use crate::error::to_s3;
use http::{
    HeaderValue,
    header::{ETAG, LOCATION},
};
use rondel_s3::{Attributes, Bucket, EventKind, Store, WriteOptions};
use s3s::{
    S3Error, S3Request, S3Response, S3Result,
    dto::{ETag, PostResponse, PutObjectInput, PutObjectOutput},
    header::X_AMZ_VERSION_ID,
};
use std::sync::Arc;

pub(super) async fn put_object(
    operations: &Operations,
    mut request: S3Request<PutObjectInput>,
) -> Reply<PutObjectOutput> {
    let body = request.input.body.take();
    let (input, key) = (&request.input, &request.input.key);
    let mut scope = operations.scope(&request, &input.bucket).await?;
    scope.expect_owner(input.expected_bucket_owner.as_deref())?;

    let mut attributes = attributes!(request, &scope.bucket);
    let form = request.extensions.get::<Form>();
    if let Some(form) = form {
        form.apply(&mut attributes)?;
    }
    let kind = if form.is_some() { EventKind::Post } else { EventKind::Put };
    let store = scope.authorize_creation(&request, key, &attributes, kind)?;

    let options =
        conditions::write_options(&request.headers, input.if_match.as_ref(), input.if_none_match.as_ref())?;
    let declared = Declared {
        length: input.content_length,
        md5: input.content_md5.as_deref(),
        checksums: fields!(input),
        algorithm: Algorithm::requested(input.checksum_algorithm.as_ref())?,
    };
    let payload = Payload::of_request(&request, body, &declared)?;
    operations.gate.check_room(&scope.bucket)?;

    let written = write(&store, &scope.bucket, key, payload, attributes, options).await?;
    let checksum = written.object().attributes.checksum.as_ref();
    let output = PutObjectOutput {
        e_tag: Some(ETag::Strong(written.object().etag.clone())),
        checksum_type: checksum.map(checksum::kind),
        expiration: lifecycle::expiration(&scope.bucket, key, &written),
        server_side_encryption: encryption::algorithm(written.version().state().is_encrypted),
        version_id: dto::new_version_id(written.version().id()),
        ..Default::default()
    };

    let mut response = S3Response::new(with_checksum!(output, checksum));
    if let Some(form) = form {
        describe_form_upload(&mut response, form, input, &location::form_object_url(&request, key)?)?;
    }
    Ok(super::lock::with_warning(response, scope.has_ended_retention))
}

/// Completes the response to a form, for which `s3s` sends no headers, and only a path as the location.
fn describe_form_upload(
    response: &mut S3Response<PutObjectOutput>,
    form: &Form,
    input: &PutObjectInput,
    location: &str,
) -> S3Result<()> {
    let header = |text: &str| HeaderValue::try_from(text).map_err(S3Error::internal_error);
    let etag = response.output.e_tag.as_ref().map(ETag::value).unwrap_or_default();
    response.headers.insert(ETAG, header(&format!("\"{etag}\""))?);
    if let Some(id) = &response.output.version_id {
        response.headers.insert(X_AMZ_VERSION_ID, header(id)?);
    }
    if let Some(algorithm) = &response.output.server_side_encryption {
        response.headers.insert(encryption::HEADER, header(algorithm.as_str())?);
    }
    if form.redirect().is_some() {
        return Ok(());
    }

    response.headers.insert(LOCATION, header(location)?);
    if form.field("success_action_status") == Some("201") {
        let xml = dto::to_xml(&PostResponse { location, bucket: &input.bucket, key: &input.key, etag })?;
        amend::set_xml(response, &xml);
    }
    Ok(())
}

/// Stages and verifies a payload, and commits it as the key's latest version.
pub(super) async fn write(
    store: &Store,
    bucket: &Arc<Bucket>,
    key: &str,
    mut payload: Payload,
    attributes: Attributes,
    options: WriteOptions,
) -> S3Result<Found> {
    let staged = store.stage(bucket, key, payload.size, &mut payload, options).await.map_err(to_s3)?;
    let attributes = Attributes { checksum: payload.verify(staged.md5())?, ..attributes };
    Found::new(store.commit(staged, attributes).await.map_err(to_s3)?)
}
