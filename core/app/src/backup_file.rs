//! The files of backups. A file gets its name only once it is complete and on disk, and only its owner can read it.

use rondel_core::{
    Cluster,
    backup::{BackupError, BackupSummary},
};
use std::{
    io,
    path::{Path, PathBuf},
};
use tempfile::NamedTempFile;
use tokio::fs::File;

/// Why a backup's file could not be written or opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupFileError {
    #[error("{} exists: name a new file, or add --force to replace an earlier backup", .0.display())]
    Exists(PathBuf),
    #[error("{} is not a regular file: name the backup's file", .0.display())]
    NotAFile(PathBuf),
    #[error("cannot write {}: {source}; choose a directory that exists, and in which the node may write", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("cannot open {}: {source}; check the name, and that the node's user may read the file", path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Backup(#[from] BackupError),
}

/// Writes a backup to an absolute path. After a failure, or if the future is dropped, no partial file remains.
pub(crate) async fn create(
    cluster: &Cluster,
    path: &Path,
    may_replace: bool,
) -> Result<BackupSummary, BackupFileError> {
    let failed = |source| BackupFileError::Write { path: path.into(), source };
    let dir = path.parent().ok_or_else(|| BackupFileError::NotAFile(path.into()))?;
    match tokio::fs::symlink_metadata(path).await {
        Ok(found) if !found.is_file() => return Err(BackupFileError::NotAFile(path.into())),
        Ok(_) if !may_replace => return Err(BackupFileError::Exists(path.into())),
        _ => {}
    }

    // A temporary file has the mode 0600.
    let (file, partial) = NamedTempFile::with_suffix_in(".partial", dir).map_err(failed)?.into_parts();
    let mut file = File::from_std(file);
    let summary = cluster.back_up(&mut file).await?;
    file.sync_all().await.map_err(failed)?;

    let renamed = if may_replace { partial.persist(path) } else { partial.persist_noclobber(path) };
    renamed.map_err(|error| failed(error.error))?;
    File::open(dir).await.map_err(failed)?.sync_all().await.map_err(failed)?;
    Ok(summary)
}

pub(crate) async fn open(path: &Path) -> Result<File, BackupFileError> {
    let failed = |source| BackupFileError::Open { path: path.into(), source };
    // Opening a pipe could block forever, and a restore reads its input twice.
    if !tokio::fs::metadata(path).await.map_err(failed)?.is_file() {
        return Err(BackupFileError::NotAFile(path.into()));
    }
    File::open(path).await.map_err(failed)
}
