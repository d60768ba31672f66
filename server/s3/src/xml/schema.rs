//! The elements that each XML request may have. The operation must apply or refuse every element that is listed here.

/// An allowed element.
#[derive(Debug)]
pub(crate) struct Element {
    pub(super) name: &'static str,
    pub(super) content: Content,
}

/// What an element contains.
#[derive(Debug)]
pub(super) enum Content {
    Text,
    Integer,
    /// One of these words, which describe what the store does in any case.
    OneOf(&'static [&'static str]),
    /// As `Children`, for an element that has no effect. It is checked, and then left out.
    Omitted(&'static [Element]),
    /// Any of these elements, in any order.
    Children(&'static [Element]),
}

pub(crate) const ACL: Element =
    parent("AccessControlPolicy", &[OWNER, parent("AccessControlList", &[GRANT])]);
const OWNER: Element = parent("Owner", &[text("ID"), text("DisplayName")]);
const GRANT: Element = parent("Grant", &[GRANTEE, text("Permission")]);
const GRANTEE: Element =
    parent("Grantee", &[text("ID"), text("DisplayName"), text("EmailAddress"), text("URI")]);

pub(crate) const BUCKET: Element = parent(
    "CreateBucketConfiguration",
    &[
        text("LocationConstraint"),
        parent("Location", &[text("Name"), text("Type")]),
        parent("Bucket", &[text("DataRedundancy"), text("Type")]),
        // `s3s` would drop a new bucket's tags, so only an empty list is allowed.
        parent("Tags", &[]),
    ],
);

pub(crate) const COMPLETION: Element = parent("CompleteMultipartUpload", &[PART]);
const PART: Element = parent(
    "Part",
    &[
        integer("PartNumber"),
        text("ETag"),
        text("ChecksumCRC32"),
        text("ChecksumCRC32C"),
        text("ChecksumCRC64NVME"),
        text("ChecksumSHA1"),
        text("ChecksumSHA256"),
    ],
);

pub(crate) const CORS: Element = parent("CORSConfiguration", &[CORS_RULE]);
const CORS_RULE: Element = parent(
    "CORSRule",
    &[
        text("ID"),
        text("AllowedHeader"),
        text("AllowedMethod"),
        text("AllowedOrigin"),
        text("ExposeHeader"),
        integer("MaxAgeSeconds"),
    ],
);

pub(crate) const DELETE: Element = parent("Delete", &[OBJECT, text("Quiet")]);
const OBJECT: Element = parent(
    "Object",
    &[text("Key"), text("VersionId"), text("ETag"), text("LastModifiedTime"), integer("Size")],
);

pub(crate) const ENCRYPTION: Element = parent("ServerSideEncryptionConfiguration", &[ENCRYPTION_RULE]);
const ENCRYPTION_RULE: Element = parent(
    "Rule",
    &[
        parent("ApplyServerSideEncryptionByDefault", &[text("SSEAlgorithm"), text("KMSMasterKeyID")]),
        text("BucketKeyEnabled"),
        Element { name: "BlockedEncryptionTypes", content: Content::Omitted(&[BLOCKED_TYPE]) },
    ],
);
/// SSE-C is always refused.
const BLOCKED_TYPE: Element = one_of("EncryptionType", &["SSE-C", "NONE"]);

pub(crate) const LIFECYCLE: Element = parent("LifecycleConfiguration", &[LIFECYCLE_RULE]);
const LIFECYCLE_RULE: Element = parent(
    "Rule",
    &[
        text("ID"),
        text("Status"),
        text("Prefix"),
        parent("Filter", &[text("Prefix"), TAG, SIZE_ABOVE, SIZE_BELOW, AND]),
        parent("Expiration", &[text("Date"), integer("Days"), text("ExpiredObjectDeleteMarker")]),
        parent("Transition", &[text("Date"), integer("Days"), text("StorageClass")]),
        parent("NoncurrentVersionExpiration", &[NONCURRENT_DAYS, NONCURRENT_KEPT]),
        parent("NoncurrentVersionTransition", &[NONCURRENT_DAYS, NONCURRENT_KEPT, text("StorageClass")]),
        parent("AbortIncompleteMultipartUpload", &[integer("DaysAfterInitiation")]),
    ],
);
const AND: Element = parent("And", &[text("Prefix"), TAG, SIZE_ABOVE, SIZE_BELOW]);
const SIZE_ABOVE: Element = integer("ObjectSizeGreaterThan");
const SIZE_BELOW: Element = integer("ObjectSizeLessThan");
const NONCURRENT_DAYS: Element = integer("NoncurrentDays");
const NONCURRENT_KEPT: Element = integer("NewerNoncurrentVersions");

pub(crate) const OBJECT_LOCK: Element =
    parent("ObjectLockConfiguration", &[text("ObjectLockEnabled"), parent("Rule", &[DEFAULT_RETENTION])]);
const DEFAULT_RETENTION: Element =
    parent("DefaultRetention", &[text("Mode"), integer("Days"), integer("Years")]);
pub(crate) const RETENTION: Element = parent("Retention", &[text("Mode"), text("RetainUntilDate")]);
pub(crate) const LEGAL_HOLD: Element = parent("LegalHold", &[text("Status")]);

pub(crate) const PUBLIC_ACCESS_BLOCK: Element = parent(
    "PublicAccessBlockConfiguration",
    &[
        text("BlockPublicAcls"),
        text("IgnorePublicAcls"),
        text("BlockPublicPolicy"),
        text("RestrictPublicBuckets"),
    ],
);

pub(crate) const NOTIFICATION: Element = parent(
    "NotificationConfiguration",
    &[
        parent("QueueConfiguration", &[text("Id"), text("Queue"), text("Event"), KEY_FILTER]),
        parent("TopicConfiguration", &[text("Id"), text("Topic"), text("Event"), KEY_FILTER]),
        parent("CloudFunctionConfiguration", &[text("Id"), text("CloudFunction"), text("Event"), KEY_FILTER]),
    ],
);
const KEY_FILTER: Element =
    parent("Filter", &[parent("S3Key", &[parent("FilterRule", &[text("Name"), text("Value")])])]);

pub(crate) const REPLICATION: Element = parent("ReplicationConfiguration", &[text("Role"), REPLICATION_RULE]);
const REPLICATION_RULE: Element = parent(
    "Rule",
    &[
        text("ID"),
        text("Status"),
        integer("Priority"),
        text("Prefix"),
        parent("Filter", &[text("Prefix"), TAG, parent("And", &[text("Prefix"), TAG])]),
        parent("Destination", &[text("Bucket"), text("StorageClass"), METRICS, REPLICATION_TIME]),
        parent(
            "SourceSelectionCriteria",
            &[REPLICA_MODIFICATIONS, parent("SseKmsEncryptedObjects", &[DISABLED])],
        ),
        parent("DeleteMarkerReplication", &[text("Status")]),
        parent("ExistingObjectReplication", &[text("Status")]),
    ],
);
const METRICS: Element = parent("Metrics", &[DISABLED, parent("EventThreshold", &[integer("Minutes")])]);
const REPLICATION_TIME: Element =
    parent("ReplicationTime", &[DISABLED, parent("Time", &[integer("Minutes")])]);
const REPLICA_MODIFICATIONS: Element = parent("ReplicaModifications", &[one_of("Status", &["Enabled"])]);
const DISABLED: Element = one_of("Status", &["Disabled"]);

pub(crate) const TAGGING: Element = parent("Tagging", &[parent("TagSet", &[TAG])]);
const TAG: Element = parent("Tag", &[text("Key"), text("Value")]);

pub(crate) const VERSIONING: Element =
    parent("VersioningConfiguration", &[text("Status"), text("MfaDelete")]);

const fn parent(name: &'static str, children: &'static [Element]) -> Element {
    Element { name, content: Content::Children(children) }
}

const fn text(name: &'static str) -> Element {
    Element { name, content: Content::Text }
}

const fn integer(name: &'static str) -> Element {
    Element { name, content: Content::Integer }
}

const fn one_of(name: &'static str, words: &'static [&'static str]) -> Element {
    Element { name, content: Content::OneOf(words) }
}
