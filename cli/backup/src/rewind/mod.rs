//! Rewinds keys to an earlier backup, and undoes that.
//!
//! [`plan_rewind`] compares two backups, and saves each differing key's two states in a *plan*. [`apply_rewind`] writes them
//! conditionally. A plan is a backup directory of its own, so it outlives the backups and needs none of their locks.
//!
//! * A key that either backup could not read is left out and reported.
//! * The cluster checks each step during planning, with the code that later applies it.
//! * Each plan leaves the mark `rewound-to-NAME`. A later plan also tries a key's rows in the marked backups within its
//!   window, and so recognizes the result of a narrower rewind.
//! * After ten minutes of doubt, a step no longer recreates a consistent key, item or S3 object. An earlier attempt may
//!   have done so, a client deleted it, and the tombstone been collected.
//! * A plan expires after half the time for which tombstones are kept, since a later delete might have left no trace.
//! * An undo reverses the steps that the journal records as applied, and ends the plan's use. Release 0.1.6 has marked
//!   no request ids, so an undo keeps the consistent keys and S3 objects that it has written.

mod apply;
mod check;
mod guards;
mod journal;
mod plan;
mod saved;
mod steps;
mod window;
mod writer;

pub use apply::{ApplyEvent, ApplyReport, apply_rewind};
pub use plan::{
    PlanOptions, PlannedChange, RewindRequest, check_rewind, first_backup_after, plan_rewind,
    plan_rewind_with,
};
pub(crate) use saved::PlanRecord;
pub use saved::{KeyFate, PlanReport, SavedPlan};

use crate::{ClusterError, DirectoryError, RestoreError};
use std::path::PathBuf;

/// A rewind was not planned, or has stopped. Applying the plan again resumes it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RewindError {
    /// A backup can't be chosen or read, or a request has failed.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// Neither a bucket nor a bucket type is selected.
    #[error("a rewind needs a bucket, a table or a bucket type")]
    NoSelection,
    /// A prefix is given for a table, whose keys are not text.
    #[error("a prefix can't select the items of a table")]
    PrefixOfTable,
    /// The target is not older than the backup with the present state.
    #[error("the backup {target} is not older than {present}")]
    EmptyWindow {
        /// The name of the target.
        target: String,
        /// The name of the backup with the present state.
        present: String,
    },
    /// The directory for a new plan is in use.
    #[error("{} already holds a plan or backups", .0.display())]
    PlanExists(PathBuf),
    /// The directory holds no plan.
    #[error("{} is not the plan of a rewind", .0.display())]
    NotAPlan(PathBuf),
    /// The named backup or plan is of another cluster.
    #[error("{0} was made of another cluster")]
    OtherCluster(String),
    /// The cluster may have collected the tombstones of deletes since the plan.
    #[error("the plan is too old: the cluster may have forgotten later deletes")]
    Expired,
    /// The plan has been undone, wholly or in part.
    #[error("the plan has been undone")]
    Undone,
    /// The named listener runs a release without rewinds.
    #[error("{0} runs an earlier release, which can't rewind")]
    Unsupported(String),
}

impl From<DirectoryError> for RewindError {
    fn from(error: DirectoryError) -> Self {
        Self::Restore(error.into())
    }
}

impl From<ClusterError> for RewindError {
    fn from(error: ClusterError) -> Self {
        match error {
            ClusterError::Refused { address, status: hyper::StatusCode::NOT_FOUND, .. } => {
                Self::Unsupported(address)
            }
            error => Self::Restore(error.into()),
        }
    }
}
