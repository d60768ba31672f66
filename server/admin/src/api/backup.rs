//! What the admin listener says of backups, in its version 1. Fields are only ever added.

use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, ops::AddAssign};

/// What was written, or has come, since: `GET /v1/backup/rows` and `GET /v1/backup/belated`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Since {
    /// Milliseconds since 1970; 0 for everything.
    #[serde(default)]
    pub since_ms: u64,
}

/// What has come since, long after it was written: `GET /v1/backup/belated`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Belated {
    /// When the oldest of that was written, in milliseconds since 1970; none if there was none.
    pub written_ms: Option<u64>,
}

/// For how long members must have been there: `GET /v1/backup/members`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Within {
    #[serde(default)]
    pub within_ms: u64,
}

/// The ids of the members: `GET /v1/backup/members`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    pub members: BTreeSet<String>,
    /// Who was not there all that time, and may have written alone. A former member may be among them.
    pub away: BTreeSet<String>,
}

/// How to bring rows back: `POST /v1/backup/rows`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// Also where there is a value.
    #[serde(default)]
    pub replace: bool,
    /// Change nothing, and say what would become of them.
    #[serde(default)]
    pub dry_run: bool,
}

/// What became of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tally {
    /// They are there again.
    pub restored: u64,
    /// There was a value, which stays.
    pub stayed: u64,
    /// They were deleted then, or have expired since.
    pub deleted: u64,
}

/// What a node has done with the rows of a request: the answer to `POST /v1/backup/rows`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Taken {
    #[serde(flatten)]
    pub tally: Tally,
    /// These could not be brought back now, by their places in the request, and why one of them could not.
    pub left: BTreeSet<usize>,
    pub why: Option<String>,
    /// These can't be brought back at all: their names and why.
    pub refused: Vec<String>,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.restored += other.restored;
        self.stayed += other.stayed;
        self.deleted += other.deleted;
    }
}

/// What the cluster did not have: `POST /v1/backup/settings`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Adopted {
    pub new: Vec<String>,
}
