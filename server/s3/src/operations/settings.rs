//! A bucket's versioning state, policy and CORS rules.

use super::{Operations, Reply, acl};
use crate::{
    cors,
    gate::Action,
    policy::{self, principals},
};
use rondel_s3::{Bucket, Versioning};
use s3s::{
    S3Request, S3Response,
    dto::{
        BucketVersioningStatus, DeleteBucketCorsInput, DeleteBucketCorsOutput, DeleteBucketPolicyInput,
        DeleteBucketPolicyOutput, GetBucketCorsInput, GetBucketCorsOutput, GetBucketPolicyInput,
        GetBucketPolicyOutput, GetBucketPolicyStatusInput, GetBucketPolicyStatusOutput,
        GetBucketVersioningInput, GetBucketVersioningOutput, PolicyStatus, PutBucketCorsInput,
        PutBucketCorsOutput, PutBucketPolicyInput, PutBucketPolicyOutput, PutBucketVersioningInput,
        PutBucketVersioningOutput,
    },
    s3_error,
};
use std::collections::BTreeMap;

const POLICY: &str = "policy";
const CORS: &str = "cors";

pub(super) async fn get_bucket_versioning(
    operations: &Operations,
    request: S3Request<GetBucketVersioningInput>,
) -> Reply<GetBucketVersioningOutput> {
    let scope = operations.authorized(&request, &request.input.bucket, Action::GetBucketVersioning).await?;
    let status = match scope.bucket.versioning {
        Versioning::Off => None,
        Versioning::Enabled => Some(BucketVersioningStatus::ENABLED),
        Versioning::Suspended => Some(BucketVersioningStatus::SUSPENDED),
    };
    let status = status.map(BucketVersioningStatus::from_static);
    Ok(S3Response::new(GetBucketVersioningOutput { status, mfa_delete: None }))
}

pub(super) async fn put_bucket_versioning(
    operations: &Operations,
    request: S3Request<PutBucketVersioningInput>,
) -> Reply<PutBucketVersioningOutput> {
    let configuration = &request.input.versioning_configuration;
    let prepare = |_: &Bucket| {
        if configuration.mfa_delete.as_ref().is_some_and(|state| state.as_str() != "Disabled") {
            return Err(s3_error!(NotImplemented, "MFA delete is not supported"));
        }
        let versioning = match configuration.status.as_ref().map(BucketVersioningStatus::as_str) {
            Some(BucketVersioningStatus::ENABLED) => Versioning::Enabled,
            Some(BucketVersioningStatus::SUSPENDED) => Versioning::Suspended,
            _ => return Err(s3_error!(MalformedXML, "the status must be Enabled or Suspended")),
        };
        Ok(move |bucket: &mut Bucket| bucket.versioning = versioning)
    };
    operations.change_bucket(&request, &request.input.bucket, Action::PutBucketVersioning, prepare).await?;
    Ok(S3Response::new(PutBucketVersioningOutput {}))
}

pub(super) async fn get_bucket_policy(
    operations: &Operations,
    request: S3Request<GetBucketPolicyInput>,
) -> Reply<GetBucketPolicyOutput> {
    let scope = operations.authorized(&request, &request.input.bucket, Action::GetBucketPolicy).await?;
    let policy = scope.bucket.documents.get(POLICY);
    let policy = policy.ok_or_else(|| s3_error!(NoSuchBucketPolicy, "the bucket has no policy"))?;
    Ok(S3Response::new(GetBucketPolicyOutput { policy: Some(policy.clone()) }))
}

pub(super) async fn put_bucket_policy(
    operations: &Operations,
    request: S3Request<PutBucketPolicyInput>,
) -> Reply<PutBucketPolicyOutput> {
    let PutBucketPolicyInput { bucket, policy, .. } = &request.input;
    let prepare = |_: &Bucket| {
        let users = policy::validate(policy, bucket, |name| operations.gate.user_id(name))?;
        Ok(move |bucket: &mut Bucket| {
            bucket.documents.insert(POLICY.to_owned(), policy.clone());
            principals::bind(bucket, &users);
        })
    };
    operations.change_bucket(&request, bucket, Action::PutBucketPolicy, prepare).await?;
    Ok(S3Response::new(PutBucketPolicyOutput {}))
}

pub(super) async fn delete_bucket_policy(
    operations: &Operations,
    request: S3Request<DeleteBucketPolicyInput>,
) -> Reply<DeleteBucketPolicyOutput> {
    let remove = |bucket: &mut Bucket| {
        bucket.documents.remove(POLICY);
        principals::bind(bucket, &BTreeMap::new());
    };
    operations
        .change_bucket(&request, &request.input.bucket, Action::DeleteBucketPolicy, |_| Ok(remove))
        .await?;
    Ok(S3Response::new(DeleteBucketPolicyOutput {}))
}

pub(super) async fn get_bucket_policy_status(
    operations: &Operations,
    request: S3Request<GetBucketPolicyStatusInput>,
) -> Reply<GetBucketPolicyStatusOutput> {
    let bucket =
        operations.authorized(&request, &request.input.bucket, Action::GetBucketPolicyStatus).await?.bucket;
    let is_public = bucket.documents.contains_key(acl::DOCUMENT)
        || bucket.documents.get(POLICY).is_some_and(|json| policy::is_public(json, &bucket.name));
    let policy_status = Some(PolicyStatus { is_public: Some(is_public) });
    Ok(S3Response::new(GetBucketPolicyStatusOutput { policy_status }))
}

pub(super) async fn get_bucket_cors(
    operations: &Operations,
    request: S3Request<GetBucketCorsInput>,
) -> Reply<GetBucketCorsOutput> {
    let scope = operations.authorized(&request, &request.input.bucket, Action::GetBucketCors).await?;
    let document = scope.bucket.documents.get(CORS);
    let document =
        document.ok_or_else(|| s3_error!(NoSuchCORSConfiguration, "the bucket has no CORS rules"))?;
    Ok(S3Response::new(GetBucketCorsOutput { cors_rules: Some(cors::from_document(document)) }))
}

pub(super) async fn put_bucket_cors(
    operations: &Operations,
    request: S3Request<PutBucketCorsInput>,
) -> Reply<PutBucketCorsOutput> {
    let prepare = |_: &Bucket| cors::to_document(request.input.cors_configuration.clone()).map(Some);
    operations.set_document(&request, &request.input.bucket, (Action::PutBucketCors, CORS), prepare).await?;
    Ok(S3Response::new(PutBucketCorsOutput {}))
}

pub(super) async fn delete_bucket_cors(
    operations: &Operations,
    request: S3Request<DeleteBucketCorsInput>,
) -> Reply<DeleteBucketCorsOutput> {
    operations
        .set_document(&request, &request.input.bucket, (Action::PutBucketCors, CORS), |_| Ok(None))
        .await?;
    Ok(S3Response::new(DeleteBucketCorsOutput {}))
}
