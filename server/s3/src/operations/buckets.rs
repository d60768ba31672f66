//! Creating, listing, locating and deleting buckets.

use super::{Operations, Reply, acl, audit, dto, list};
use crate::{error::to_s3, gate::Action};
use rondel_s3::{Bucket, Error, Settings};
use s3s::{
    S3Request, S3Response, S3Result,
    dto::{
        CreateBucketInput, CreateBucketOutput, DeleteBucketInput, DeleteBucketOutput, GetBucketLocationInput,
        GetBucketLocationOutput, HeadBucketInput, HeadBucketOutput, ListBucketsInput, ListBucketsOutput,
    },
    s3_error,
};
use std::collections::BTreeMap;

/// The document with the location constraint that a bucket was created with. It has no effect on placement.
const LOCATION: &str = "location";
const LOCATION_BYTES_MAX: usize = 63;
/// The region for which S3 reports no location, and in which a repeated creation succeeds.
const CLASSIC_REGION: &str = "us-east-1";
const BUCKETS_PER_PAGE_MAX: usize = 10_000;

pub(super) async fn list_buckets(
    operations: &Operations,
    request: S3Request<ListBucketsInput>,
) -> Reply<ListBucketsOutput> {
    let caller = operations.gate.caller(&request)?;
    let owner = operations.gate.authorize_list_buckets(&caller)?;
    let ListBucketsInput { bucket_region, continuation_token, max_buckets, prefix } = request.input;
    let limit = match max_buckets.map(usize::try_from) {
        None => usize::MAX,
        Some(Ok(limit @ 1..=BUCKETS_PER_PAGE_MAX)) => limit,
        Some(_) => {
            return Err(s3_error!(
                InvalidArgument,
                "max-buckets must be between 1 and {BUCKETS_PER_PAGE_MAX}"
            ));
        }
    };
    let after = list::decode_token(continuation_token.as_deref().unwrap_or_default())?;
    let (mut buckets, mut continuation_token) = (Vec::<s3s::dto::Bucket>::new(), None);
    for summary in operations.store.list_buckets(None).await.map_err(to_s3)? {
        if summary.name <= after || !summary.name.starts_with(prefix.as_deref().unwrap_or_default()) {
            continue;
        }
        if summary.owner.id != owner.id && !operations.gate.has_any_grant(&caller, &summary.name) {
            continue;
        }
        if let Some(wanted) = &bucket_region {
            match operations.store.bucket(&summary.name).await {
                Ok(bucket) if region(operations, &bucket) == wanted => {}
                Ok(_) | Err(Error::NoSuchBucket) => continue,
                Err(error) => return Err(to_s3(error)),
            }
        }
        if buckets.len() == limit {
            continuation_token = buckets.last().and_then(|last| last.name.as_deref()).map(list::encode_token);
            break;
        }
        buckets.push(s3s::dto::Bucket {
            bucket_arn: None,
            bucket_region: bucket_region.clone(),
            creation_date: Some(dto::timestamp(summary.created_ms)),
            name: Some(summary.name),
        });
    }
    let owner = Some(dto::owner(&owner));
    Ok(S3Response::new(ListBucketsOutput { buckets: Some(buckets), continuation_token, owner, prefix }))
}

pub(super) async fn create_bucket(
    operations: &Operations,
    request: S3Request<CreateBucketInput>,
) -> Reply<CreateBucketOutput> {
    let (caller, name) = (operations.gate.caller(&request)?, &request.input.bucket);
    let owner = operations.gate.authorize_create(&caller, name)?;
    let documents = initial_documents(&request.input)?;
    let created = operations.store.create_bucket(name, owner.clone(), documents.clone()).await;
    let content = created.as_ref().ok().and_then(|bucket| audit::content(Action::CreateBucket, bucket));
    operations.gate.audit(&caller, Action::CreateBucket, name, content, created.is_ok());
    match created {
        Ok(_) => {}
        Err(Error::BucketExists(holder)) if holder.id == owner.id => {
            let bucket = operations.store.bucket(name).await.map_err(to_s3)?;
            let is_same = [acl::DOCUMENT, LOCATION]
                .iter()
                .all(|name| bucket.documents.get(*name) == documents.get(*name));
            let lacks_lock = Settings::of(&documents).has_object_lock && !bucket.settings().has_object_lock;
            if !is_same || lacks_lock || region(operations, &bucket) != CLASSIC_REGION {
                return Err(s3_error!(BucketAlreadyOwnedByYou, "you already own a bucket with this name"));
            }
        }
        Err(error) => return Err(to_s3(error)),
    }
    Ok(S3Response::new(CreateBucketOutput { bucket_arn: None, location: Some(format!("/{name}")) }))
}

fn initial_documents(input: &CreateBucketInput) -> S3Result<BTreeMap<String, String>> {
    if input.object_ownership.as_ref().is_some_and(|ownership| ownership.as_str() != "BucketOwnerPreferred") {
        return Err(s3_error!(NotImplemented, "the only supported object ownership is BucketOwnerPreferred"));
    }

    let mut documents = BTreeMap::new();
    if input.object_lock_enabled_for_bucket == Some(true) {
        let mut settings = Settings::default();
        settings.has_object_lock = true;
        settings.store(&mut documents);
    }
    if acl::is_public(input.acl.as_ref().map(|acl| acl.as_str()))? {
        documents.insert(acl::DOCUMENT.to_owned(), acl::PUBLIC_READ.to_owned());
    }
    let Some(configuration) = &input.create_bucket_configuration else { return Ok(documents) };
    if configuration.bucket.is_some() || configuration.location.is_some() {
        return Err(s3_error!(NotImplemented, "directory buckets are not supported"));
    }
    let location = configuration.location_constraint.as_ref().map_or("", |location| location.as_str());
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if location.len() > LOCATION_BYTES_MAX || !location.bytes().all(is_allowed) {
        return Err(s3_error!(InvalidLocationConstraint, "the location is not the name of a region"));
    }
    if !location.is_empty() {
        documents.insert(LOCATION.to_owned(), location.to_owned());
    }
    Ok(documents)
}

pub(super) async fn delete_bucket(
    operations: &Operations,
    request: S3Request<DeleteBucketInput>,
) -> Reply<DeleteBucketOutput> {
    let scope = operations.authorized(&request, &request.input.bucket, Action::DeleteBucket).await?;
    let bucket = operations.without_paused_events(&scope.bucket);

    // The grants go first, so that no crash can leave them to the next bucket of this name.
    let deleted = operations.store.delete_bucket_after(&bucket, || scope.revoke_grants()).await;
    let deleted = deleted.unwrap_or_else(|error| Err(to_s3(error)));
    scope.audit(Action::DeleteBucket, None, deleted.is_ok());
    deleted?;
    Ok(S3Response::new(DeleteBucketOutput {}))
}

pub(super) async fn head_bucket(
    operations: &Operations,
    request: S3Request<HeadBucketInput>,
) -> Reply<HeadBucketOutput> {
    let scope = operations.authorized(&request, &request.input.bucket, Action::ListBucket).await?;
    let bucket_region = Some(region(operations, &scope.bucket).to_owned());
    Ok(S3Response::new(HeadBucketOutput { bucket_region, ..Default::default() }))
}

pub(super) async fn get_bucket_location(
    operations: &Operations,
    request: S3Request<GetBucketLocationInput>,
) -> Reply<GetBucketLocationOutput> {
    let scope = operations.authorized(&request, &request.input.bucket, Action::GetBucketLocation).await?;
    let region = region(operations, &scope.bucket);
    let location_constraint = (region != CLASSIC_REGION).then(|| region.to_owned().into());
    Ok(S3Response::new(GetBucketLocationOutput { location_constraint }))
}

fn region<'a>(operations: &'a Operations, bucket: &'a Bucket) -> &'a str {
    bucket.documents.get(LOCATION).unwrap_or(&operations.region)
}
