//! The administration of S3 object storage: `/v1/s3` and the routes below it.

use super::{
    master_keys::NodeKeys,
    quotas::{Totals, UserUsage},
};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

/// The state of S3 in a cluster: `GET /v1/s3`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview {
    /// Whether S3 is enabled.
    pub enabled: bool,
    /// The replication factor of S3 data, once S3 is enabled.
    pub replicas: Option<u8>,
    /// The keys and bytes in all buckets.
    pub total: Totals,
    /// The buckets, sorted by name. Empty if the client may not see their names.
    pub buckets: Vec<Bucket>,
    /// The stored data of each user who owns buckets. Empty if the client may not see their names.
    pub users: Vec<UserUsage>,
    /// Why the buckets are unknown, if they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buckets_error: Option<String>,
    /// The report of each member that has answered, sorted by name.
    pub nodes: Vec<NodeReport>,
    /// The names of the other members.
    pub missing: Vec<String>,
    /// The backlog of each bucket's replication and event targets.
    #[serde(default)]
    pub backlogs: Vec<Backlog>,
    /// Why the backlogs are unknown, if they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backlogs_error: Option<String>,
    /// The most days for which a request can lock a version, if the cluster limits that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_limit_days: Option<NonZeroU32>,
}

/// The body and the response of `POST /v1/s3/retention-limit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RetentionLimit {
    /// The most days for which a request can lock a version, or `None` for no limit.
    // Required, so that a misspelt field does not remove the limit.
    #[serde(deserialize_with = "Option::deserialize")]
    pub days: Option<NonZeroU32>,
}

/// The changes of a bucket that have not reached a remote cluster or a webhook yet.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Backlog {
    /// The bucket's name, if the client may see it.
    pub bucket: Option<String>,
    /// The name of the remote or the webhook.
    pub target: String,
    /// Whether the target receives versions rather than events.
    pub is_replication: bool,
    /// The number of keys with pending changes, up to [`Self::KEYS_MAX`].
    pub keys: u64,
    /// The age of the oldest pending change.
    pub lag_s: u64,
    /// Whether deliveries to the target fail.
    pub is_failing: bool,
    /// The last delivery's error. It may name a key, so only administrators and the bucket's owner see it.
    pub last_error: Option<String>,
}

impl Backlog {
    /// The number of keys at which counting stops.
    pub const KEYS_MAX: u64 = 1_000;
}

/// The names of all buckets: `GET /v1/s3/buckets`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketNames {
    /// The names, sorted.
    pub buckets: Vec<String>,
}

/// An S3 bucket and its stored data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Bucket {
    /// The name.
    pub name: String,
    /// The owner's name.
    pub owner: String,
    /// Whether the owner has been removed. A later user of that name does not own the bucket.
    pub owner_removed: bool,
    /// The time of creation, in Unix milliseconds.
    pub created_ms: u64,
    /// The keys and bytes, including versions, open uploads and garbage.
    #[serde(flatten)]
    pub stored: Totals,
}

/// A node's report on its background work for S3.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeReport {
    /// The node's name.
    pub node: String,
    /// Whether the node runs the lifecycle rules and the sweep, and collects the garbage that other nodes leave.
    pub is_leader: bool,
    /// How long the node has been trying to collect garbage without completing a pass.
    pub gc_lag_ms: u64,
    /// The error of its last attempt, if that has failed.
    pub gc_error: Option<String>,
    /// The result of the node's last sweep.
    pub last_sweep: Option<Sweep>,
    /// The number of reads since the node's start that found a chunk missing.
    pub missing_chunks: u64,
    /// Whether the sweep and the lifecycle rules are paused, because a loss of metadata was accepted.
    pub is_gc_paused: bool,
    /// The node's master keys. None from a release without encryption.
    pub master_keys: Option<NodeKeys>,
    /// Whether buckets replicate with the guarantees of the previous release, which the cluster has not excluded yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replicates_as_previous_release: bool,
    /// The bucket of the last day's latest write that has named a retention whose date had passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_retention_bucket: Option<String>,
}

/// The result of a sweep for unreferenced data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Sweep {
    /// The number of chunks in the cluster.
    pub chunks: u64,
    /// The number of chunks that no object or upload refers to.
    pub stray_chunks: u64,
    /// The number of keys in deleted buckets. At most 1,000 are counted per bucket.
    pub orphaned_keys: u64,
    /// The number of chunks that the sweep has deleted.
    pub deleted_chunks: u64,
    /// Whether the sweep has deleted nothing, because it is paused or found suspiciously much.
    pub is_stopped: bool,
}

/// The response of `POST /v1/s3/enable`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Enabled {
    /// Whether S3 was enabled before this request.
    pub was_enabled: bool,
    /// The replication factor of S3 data.
    pub replicas: u8,
    /// The users whose grants on `any` cover all S3 buckets.
    pub access: Vec<UserAccess>,
}

/// What a user may do in all S3 buckets or tables, because of grants on `any`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UserAccess {
    /// The user's name.
    pub user: String,
    /// The names of the permissions.
    pub permissions: Vec<String>,
}

/// The result of reading some objects of a bucket: `GET /v1/s3/check?bucket=NAME&after=KEY`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CheckPage {
    /// The number of versions that were read.
    pub versions: u64,
    /// Their total size.
    pub bytes: u64,
    /// The versions whose data is missing or wrong.
    pub defects: Vec<Defect>,
    /// The value of `after` for the next page, if there is one.
    pub next: Option<String>,
}

/// A version of an object whose data is missing or wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Defect {
    /// The bucket's name.
    pub bucket: String,
    /// The object's key.
    pub key: String,
    /// The version's id; `null` without versioning.
    pub version: String,
    /// What is wrong.
    pub problem: String,
}

/// The body of `POST /v1/s3/gc`, whose response is a [`GcReport`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GcRequest {
    /// Whether to collect replaced and deleted objects before `s3.keep_replaced_s` has passed.
    pub now: bool,
    /// Whether the sweep deletes unreferenced data even if there is suspiciously much.
    pub force: bool,
}

impl GcRequest {
    /// Returns a request with these fields.
    pub fn new(now: bool, force: bool) -> Self {
        Self { now, force }
    }
}

/// What a run of the lifecycle rules, the collector and the sweep has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GcReport {
    /// The number of keys that lifecycle rules have changed.
    pub expired_keys: u64,
    /// The number of chunks that the collector has deleted.
    pub collected_chunks: u64,
    /// The result of the sweep.
    pub sweep: Sweep,
}

/// The body of `POST /v1/s3/lost-found`, whose response is a [`LostFoundReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LostFoundRequest {
    /// The name of the bucket that receives the copies.
    pub bucket: String,
}

impl LostFoundRequest {
    /// Returns the request to copy unreferenced data into a bucket.
    pub fn new(bucket: impl Into<String>) -> Self {
        Self { bucket: bucket.into() }
    }
}

/// The result of copying unreferenced data into a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LostFoundReport {
    /// The number of objects that were written.
    pub objects: u64,
    /// The number of objects that were not written, because their data is damaged.
    pub unreadable: u64,
}

/// The body and the response of `POST /v1/s3/set-owner`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SetOwner {
    /// The bucket's name.
    pub bucket: String,
    /// The name of the new owner.
    pub user: String,
    /// In a response, the bucket's event and replication rules after the change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<super::delegations::DelegatedWork>,
}

impl SetOwner {
    /// Returns the request to give a bucket to a user.
    pub fn new(bucket: impl Into<String>, user: impl Into<String>) -> Self {
        Self { bucket: bucket.into(), user: user.into(), rules: Vec::new() }
    }
}

/// The result of queuing some keys of a bucket for replication: `POST /v1/s3/resync`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ResyncPage {
    /// The number of keys that were visited.
    pub keys: u64,
    /// The number of keys whose versions were queued.
    pub queued: u64,
    /// The value of `after` for the next page, if there is one.
    pub next: Option<String>,
}

/// The body and the response of `POST /v1/s3/mirror-deletes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorDeletes {
    /// The bucket's name.
    pub bucket: String,
    /// Whether the bucket's destination learns of deletes by version id.
    pub enabled: bool,
    /// In a response: why the setting has no effect yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The result of reinstating objects among some keys of a bucket: `POST /v1/s3/reinstate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReinstatePage {
    /// The number of keys that were visited.
    pub keys: u64,
    /// The number of keys whose newest object is current again.
    pub reinstated: u64,
    /// Why the bucket's destination does not follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The value of `after` for the next page, if there is one.
    pub next: Option<String>,
}

/// The response of `POST /v1/s3/forget-lost`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ForgetLostReport {
    /// The number of lost versions that the key no longer refers to.
    pub versions: u64,
}
