//! Health per capability: `capabilities` in `GET /v1/status`.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The name of the capability to change members, bucket types and users.
pub const MEMBERSHIP: &str = "membership";

/// Whether clients can use one feature, as the answering node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Capability {
    /// `objects`, `data-types`, `consistent-keys`, `search`, `mapreduce`, `s3`, `dynamodb` or [`MEMBERSHIP`].
    pub name: String,
    /// How much of it works.
    pub state: CapabilityState,
    /// What fails, and why. None while it is available.
    pub reason: Option<String>,
}

/// How much of a [`Capability`] works.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CapabilityState {
    /// Requests with the default options succeed.
    Available,
    /// Requests fail.
    Unavailable,
    /// Some keys or some kinds of request fail.
    #[serde(other)]
    Degraded,
}

impl fmt::Display for CapabilityState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Available => "available",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        })
    }
}
