//! Backup directories of a Rondel cluster: create, verify, restore.
//!
//! A [`Directory`] holds full backups, and incremental backups that build on them. [`create()`] adds one through the admin
//! API of a running [`Cluster`], and [`restore()`] writes one back. [`list()`] and [`verify()`] need only the directory.
//! A directory is on a file system, or [in an S3 bucket](Directory::open_s3), and can be [encrypted](Directory::with_keys).
//!
//! The async functions need a tokio runtime with timers, and do blocking I/O: give them a thread of their own. They
//! report progress to a callback.

#![forbid(unsafe_code)]

mod cluster;
mod create;
mod directory;
mod list;
mod remote;
mod restore;
mod runtime;
mod table_import;
mod verify;

pub use cluster::{Cluster, ClusterError, Endpoints};
pub use create::{CreateError, CreateEvent, CreateOptions, CreateReport, create};
pub use directory::{BackupKeys, Directory, DirectoryError, FORMAT_MAX, name_at};
pub use list::{Summary, list};
pub use remote::S3Config;
pub use restore::{RestoreError, RestoreEvent, RestoreOptions, RestoreReport, restore};
pub use rondel_server::backup::{Gap, Skipped};
pub use verify::{VerifyReport, verify};
