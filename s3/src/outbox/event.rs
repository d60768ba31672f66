//! Events: what a bucket's notification rules report.

use crate::{Owner, VersionId};
use rondel_core::wire;

/// A change of one version.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// What has happened.
    pub kind: EventKind,
    /// The name of the notification rule that has selected the event.
    pub rule: String,
    /// Orders the events of one key. A repeated delivery has the same number.
    pub sequencer: u128,
    /// The time of the change, in Unix milliseconds.
    pub time_ms: u64,
    /// The version's id.
    pub version: VersionId,
    /// The size and ETag, or `None` for a delete marker.
    pub object: Option<(u64, String)>,
    /// The client's name. It is empty for the cluster's own changes.
    pub principal: String,
    /// The client's address. It is empty for the cluster's own changes.
    pub source_ip: String,
}

impl Default for Event {
    fn default() -> Self {
        Self {
            kind: EventKind::default(),
            rule: String::new(),
            sequencer: 0,
            time_ms: 0,
            version: VersionId::Null,
            object: None,
            principal: String::new(),
            source_ip: String::new(),
        }
    }
}

/// Consecutive events of one key, for one webhook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventBatch {
    /// The webhook's name.
    pub target: String,
    /// The name of the bucket, which may have been deleted since.
    pub bucket: String,
    /// The bucket's owner.
    pub owner: Owner,
    /// The key.
    pub key: String,
    /// At most 100 events, oldest first.
    pub events: Vec<Event>,
}

/// The type of an event.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum EventKind {
    /// A put, a restore or replication has added an object.
    #[default]
    Put,
    /// A form has added an object.
    Post,
    /// A copy has added an object.
    Copy,
    /// A multipart upload has added an object.
    CompleteMultipartUpload,
    /// A client has removed a version.
    Delete,
    /// A client, a restore or replication has added a delete marker.
    DeleteMarkerCreated,
    /// A lifecycle rule has removed a version.
    LifecycleDelete,
    /// A lifecycle rule has added a delete marker.
    LifecycleDeleteMarkerCreated,
    /// A client has set a version's tags.
    TaggingPut,
    /// A client has removed a version's tags.
    TaggingDelete,
    /// A client has set a version's ACL.
    AclPut,
    /// A client has changed a version's retention.
    RetentionPut,
}

impl EventKind {
    /// All types.
    pub const ALL: [Self; 12] = [
        Self::Put,
        Self::Post,
        Self::Copy,
        Self::CompleteMultipartUpload,
        Self::Delete,
        Self::DeleteMarkerCreated,
        Self::LifecycleDelete,
        Self::LifecycleDeleteMarkerCreated,
        Self::TaggingPut,
        Self::TaggingDelete,
        Self::AclPut,
        Self::RetentionPut,
    ];

    /// Returns the name in an event's record, such as `ObjectCreated:Put`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "ObjectCreated:Put",
            Self::Post => "ObjectCreated:Post",
            Self::Copy => "ObjectCreated:Copy",
            Self::CompleteMultipartUpload => "ObjectCreated:CompleteMultipartUpload",
            Self::Delete => "ObjectRemoved:Delete",
            Self::DeleteMarkerCreated => "ObjectRemoved:DeleteMarkerCreated",
            Self::LifecycleDelete => "LifecycleExpiration:Delete",
            Self::LifecycleDeleteMarkerCreated => "LifecycleExpiration:DeleteMarkerCreated",
            Self::TaggingPut => "ObjectTagging:Put",
            Self::TaggingDelete => "ObjectTagging:Delete",
            Self::AclPut => "ObjectAcl:Put",
            Self::RetentionPut => "ObjectRetention:Put",
        }
    }

    /// Whether a pattern such as `s3:ObjectCreated:Put` or `s3:ObjectCreated:*` selects this type.
    #[must_use]
    pub fn matches(self, pattern: &str) -> bool {
        let Some(pattern) = pattern.strip_prefix("s3:") else { return false };
        pattern == self.name() || pattern.strip_suffix(":*") == self.name().split(':').next()
    }
}
