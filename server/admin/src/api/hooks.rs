//! Commit hooks and their failures: `GET /v1/hooks` and `GET /v1/hooks/failures`.

use serde::{Deserialize, Serialize};

/// The hooks that the client may see.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HookList {
    /// The hooks of bucket types, and then those of buckets that differ from their type.
    pub hooks: Vec<Hook>,
    /// The type and name of each bucket in which a hook has failed within the last ten minutes.
    pub failing_buckets: Vec<[String; 2]>,
    /// The names of the members that did not answer, and may know of further failures.
    pub missing: Vec<String>,
}

/// A hook that is set on a bucket type or a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Hook {
    /// The bucket type.
    pub bucket_type: String,
    /// The bucket; none for a hook of the type.
    pub bucket: Option<String>,
    /// `precommit` or `postcommit`.
    pub property: String,
    /// The hook's name.
    pub name: String,
}

/// The failures of one bucket's hooks within the last ten minutes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailedCalls {
    /// The latest failure of each hook on each node.
    pub failures: Vec<FailedCall>,
}

/// A failed call of a hook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailedCall {
    /// The name of the node that ran the hook.
    pub node: String,
    /// The hook's name.
    pub hook: String,
    /// The bucket type of the write.
    pub bucket_type: String,
    /// The bucket of the write.
    pub bucket: String,
    /// The key of the write.
    pub key: String,
    /// The error, with the script's line if it is known.
    pub message: String,
}
