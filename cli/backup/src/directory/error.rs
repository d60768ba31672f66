//! Errors of reading and writing a backup directory.

use super::manifest::FORMAT_MAX;
use rondel_server::backup::BadFrame;
use std::{
    io,
    path::{Path, PathBuf},
};

/// An operation on a backup directory failed. Backups that were complete before remain so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// The path is not a backup directory.
    #[error("{} has no backups", .0.display())]
    NotFound(PathBuf),
    /// The path cannot become a backup directory, because it holds other files.
    #[error("{} contains files other than backups", .0.display())]
    NotEmpty(PathBuf),
    /// Another process holds the directory's write lock.
    #[error("{} is being written by another process", .0.display())]
    Locked(PathBuf),
    /// The file system cannot lock files, so two writers could remove each other's data.
    #[error("the file system of {} cannot lock files", path.display())]
    LocksUnavailable {
        /// The backup directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The path is a URL. [`Directory::open_s3`](super::Directory::open_s3) opens `s3://` URLs, and no others hold backups.
    #[error("{} is a URL, not a directory", .0.display())]
    Url(PathBuf),
    /// A file cannot be created or synced.
    #[error("cannot write {}", path.display())]
    Write {
        /// The directory that holds the file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A manifest cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A manifest is not valid JSON, or lacks a field.
    #[error("{} is corrupt", path.display())]
    CorruptManifest {
        /// The path of the manifest.
        path: PathBuf,
        /// The parser's error.
        source: serde_json::Error,
    },
    /// A later release wrote the manifest.
    #[error("{} has format {format}, and this release reads up to {FORMAT_MAX}", path.display())]
    NewerFormat {
        /// The path of the manifest.
        path: PathBuf,
        /// The format version that the manifest declares.
        format: u64,
    },
    /// The manifest of a backup on which an incremental backup builds cannot be read.
    #[error("{name} depends on {base}")]
    UnreadableBase {
        /// The incremental backup.
        name: String,
        /// The backup whose manifest cannot be read.
        base: String,
        /// The error of reading that manifest.
        source: Box<DirectoryError>,
    },
    /// The named backup is not older than a backup that builds on it, so the chain may be a cycle.
    #[error("{0} is not older than the backup that depends on it")]
    BaseNotOlder(String),
    /// A data file or settings file is missing, or its content cannot be read.
    #[error("cannot read {}", path.display())]
    UnreadableFile {
        /// The path of the file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A file's content does not match the hash that names it, or a manifest does not match its checksum.
    #[error("{} is corrupt", .0.display())]
    CorruptFile(PathBuf),
    /// A data file has more rows than the manifest states.
    #[error("a file has more rows than the backup's manifest lists")]
    TooManyRows,
    /// A data file has fewer rows than the manifest states, or ends inside a row.
    #[error("a file has fewer rows than the backup's manifest lists")]
    TooFewRows,
    /// A data file has a control frame, which is valid only on the wire.
    #[error("a file is truncated")]
    ControlFrame,
    /// A reference to an unchanged value is too short to hold the value's hash.
    #[error("a value has no mark")]
    TruncatedReference,
    /// A data file has bytes that are not a frame.
    #[error(transparent)]
    Frame(#[from] BadFrame),
    /// Settings or a manifest cannot be encoded, or settings cannot be decoded.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// Listing, removing, compressing or decompressing files failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// An `s3://` URL or its configuration is invalid, or the bucket cannot be listed.
    #[error("cannot open {url}")]
    Bucket {
        /// The URL.
        url: String,
        /// The cause, which contains no secret and no signed URL.
        source: io::Error,
    },
    /// Another process has the lease on a directory in a bucket. The lease of one that was killed expires in two minutes.
    #[error("{} is being written by another process", .0.display())]
    Leased(PathBuf),
    /// The catalog of S3 versions refers to data that no file of the backup or its bases has.
    #[error("the data of an S3 object is in no file of the backup")]
    MissingData,
    /// A key file is unreadable or malformed.
    #[error("cannot use the key file {}", path.display())]
    KeyFile {
        /// The path of the key file.
        path: PathBuf,
        /// The cause, which contains no key.
        source: io::Error,
    },
    /// A backup is encrypted with a key that the directory was not given.
    #[error("{} is encrypted, and needs the key {}", path.display(), fingerprint.escape_debug())]
    MissingKey {
        /// The path of the manifest.
        path: PathBuf,
        /// The fingerprint of the key.
        fingerprint: String,
    },
    /// The directory has keys, and this manifest is plain.
    #[error("{} is not encrypted", .0.display())]
    NotEncrypted(PathBuf),
    /// The temporary file for data that exceeds the memory cannot be written or read.
    #[error("cannot use a temporary file in {}; set TMPDIR to a directory with room", path.display())]
    Temporary {
        /// The directory of temporary files.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl DirectoryError {
    /// Whether a write has failed because the directory's disk or quota is full.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        let kind = match self {
            Self::Write { source, .. } | Self::Io(source) => Some(source.kind()),
            Self::Json(error) => error.io_error_kind(),
            _ => None,
        };
        matches!(kind, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }

    pub(crate) fn temporary(source: io::Error) -> Self {
        Self::Temporary { path: tempfile::env::temp_dir(), source }
    }

    pub(super) fn writing(path: &Path) -> impl Fn(io::Error) -> Self {
        |source| Self::Write { path: path.to_owned(), source }
    }

    pub(super) fn reading(path: &Path) -> impl Fn(io::Error) -> Self {
        |source| Self::Read { path: path.to_owned(), source }
    }
}
