//! The errors of opening and using a store.

use crate::IF_LOST;
use rondel_env::is_shortage;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// An error from a store operation. [`Progress::failed`](crate::Progress::failed) reports whether the store has stopped
/// permanently (fail-stop).
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// An I/O error. Writes that were not yet durable may be lost.
    #[error("the disk failed: {0}")]
    Io(Arc<std::io::Error>),
    /// The store's files are corrupt.
    #[error("the store's files are corrupt: {0}")]
    Damaged(String),
    /// The process is out of file descriptors. No data is lost, and a retry may succeed.
    #[error("too many files are open, allow the process more: {0}")]
    TooManyFiles(Arc<std::io::Error>),
    /// The store has stopped after an earlier error.
    #[error("the store has stopped after an earlier error")]
    Stopped,
    /// The store is being closed.
    #[error("the store is closed")]
    Closed,
}

impl StoreError {
    /// Returns whether the error is a temporary shortage of disk space or file descriptors. No durable data is lost.
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        match self {
            Self::Io(error) => is_shortage(error),
            Self::TooManyFiles(_) => true,
            Self::Damaged(_) | Self::Stopped | Self::Closed => false,
        }
    }
}

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk reported an error.
    #[error("can't open the store at {}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The file is corrupt.
    #[error(
        "the store at {} is corrupt ({detail}): put the node's files back as they were when it last \
         ran{IF_LOST}",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the corruption.
        detail: String,
    },
}

impl From<OpenError> for StoreError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Io { source, .. } => Self::Io(Arc::new(source)),
            OpenError::Damaged { detail, .. } => Self::Damaged(detail),
        }
    }
}

impl OpenError {
    pub(crate) fn from_store(path: &Path, error: StoreError) -> Self {
        let path = path.to_owned();
        match error {
            StoreError::Damaged(detail) => Self::Damaged { path, detail },
            StoreError::Io(source) | StoreError::TooManyFiles(source) => {
                let source = Arc::try_unwrap(source).unwrap_or_else(io::Error::other);
                Self::Io { path, source }
            }
            StoreError::Stopped | StoreError::Closed => Self::Io { path, source: io::Error::other(error) },
        }
    }
}
