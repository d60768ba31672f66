//! The errors of creating, reading and restoring a backup.

use super::ServiceKind;
use crate::{node::ChangeError, register::RegisterError, transaction::SnapshotError, vnode::BoxError};
use std::io;

/// Why a backup failed. What was written lacks its end, so no restore accepts it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The cluster has only a part of its data.
    #[error("the cluster waits for a restore: complete that before you take a backup")]
    AwaitsRestore,
    /// Some rows can't be read.
    #[error("cannot read all of `{service}`: {source}; check that the members are up, and try again")]
    Incomplete {
        /// The service's name.
        service: &'static str,
        /// The request that failed.
        source: RegisterError,
    },
    /// A member that is down holds the only replica of some keys.
    #[error(
        "{member} is down, and holds the only replica of some keys: start it, or remove it if it is lost"
    )]
    SoleReplicasDown {
        /// The member's name.
        member: String,
    },
    /// The transactions can't be read whole.
    #[error(
        "cannot take a snapshot of the registers: {0}; try again when the members are up and no other backup runs"
    )]
    Snapshot(#[from] SnapshotError),
    /// The output has failed.
    #[error("cannot write the backup: {0}")]
    Write(#[from] io::Error),
}

/// Why a stream is not a complete backup.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FormatError {
    /// The stream does not begin like a backup.
    #[error("this is not the backup of an application: check the file's name")]
    NotABackup,
    /// A later release has written the backup, in this format.
    #[error("the backup has format {0}, which this release can't read: use the release that wrote it")]
    UnknownVersion(u32),
    /// The stream ends early.
    #[error("the backup is truncated: use another copy")]
    Truncated,
    /// A frame is invalid, or does not match its checksum.
    #[error("the backup is damaged after byte {offset}: use another copy")]
    Damaged {
        /// The length of the intact part.
        offset: u64,
    },
    /// The input has failed.
    #[error("cannot read the backup: {0}")]
    Read(#[source] io::Error),
}

impl From<io::Error> for FormatError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::Truncated } else { Self::Read(error) }
    }
}

/// Why a restore failed. Repeating it is always safe.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backup can't be read.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// The program lacks a durable service of this name and kind. Nothing was written.
    #[error("the backup has the {kind} `{}`, which this program does not store: add it, or restore without it", service.escape_debug())]
    UnknownService {
        /// The service's name.
        service: String,
        /// What it held.
        kind: ServiceKind,
    },
    /// The program can't convert a value. Nothing was written.
    #[error(
        "the backup has values of `{service}` in a shape that this program can't read ({shape:016x}): use the release \
         that wrote them, convert their type in `fn layouts` or `fn migrate`, or restore without them"
    )]
    UnknownShape {
        /// The service's name.
        service: &'static str,
        /// The shape hash of the stored row.
        shape: u64,
    },
    /// The service that was to be left out is not in the backup. Nothing was written.
    #[error("the backup has nothing called `{}` to leave out: check the name", .0.escape_debug())]
    NotInBackup(String),
    /// The cluster can't store a key with its replication factor. Nothing was written.
    #[error(
        "the backup has keys with {n} replicas, and this cluster keeps {replicas}: raise its replicas first"
    )]
    TooFewReplicas {
        /// The key's replication factor.
        n: u8,
        /// The cluster's slots per partition.
        replicas: u8,
    },
    /// The ring is too small for the state that vnodes keep for their whole partition.
    #[error(
        "the vnodes of `{service}` have state for each of {partitions} partitions: found a cluster with at least as many"
    )]
    TooFewPartitions {
        /// The service's name.
        service: &'static str,
        /// The size of the backup's ring.
        partitions: u32,
    },
    /// The cluster was not [founded for a restore](crate::node::NodeConfig::found_for_restore). Nothing was written.
    #[error(
        "this cluster already runs the program, whose data would mix with the backup's: found a new cluster for the restore"
    )]
    NotAwaited,
    /// The program has written to this service before the restore. Nothing was written.
    #[error(
        "this cluster already has data in `{0}`, which would mix with the backup's: found a new cluster for the restore"
    )]
    NotEmpty(&'static str),
    /// The cluster has all or part of another backup. Nothing was written.
    #[error("this cluster has data of another backup, {0:032x}: restore that one, or found a new cluster")]
    OtherBackup(u128),
    /// A concurrent restore has taken over.
    #[error("another restore has taken over: wait for that one")]
    Superseded,
    /// A request has failed. The cluster may have a part of the backup.
    #[error("the restore is incomplete: {0}; check that all members are up, and repeat it")]
    Interrupted(#[source] BoxError),
}

impl RestoreError {
    pub(super) fn interrupted(error: impl Into<BoxError>) -> Self {
        Self::Interrupted(error.into())
    }
}

impl From<ChangeError> for RestoreError {
    fn from(error: ChangeError) -> Self {
        Self::interrupted(error)
    }
}
