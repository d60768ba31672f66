//! Backup and restore: `/v1/backup/…`.

use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, ops::AddAssign};

/// The query of `GET /v1/backup/rows` and `GET /v1/backup/belated`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Since {
    /// The earliest time of interest, in milliseconds since 1970; 0 for everything.
    #[serde(default)]
    pub since_ms: u64,
}

/// Rows that arrived long after they were written: `GET /v1/backup/belated`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Belated {
    /// The write time of the oldest such row, in milliseconds since 1970; none if there is no such row.
    pub written_ms: Option<u64>,
}

/// The query of `GET /v1/backup/members`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Within {
    /// How far back to look for absences.
    #[serde(default)]
    pub within_ms: u64,
}

/// The members and their recent absences: `GET /v1/backup/members`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The IDs of all members.
    pub members: BTreeSet<String>,
    /// The IDs of nodes that were unreachable in the period and may have taken writes alone, former members included.
    pub away: BTreeSet<String>,
}

/// The query of `POST /v1/backup/rows`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// Whether to overwrite keys that have a value.
    #[serde(default)]
    pub replace: bool,
    /// Whether to only report what would happen.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether the rows come from another cluster, and keep their causal history where they can.
    #[serde(default)]
    pub keep_history: bool,
}

/// Counts of restored rows, by outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tally {
    /// Rows that were written.
    pub restored: u64,
    /// Rows that were skipped because the key has a value.
    pub stayed: u64,
    /// Rows that were tombstones in the backup, or have expired since.
    pub deleted: u64,
}

/// The response to `POST /v1/backup/rows`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Taken {
    /// The rows that were processed.
    #[serde(flatten)]
    pub tally: Tally,
    /// The indexes, in the request, of rows that failed and may be retried.
    pub left: BTreeSet<usize>,
    /// The error of one row in `left`.
    pub why: Option<String>,
    /// Rows that can never be restored, each with its name and the reason.
    pub refused: Vec<String>,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.restored += other.restored;
        self.stayed += other.stayed;
        self.deleted += other.deleted;
    }
}

/// The response to `POST /v1/backup/settings`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Adopted {
    /// The settings that the cluster did not have before.
    pub new: Vec<String>,
}
