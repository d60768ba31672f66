//! What the admin listener says of quotas and of what is kept, in its version 1. Fields are only ever added.

use serde::{Deserialize, Serialize};

/// What a quota is for: a user, or a type and perhaps a bucket of it; `any` is all types.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct For {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub r#type: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
}

/// A quota: `POST /v1/quotas`. Without any limit it is removed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Quota {
    #[serde(flatten)]
    pub of: For,
    pub bytes: Option<u64>,
    pub objects: Option<u64>,
    /// Requests a second, on all nodes together.
    pub requests: Option<u64>,
    /// Bytes a second, on all nodes together.
    pub bandwidth: Option<u64>,
}

/// All quotas: `GET /v1/quotas`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quotas {
    pub quotas: Vec<Used>,
}

/// A quota, and what is used of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Used {
    #[serde(flatten)]
    pub quota: Quota,
    /// None of a user, and while nobody has counted.
    pub used: Option<Kept>,
}

/// What is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Kept {
    pub objects: u64,
    pub bytes: u64,
}

/// What each bucket of a type holds, the largest first: `GET /v1/usage?type=TYPE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub buckets: Vec<BucketUsage>,
}

/// What was used in a month: `GET /v1/usage/MONTH`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Month {
    pub month: String,
    pub lines: Vec<Line>,
}

/// What a user has asked of a bucket; without a user, what the bucket has held. A name that is no text is in Base64.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Line {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub r#type: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub type_base64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket_base64: Option<String>,
    pub requests: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// On the average of the month's days so far.
    #[serde(flatten)]
    pub kept: Kept,
}

/// What a bucket holds. Its name is empty if it is not told, and then this is all of the type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketUsage {
    pub r#type: String,
    pub bucket: String,
    #[serde(flatten)]
    pub kept: Kept,
}
