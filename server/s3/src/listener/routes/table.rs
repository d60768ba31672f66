//! The route of each operation in [`crate::operations`].

use super::{
    BodyKind::{self, Data, Empty, Form, Json, Replica, Xml},
    Route,
    Target::{self, Bucket, Object, Service},
};
use crate::xml::schema;
use rondel_server::s3_delivery::protocol;

type Names = &'static [&'static str];

/// The first route that matches a request applies.
pub(super) static ROUTES: &[Route] = &[
    route("GetObjectAttributes", "GET", Object, &["attributes"]).parameters(VERSION),
    route("GetObjectAcl", "GET", Object, &["acl"]).parameters(VERSION),
    route("GetObjectRetention", "GET", Object, &["retention"]).parameters(VERSION),
    route("GetObjectLegalHold", "GET", Object, &["legal-hold"]).parameters(VERSION),
    route("GetObjectTagging", "GET", Object, &["tagging"]).parameters(VERSION),
    route("ListParts", "GET", Object, &["uploadId"]).parameters(&["max-parts", "part-number-marker"]),
    route("GetObject", "GET", Object, &[]).parameters(DOWNLOAD),
    route("HeadObject", "HEAD", Object, &[]).parameters(DOWNLOAD),
    route("PutObjectAcl", "PUT", Object, &["acl"]).parameters(VERSION).body(Xml(&schema::ACL)),
    route("PutObjectRetention", "PUT", Object, &["retention"])
        .parameters(VERSION)
        .body(Xml(&schema::RETENTION)),
    route("PutObjectLegalHold", "PUT", Object, &["legal-hold"])
        .parameters(VERSION)
        .body(Xml(&schema::LEGAL_HOLD)),
    route("PutObjectTagging", "PUT", Object, &["tagging"]).parameters(VERSION).body(Xml(&schema::TAGGING)),
    route("UploadPartCopy", "PUT", Object, &["partNumber", "uploadId"])
        .copy()
        .headers(&["x-amz-copy-source-range"]),
    // The number of a part decides its place, so the range that an uploader may add is only a description.
    route("UploadPart", "PUT", Object, &["partNumber", "uploadId"]).headers(&["content-range"]).body(Data),
    route("CopyObject", "PUT", Object, &[]).copy().headers(PUT_CONDITIONS),
    route("PutObject", "PUT", Object, &[]).headers(PUT_CONDITIONS).body(Data),
    route("CreateMultipartUpload", "POST", Object, &["uploads"]),
    route("CompleteMultipartUpload", "POST", Object, &["uploadId"])
        .headers(PUT_CONDITIONS)
        .body(Xml(&schema::COMPLETION)),
    route("ReplicateObject", "POST", Object, &[protocol::MODE])
        .parameters(&[protocol::RECORD_BYTES, protocol::RECORD_HASH])
        .body(Replica),
    route("DeleteObjectTagging", "DELETE", Object, &["tagging"]).parameters(VERSION),
    route("AbortMultipartUpload", "DELETE", Object, &["uploadId"])
        .headers(&["x-amz-if-match-initiated-time"]),
    route("DeleteObject", "DELETE", Object, &[]).parameters(VERSION).headers(DELETE_CONDITIONS),
    route("GetBucketAcl", "GET", Bucket, &["acl"]),
    route("GetBucketCors", "GET", Bucket, &["cors"]),
    route("GetBucketLifecycleConfiguration", "GET", Bucket, &["lifecycle"]),
    route("GetBucketLocation", "GET", Bucket, &["location"]),
    route("GetBucketPolicy", "GET", Bucket, &["policy"]),
    route("GetBucketPolicyStatus", "GET", Bucket, &["policyStatus"]),
    route("GetObjectLockConfiguration", "GET", Bucket, &["object-lock"]),
    route("GetBucketEncryption", "GET", Bucket, &["encryption"]),
    route("GetPublicAccessBlock", "GET", Bucket, &["publicAccessBlock"]),
    route("GetBucketNotificationConfiguration", "GET", Bucket, &["notification"]),
    route("GetBucketReplication", "GET", Bucket, &["replication"]),
    route("GetBucketTagging", "GET", Bucket, &["tagging"]),
    route("GetBucketVersioning", "GET", Bucket, &["versioning"]),
    route("ListMultipartUploads", "GET", Bucket, &["uploads"]).parameters(LISTING),
    route("ListObjectVersions", "GET", Bucket, &["versions"]).parameters(LISTING),
    route("ListObjectsV2", "GET", Bucket, &["list-type"]).parameters(LISTING),
    route("ListObjects", "GET", Bucket, &[]).parameters(LISTING),
    route("HeadBucket", "HEAD", Bucket, &[]),
    route("PutBucketAcl", "PUT", Bucket, &["acl"]).body(Xml(&schema::ACL)),
    route("PutBucketCors", "PUT", Bucket, &["cors"]).body(Xml(&schema::CORS)),
    route("PutBucketLifecycleConfiguration", "PUT", Bucket, &["lifecycle"]).body(Xml(&schema::LIFECYCLE)),
    route("PutBucketPolicy", "PUT", Bucket, &["policy"]).body(Json),
    route("PutObjectLockConfiguration", "PUT", Bucket, &["object-lock"]).body(Xml(&schema::OBJECT_LOCK)),
    route("PutBucketEncryption", "PUT", Bucket, &["encryption"]).body(Xml(&schema::ENCRYPTION)),
    route("PutPublicAccessBlock", "PUT", Bucket, &["publicAccessBlock"])
        .body(Xml(&schema::PUBLIC_ACCESS_BLOCK)),
    route("PutBucketNotificationConfiguration", "PUT", Bucket, &["notification"])
        .body(Xml(&schema::NOTIFICATION)),
    route("PutBucketReplication", "PUT", Bucket, &["replication"]).body(Xml(&schema::REPLICATION)),
    route("PutBucketTagging", "PUT", Bucket, &["tagging"]).body(Xml(&schema::TAGGING)),
    route("PutBucketVersioning", "PUT", Bucket, &["versioning"]).body(Xml(&schema::VERSIONING)),
    route("CreateBucket", "PUT", Bucket, &[]).body(Xml(&schema::BUCKET)),
    route("DeleteObjects", "POST", Bucket, &["delete"]).body(Xml(&schema::DELETE)),
    route("PostObject", "POST", Bucket, &[]).body(Form),
    route("DeleteBucketCors", "DELETE", Bucket, &["cors"]),
    route("DeleteBucketLifecycle", "DELETE", Bucket, &["lifecycle"]),
    route("DeleteBucketPolicy", "DELETE", Bucket, &["policy"]),
    route("DeleteBucketEncryption", "DELETE", Bucket, &["encryption"]),
    route("DeletePublicAccessBlock", "DELETE", Bucket, &["publicAccessBlock"]),
    route("DeleteBucketReplication", "DELETE", Bucket, &["replication"]),
    route("DeleteBucketTagging", "DELETE", Bucket, &["tagging"]),
    route("DeleteBucket", "DELETE", Bucket, &[]),
    route("ListBuckets", "GET", Service, &[]).parameters(&[
        "bucket-region",
        "continuation-token",
        "max-buckets",
        "prefix",
    ]),
];

/// The headers that every copy may have.
pub(super) const COPY_SOURCE: Names = &[
    "x-amz-copy-source",
    "x-amz-copy-source-if-match",
    "x-amz-copy-source-if-modified-since",
    "x-amz-copy-source-if-none-match",
    "x-amz-copy-source-if-unmodified-since",
];
const PUT_CONDITIONS: Names = &["if-match", "if-none-match"];
const DELETE_CONDITIONS: Names = &["if-match", "x-amz-if-match-last-modified-time", "x-amz-if-match-size"];

const VERSION: Names = &["versionId"];
const DOWNLOAD: Names = &["partNumber", "versionId"];
/// The parameters of all listings of a bucket. Each kind of listing ignores those of the other kinds.
const LISTING: Names = &[
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "key-marker",
    "marker",
    "max-keys",
    "max-uploads",
    "prefix",
    "start-after",
    "upload-id-marker",
    "version-id-marker",
];

const fn route(name: &'static str, method: &'static str, target: Target, subresources: Names) -> Route {
    Route { name, method, target, subresources, parameters: &[], headers: &[], body: Empty, is_copy: false }
}

impl Route {
    const fn parameters(self, parameters: Names) -> Self {
        Self { parameters, ..self }
    }

    const fn headers(self, headers: Names) -> Self {
        Self { headers, ..self }
    }

    const fn body(self, body: BodyKind) -> Self {
        Self { body, ..self }
    }

    const fn copy(self) -> Self {
        Self { is_copy: true, ..self }
    }
}
