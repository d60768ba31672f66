//! Backup directories of a Rondel cluster: create, verify, restore.
//!
//! A [`Directory`] holds full backups, and incremental backups that build on them. [`create()`] adds one through the admin
//! API of a running [`Cluster`], and [`restore()`] writes one back. [`plan_rewind`] and [`apply_rewind`] undo a
//! mistake. [`list()`], [`verify()`], [`diff()`] and [`get()`] need only the directory.
//! A directory is on a file system, or [in an S3 bucket](Directory::open_s3), and can be [encrypted](Directory::with_keys).
//!
//! The async functions need a tokio runtime with timers, and do blocking I/O: give them a thread of their own. They
//! report progress to a callback.

#![forbid(unsafe_code)]

mod cluster;
mod compare;
mod create;
mod directory;
mod list;
mod remote;
mod remove;
mod restore;
mod rewind;
mod runtime;
mod selection;
mod sorting;
mod table_import;
mod verify;

pub use cluster::{Cluster, ClusterError, Endpoints};
pub use compare::{BackedUpKey, DiffReport, KeyChange, diff, get};
pub use create::{CreateError, CreateEvent, CreateOptions, CreateReport, create};
pub use directory::{BackupKeys, Directory, DirectoryCache, DirectoryError, FORMAT_MAX, name_at};
pub use list::{Summary, list};
pub use remote::S3Config;
pub use remove::{RemoveError, remove};
pub use restore::{RestoreError, RestoreEvent, RestoreOptions, RestoreReport, restore};
pub use rewind::{
    ApplyEvent, ApplyReport, KeyFate, PlanOptions, PlanReport, PlannedChange, RewindError, RewindRequest,
    SavedPlan, apply_rewind, check_rewind, first_backup_after, plan_rewind, plan_rewind_with,
};
pub use rondel_dynamodb_model::item_to_json;
pub use rondel_server::backup::{Gap, RowContent, Skipped};
pub use selection::{ChosenBackup, Moment, Selection, choose};
pub use verify::{VerifyReport, verify};
