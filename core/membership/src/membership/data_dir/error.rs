//! Data directory errors. Each message tells the operator what to do.

use crate::{durable::DurableError, env::is_shortage, store::IF_LOST};
use rondel_proto::id::StoreId;
use std::{
    io,
    path::{Path, PathBuf},
};

/// Why a data directory can't be used. Unless the variant says otherwise, the directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process has locked the directory.
    #[error("{path} is in use by another process: stop that one, or give this node a directory of its own")]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// This user lacks permission.
    #[error("{path} may not be read and written by this user: change its owner or permissions")]
    NoAccess {
        /// The directory.
        path: PathBuf,
    },
    /// The file system is read-only.
    #[error("{path} is on a read-only file system: remount it for writing, or choose another directory")]
    ReadOnly {
        /// The directory.
        path: PathBuf,
    },
    /// The disk is full.
    #[error("{path} is on a full disk: free some space and start again")]
    Full {
        /// The directory.
        path: PathBuf,
    },
    /// The path exists and is not a directory.
    #[error("{path} is not a directory: choose another path")]
    NotADirectory {
        /// The path.
        path: PathBuf,
    },
    /// The directory holds files that are not Rondel's.
    #[error(
        "{path} is not empty and not a Rondel data directory (it holds `{file}`): choose an empty or a new \
         directory"
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// One of the files in it.
        file: String,
    },
    /// The directory holds a node's data, but no identity file.
    #[error(
        "{path} holds data (`{file}`) but its file `identity` is missing: put its files back as they were when the node \
         last ran{IF_LOST}"
    )]
    NoIdentity {
        /// The directory.
        path: PathBuf,
        /// One of the files in it.
        file: String,
    },
    /// The files come from two nodes, or from one node before and after its disk was wiped.
    #[error(
        "{path} belongs to another data directory (store {found}, where {expected} is expected): put back the files that \
         belong together{IF_LOST}"
    )]
    Mixed {
        /// The file.
        path: PathBuf,
        /// The store that the file names.
        found: StoreId,
        /// The store of the directory.
        expected: StoreId,
    },
    /// The store is missing or was emptied.
    #[error(
        "the store of {path} is missing or was emptied: put its files back as they were when the node last ran{IF_LOST}"
    )]
    StoreMissing {
        /// The directory.
        path: PathBuf,
    },
    /// The consensus state is missing, and with it this node's promises.
    #[error("{path} is missing: put the directory's files back as they were when the node last ran{IF_LOST}")]
    DecidedMissing {
        /// The file.
        path: PathBuf,
    },
    /// The directory belongs to a different cluster from the join token's.
    #[error(
        "{path} belongs to the cluster {found}, not to {expected}: start it without a join token to return to its own \
         cluster, or choose an empty directory to join the other one"
    )]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster it belongs to.
        found: String,
        /// The cluster of the join token.
        expected: String,
    },
    /// Another release wrote a file in a format that this one can't read.
    #[error(
        "{path} was written by another release in a form that this one does not read: start the release that wrote it, or a newer one"
    )]
    OtherRelease {
        /// The file.
        path: PathBuf,
    },
    /// A file is corrupt.
    #[error(
        "{path} is corrupt ({what}): put the directory's files back as they were when the node last \
         ran{IF_LOST}"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// Any other I/O error.
    #[error("{path}: {source}; {}", io_advice(.source))]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// The source of a [`DataDirError::Io`] for a directory whose disk is absent. That enum is released, and can't grow.
#[derive(Debug, thiserror::Error)]
#[error("it holds no node, and {}, which /etc/fstab lists, is not mounted", .point.display())]
pub(super) struct UnmountedError {
    pub(super) point: PathBuf,
}

fn is_unmounted(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<UnmountedError>())
}

fn io_advice(error: &io::Error) -> &'static str {
    if is_unmounted(error) {
        "mount the disk, or remove its line if the disk is no longer used"
    } else if is_shortage(error) {
        "raise the open file limit (`ulimit -n`, LimitNOFILE), or free disk space"
    } else {
        "check the disk and the system log"
    }
}

impl DataDirError {
    /// Classifies an I/O error on a data directory.
    pub(super) fn of_io(path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::PermissionDenied => Self::NoAccess { path },
            io::ErrorKind::ReadOnlyFilesystem => Self::ReadOnly { path },
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { path },
            io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => Self::NotADirectory { path },
            _ => Self::Io { path, source },
        }
    }

    /// Whether the disk was full or file descriptors ran out, so that a later retry may succeed.
    #[doc(hidden)]
    pub fn is_shortage(&self) -> bool {
        match self {
            Self::Full { .. } => true,
            Self::Io { source, .. } => is_shortage(source),
            _ => false,
        }
    }

    /// Whether the directory would be created below a file system that is not mounted.
    #[doc(hidden)]
    pub fn is_unmounted(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_unmounted(source))
    }

    /// Converts the error of a durable file in the directory `dir`.
    pub fn of_file(dir: &Path, error: DurableError) -> Self {
        match error {
            DurableError::Io { path, source } => match Self::of_io(dir, source) {
                Self::Io { source, .. } => Self::Io { path, source },
                named => named,
            },
            DurableError::NotOurs { path } => {
                Self::Damaged { path, what: "it is not a Rondel file".to_owned() }
            }
            DurableError::OtherRelease { path } => Self::OtherRelease { path },
            DurableError::Damaged { path, what } => Self::Damaged { path, what },
            DurableError::Stopped { path } => {
                Self::Io { path, source: io::Error::other("an earlier write to it failed") }
            }
        }
    }
}
