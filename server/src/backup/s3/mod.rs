//! The node's side of the backup and restore of S3 buckets.
//!
//! The client drives both. A backup lists the buckets, pages through their keys, and [reads](S3Backups::read) the keys in
//! batches, so a failed request costs only that batch. A restore writes each version as a new upload that keeps its id, time
//! and ETag. Open uploads are in no backup.
//!
//! A record is *extended* if it has something that releases without object lock would ignore, such as a lock, encryption or
//! a public access block. Their clients and nodes never get such a record.

mod frame;
mod policy_statements;
mod read;
mod record;
mod restore;
mod rewind;
mod sharing;
mod version_access;

pub use frame::S3Frame;
pub use policy_statements::TestedTags;
pub use read::{KeyPage, KeyRequest, ReadRequest};
pub(crate) use record::CurrentText;
pub use record::{BucketRecord, Serial, VersionRecord};
pub use restore::{BucketOutcome, VersionOutcome};
pub use rewind::S3Rewind;
pub use sharing::AccessSetting;
pub use version_access::VersionAccess;

use super::Backups;
use rondel_core::Cluster;
use rondel_s3::{Error, Store};

/// Backs up and restores the S3 buckets of a node's cluster. Cheap to clone.
#[derive(Clone)]
pub struct S3Backups {
    cluster: Cluster,
    store: Store,
    /// Whether existing versions get back the public ACLs of the backup.
    revives_acls: bool,
}

/// Why a request of [`S3Backups`] failed. Repeating the request is harmless.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum S3BackupError {
    /// A retry would fail for the same reason.
    #[error("{0}")]
    Refused(String),
    /// A retry may succeed, as when too few nodes are up.
    #[error("{0}")]
    Unavailable(String),
}

impl From<Error> for S3BackupError {
    fn from(error: Error) -> Self {
        match error {
            // Another node may have enabled S3 a moment ago.
            Error::NotEnabled
            | Error::NoSuchUpload
            | Error::Body(_)
            | Error::Replaced
            | Error::DiskFull
            | Error::Overloaded
            | Error::Unavailable(_)
            | Error::Unknown => Self::Unavailable(error.to_string()),
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl Backups {
    /// Returns the backups of S3 buckets, or `None` if the node was assembled without S3.
    #[must_use]
    pub fn s3(&self) -> Option<S3Backups> {
        Some(S3Backups {
            cluster: self.registry.cluster().clone(),
            store: self.registry.s3()?.clone(),
            revives_acls: false,
        })
    }
}
