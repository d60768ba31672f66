//! DeleteObject and DeleteObjects.

use super::{Operations, Reply, conditions, dto, scope::Scope};
use crate::{error::to_s3, gate::Action};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use rondel_s3::{Conditions, Deleted, Error, Versioning};
use rondel_server::admission::RequestContext;
use s3s::{
    S3Request, S3Response, S3Result,
    dto::{
        DeleteObjectInput, DeleteObjectOutput, DeleteObjectsInput, DeleteObjectsOutput, DeletedObject,
        ETagCondition, ObjectIdentifier, Timestamp,
    },
    s3_error,
};
use serde_json::json;
use std::sync::Arc;

const KEYS_MAX: usize = 1_000;
/// The number of keys that one request deletes at once.
const KEYS_AT_ONCE: usize = 32;

pub(super) async fn delete_object(
    operations: &Operations,
    request: S3Request<DeleteObjectInput>,
) -> Reply<DeleteObjectOutput> {
    let input = &request.input;
    let scope = operations.scope(&request, &input.bucket).await?;
    let conditions = parse_conditions(
        input.if_match.as_ref(),
        input.if_match_size,
        input.if_match_last_modified_time.as_ref(),
    )?;
    let bypasses = bypasses_governance(&scope, input.bypass_governance_retention);
    let deleted =
        delete(operations, &scope, &input.key, input.version_id.as_deref(), conditions, bypasses).await?;
    let version_id = deleted.version.and_then(|id| dto::version_id(&scope.bucket, id));
    Ok(S3Response::new(DeleteObjectOutput {
        delete_marker: deleted.is_delete_marker.then_some(true),
        version_id: version_id.or(request.input.version_id),
        request_charged: None,
    }))
}

pub(super) async fn delete_objects(
    operations: &Operations,
    request: S3Request<DeleteObjectsInput>,
) -> Reply<DeleteObjectsOutput> {
    let scope = operations.scope(&request, &request.input.bucket).await?;
    let s3s::dto::Delete { objects, quiet } = request.input.delete;
    if !(1..=KEYS_MAX).contains(&objects.len()) {
        return Err(s3_error!(MalformedXML, "a request must delete 1 to {KEYS_MAX} keys"));
    }
    if let Some(context) = request.extensions.get::<Arc<RequestContext>>() {
        context.count_items(objects.len() as u64 - 1);
    }

    let bypasses = bypasses_governance(&scope, request.input.bypass_governance_retention);
    let deletes: Vec<_> =
        objects.iter().map(|object| delete_listed(operations, &scope, object, bypasses).boxed()).collect();
    let results: Vec<_> = stream::iter(deletes).buffered(KEYS_AT_ONCE).boxed().collect().await;
    let (mut deleted, mut errors) = (Vec::new(), Vec::new());
    for (ObjectIdentifier { key, version_id, .. }, result) in objects.into_iter().zip(results) {
        match result {
            Ok(_) if quiet == Some(true) => {}
            Ok(Deleted { version, is_delete_marker }) => deleted.push(DeletedObject {
                delete_marker: is_delete_marker.then_some(true),
                delete_marker_version_id: version.filter(|_| is_delete_marker).map(|id| id.to_string()),
                key: Some(key),
                version_id,
            }),
            Err(error) => errors.push(s3s::dto::Error {
                code: Some(error.code().as_str().to_owned()),
                key: Some(key),
                message: error.message().map(str::to_owned),
                version_id,
            }),
        }
    }
    Ok(S3Response::new(DeleteObjectsOutput {
        deleted: Some(deleted),
        errors: Some(errors),
        request_charged: None,
    }))
}

async fn delete_listed(
    operations: &Operations,
    scope: &Scope<'_>,
    object: &ObjectIdentifier,
    bypasses: bool,
) -> S3Result<Deleted> {
    // A refused key awaits nothing, so a batch of them would otherwise evaluate all its policies in one poll.
    tokio::task::yield_now().await;

    let etag = object.e_tag.clone().map(ETagCondition::ETag);
    let conditions = parse_conditions(etag.as_ref(), object.size, object.last_modified_time.as_ref())?;
    delete(
        operations,
        scope,
        &object.key,
        object.version_id.as_deref().filter(|id| !id.is_empty()),
        conditions,
        bypasses,
    )
    .await
}

async fn delete(
    operations: &Operations,
    scope: &Scope<'_>,
    key: &str,
    id: Option<&str>,
    conditions: Conditions,
    bypasses: bool,
) -> S3Result<Deleted> {
    let id = dto::parse_version_id(id)?;
    scope
        .authorize_key(if id.is_some() { Action::DeleteObjectVersion } else { Action::DeleteObject }, key)?;
    if id.is_none() && scope.bucket.versioning != Versioning::Off {
        check_room_for_marker(operations, scope, key).await?;
    }

    let Some(version) = id.filter(|_| bypasses) else {
        return scope.store().delete(&scope.bucket, key, id, conditions).await.map_err(to_s3);
    };

    let deleted = scope.bypassing_store(key)?.delete(&scope.bucket, key, id, conditions).await;
    let details = json!({ "version": version.to_string() });
    scope.audit_object(Action::BypassGovernanceRetention, key, details, deleted.is_ok());
    deleted.map_err(to_s3)
}

/// Whether `x-amz-bypass-governance-retention` applies. Some clients send it to buckets without object lock too.
fn bypasses_governance(scope: &Scope<'_>, header: Option<bool>) -> bool {
    header == Some(true) && scope.bucket.settings().has_object_lock
}

/// At a full quota, admits a delete marker only on top of an object. That is at most one for each object, and is how
/// a suspended bucket or a lifecycle rule frees its space.
async fn check_room_for_marker(operations: &Operations, scope: &Scope<'_>, key: &str) -> S3Result<()> {
    let Err(full) = operations.gate.check_room(&scope.bucket) else { return Ok(()) };
    match operations.store.version(&scope.bucket, key, None).await {
        Ok(latest) if latest.object.is_some() => Ok(()),
        Ok(_) | Err(Error::NoSuchKey) => Err(full),
        Err(error) => Err(to_s3(error)),
    }
}

fn parse_conditions(
    etag: Option<&ETagCondition>,
    size: Option<i64>,
    modified: Option<&Timestamp>,
) -> S3Result<Conditions> {
    let unsigned = |number: Option<i64>| {
        number
            .map(u64::try_from)
            .transpose()
            .map_err(|_| s3_error!(InvalidArgument, "a condition's size or time is negative"))
    };
    Ok(Conditions {
        if_match: conditions::single_etag(etag)?,
        if_none_match: None,
        size: unsigned(size)?,
        modified_s: unsigned(modified.map(dto::unix_s))?,
    })
}
