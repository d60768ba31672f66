//! Quotas and usage: `/v1/quotas` and `/v1/usage/…`.

use serde::{Deserialize, Serialize};

/// What a quota applies to: a user, a bucket type, or a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct QuotaScope {
    /// The user's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The bucket type; `any` for all types.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub r#type: Option<String>,
    /// The bucket within the type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
}

/// A quota: `POST /v1/quotas`. A quota without any limit is removed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Quota {
    /// What the quota applies to.
    #[serde(flatten)]
    pub of: QuotaScope,
    /// The limit on stored bytes.
    pub bytes: Option<u64>,
    /// The limit on stored objects.
    pub objects: Option<u64>,
    /// Requests a second, on all nodes together.
    pub requests: Option<u64>,
    /// Bytes a second, on all nodes together.
    pub bandwidth: Option<u64>,
}

/// All quotas: `GET /v1/quotas`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quotas {
    /// The quotas with their usage.
    pub quotas: Vec<QuotaUsage>,
    /// The number of further quotas, whose buckets or users the caller may not know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hidden: Option<u64>,
}

/// A quota and its usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuotaUsage {
    /// The limits.
    #[serde(flatten)]
    pub quota: Quota,
    /// The stored data; none for a user's quota with only rate limits, and until it has been counted.
    pub used: Option<Totals>,
}

/// An amount of stored data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Totals {
    /// The number of objects.
    pub objects: u64,
    /// The size of the objects.
    pub bytes: u64,
}

/// The stored data of a bucket type: `GET /v1/usage?type=TYPE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// The buckets, largest first.
    pub buckets: Vec<BucketUsage>,
    /// The owners of S3 buckets, largest first. Empty if the client may not see their names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<UserUsage>,
}

/// The stored data of all S3 buckets that a user owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UserUsage {
    /// The user's name.
    pub user: String,
    /// The number of buckets.
    pub buckets: u64,
    /// The stored data.
    #[serde(flatten)]
    pub stored: Totals,
}

/// The usage in one month: `GET /v1/usage/MONTH`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Month {
    /// The month, such as `2026-12`.
    pub month: String,
    /// The usage by bucket and user.
    pub lines: Vec<Line>,
}

/// A user's traffic to a bucket or, without a user, the bucket's stored data.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Line {
    /// The user's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The bucket type, if its name is text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub r#type: Option<String>,
    /// The bucket type in Base64, if its name is not text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub type_base64: Option<String>,
    /// The bucket, if its name is text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    /// The bucket in Base64, if its name is not text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket_base64: Option<String>,
    /// The number of requests.
    pub requests: u64,
    /// Bytes received from the user.
    pub bytes_in: u64,
    /// Bytes sent to the user.
    pub bytes_out: u64,
    /// The stored data, averaged over the month's days so far.
    #[serde(flatten)]
    pub kept: Totals,
}

/// The stored data of one bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketUsage {
    /// The bucket type.
    pub r#type: String,
    /// The bucket's name; empty if the totals are those of the whole type.
    pub bucket: String,
    /// The stored data.
    #[serde(flatten)]
    pub kept: Totals,
}
