//! Server-side encryption with the cluster's keys (SSE-S3): its headers, and a bucket's default.
//!
//! A valid request for SSE-KMS or SSE-C gets `NotImplemented`. One that Amazon would refuse too gets `InvalidArgument`.

use super::{Operations, Reply, dto, scope::replace_document};
use crate::{error::custom, gate::Action};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use http::StatusCode;
use rondel_s3::Bucket;
use s3s::{
    S3Error, S3Request, S3Response, S3Result,
    crypto::{Checksum as _, Md5},
    dto::{
        DeleteBucketEncryptionInput, DeleteBucketEncryptionOutput, GetBucketEncryptionInput,
        GetBucketEncryptionOutput, PutBucketEncryptionInput, PutBucketEncryptionOutput, ServerSideEncryption,
        ServerSideEncryptionByDefault, ServerSideEncryptionConfiguration, ServerSideEncryptionRule,
    },
    s3_error,
};

pub(super) const HEADER: &str = "x-amz-server-side-encryption";
pub(super) const AES256: &str = "AES256";
const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const KMS_CONTEXT: &str = "x-amz-server-side-encryption-context";
/// Bucket keys only save calls to a KMS, so this header has no effect on SSE-S3.
const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";
/// The document of a bucket whose configuration enables bucket keys. Tools expect to read that setting back.
const BUCKET_KEY_DOCUMENT: &str = "bucket-key";
const CUSTOMER_ALGORITHM: &str = "x-amz-server-side-encryption-customer-algorithm";
const CUSTOMER_KEY: &str = "x-amz-server-side-encryption-customer-key";
const CUSTOMER_KEY_MD5: &str = "x-amz-server-side-encryption-customer-key-md5";

/// Whether a header or form field with this lower-case name selects the encryption of a write.
pub(crate) fn is_encryption_header(name: &str) -> bool {
    matches!(
        name,
        HEADER | KMS_KEY | KMS_CONTEXT | BUCKET_KEY | CUSTOMER_ALGORITHM | CUSTOMER_KEY | CUSTOMER_KEY_MD5
    )
}

/// Returns whether a write asks for SSE-S3, and fails if it asks for any other encryption.
pub(super) fn is_requested<T>(request: &S3Request<T>) -> S3Result<bool> {
    let field = |name| dto::field(request, name);
    let has_kms_options = field(KMS_KEY)?.or(field(KMS_CONTEXT)?).is_some();
    let customer = [field(CUSTOMER_ALGORITHM)?, field(CUSTOMER_KEY)?, field(CUSTOMER_KEY_MD5)?];

    match (field(HEADER)?, customer) {
        (algorithm, [None, None, None]) => parse(algorithm, has_kms_options),
        (Some(_), _) => Err(s3_error!(InvalidArgument, "{HEADER} conflicts with a customer's key (SSE-C)")),
        (None, [Some(AES256), Some(key), Some(md5)]) if is_customer_key(key, md5) => {
            Err(unsupported("SSE-C"))
        }
        (None, _) => Err(s3_error!(
            InvalidArgument,
            "the SSE-C headers lack AES256, a key or its MD5; only SSE-S3 is supported"
        )),
    }
}

/// Returns [`HEADER`] for a response.
pub(super) fn algorithm(is_encrypted: bool) -> Option<ServerSideEncryption> {
    is_encrypted.then(|| ServerSideEncryption::from_static(AES256))
}

pub(super) async fn get_bucket_encryption(
    operations: &Operations,
    request: S3Request<GetBucketEncryptionInput>,
) -> Reply<GetBucketEncryptionOutput> {
    let scope =
        operations.authorized(&request, &request.input.bucket, Action::GetEncryptionConfiguration).await?;
    let Some(sse_algorithm) = algorithm(scope.bucket.settings().encrypts) else {
        let message = "the bucket has no default encryption".to_owned();
        return Err(custom("ServerSideEncryptionConfigurationNotFoundError", StatusCode::NOT_FOUND, message));
    };

    let default = ServerSideEncryptionByDefault { sse_algorithm, kms_master_key_id: None };
    let rules = vec![ServerSideEncryptionRule {
        apply_server_side_encryption_by_default: Some(default),
        blocked_encryption_types: None,
        bucket_key_enabled: Some(scope.bucket.documents.contains_key(BUCKET_KEY_DOCUMENT)),
    }];
    let server_side_encryption_configuration = Some(ServerSideEncryptionConfiguration { rules });
    Ok(S3Response::new(GetBucketEncryptionOutput { server_side_encryption_configuration }))
}

pub(super) async fn put_bucket_encryption(
    operations: &Operations,
    request: S3Request<PutBucketEncryptionInput>,
) -> Reply<PutBucketEncryptionOutput> {
    let input = &request.input;
    let prepare = |_: &Bucket| {
        let [
            ServerSideEncryptionRule {
                apply_server_side_encryption_by_default: Some(default),
                bucket_key_enabled,
                ..
            },
        ] = input.server_side_encryption_configuration.rules.as_slice()
        else {
            return Err(s3_error!(MalformedXML, "the configuration needs one rule, with an algorithm"));
        };
        let has_kms_key = default.kms_master_key_id.as_ref().is_some_and(|id| !id.is_empty());
        let encrypts = parse(Some(default.sse_algorithm.as_str()), has_kms_key)?;
        Ok(set_default(encrypts, *bucket_key_enabled == Some(true)))
    };

    operations.change_bucket(&request, &input.bucket, Action::PutEncryptionConfiguration, prepare).await?;
    Ok(S3Response::new(PutBucketEncryptionOutput {}))
}

pub(super) async fn delete_bucket_encryption(
    operations: &Operations,
    request: S3Request<DeleteBucketEncryptionInput>,
) -> Reply<DeleteBucketEncryptionOutput> {
    let action = Action::PutEncryptionConfiguration;
    operations
        .change_bucket(&request, &request.input.bucket, action, |_| Ok(set_default(false, false)))
        .await?;
    Ok(S3Response::new(DeleteBucketEncryptionOutput {}))
}

fn set_default(encrypts: bool, has_bucket_key: bool) -> impl Fn(&mut Bucket) {
    let store_document = replace_document(BUCKET_KEY_DOCUMENT, has_bucket_key.then(String::new));
    move |bucket| {
        bucket.change_settings(|settings| settings.encrypts = encrypts);
        store_document(bucket);
    }
}

fn parse(algorithm: Option<&str>, has_kms_options: bool) -> S3Result<bool> {
    match algorithm {
        Some("aws:kms" | "aws:kms:dsse") => Err(unsupported("SSE-KMS")),
        _ if has_kms_options => {
            Err(s3_error!(InvalidArgument, "a KMS key or context applies only to aws:kms"))
        }
        None | Some(AES256) => Ok(algorithm.is_some()),
        Some(_) => Err(s3_error!(InvalidArgument, "the encryption algorithm is unknown: use {AES256}")),
    }
}

/// Whether `key` has 256 bits and the digest `md5`, both in base64.
fn is_customer_key(key: &str, md5: &str) -> bool {
    BASE64.decode(key).is_ok_and(|key| key.len() == 32 && BASE64.encode(Md5::checksum(&key)) == md5)
}

fn unsupported(kind: &str) -> S3Error {
    s3_error!(NotImplemented, "{kind} is not supported: use SSE-S3, with the algorithm {AES256}")
}
