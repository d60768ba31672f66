//! The change feeds that need attention, as part of `GET /v1/status?of=all`.

use serde::{Deserialize, Serialize};

/// A problem of a feed. Every viewer of the cluster sees it, so it names no bucket or key, and quotes no script.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "problem", rename_all = "snake_case")]
#[non_exhaustive]
pub enum FeedProblem {
    /// Not every member has recorded the feed yet.
    Creating,
    /// The feed delivers no more changes.
    Expired {
        /// What made it expire.
        reason: String,
    },
    /// The oldest pending change has used over a quarter of the retention.
    Lagging {
        /// The age of that change.
        oldest_s: u64,
        /// The age at which the feed expires.
        retention_s: u64,
    },
    /// Deliveries to a webhook or durable hook fail or are paused, or a reader has deferred a change with an error.
    Failing,
    /// The feed is pushed, and the cluster does not repair the deliveries that a late call has undone.
    NoCallLog {
        /// The feed's retention.
        retention_s: u64,
    },
    /// A problem that only a later release knows.
    #[serde(other)]
    Unknown,
}
