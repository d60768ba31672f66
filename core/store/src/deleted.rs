//! Open files that another program has deleted. Their contents last until they are closed, so they can be copied back.

use crate::{StoreError, tables::make_directory};
use rondel_env::{Disk, File};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Bytes copied per write.
const COPY_BYTES: usize = 1 << 20;
/// The extension of an incomplete copy, which the store ignores.
const RESTORING: &str = "restoring";

/// A file or directory of a running store is no longer at its path.
#[derive(Debug, thiserror::Error)]
#[error("{} was deleted or replaced while in use; keep cleanup jobs away from the data directory", .0.display())]
pub(crate) struct DeletedError(pub(crate) PathBuf);

impl From<DeletedError> for StoreError {
    fn from(error: DeletedError) -> Self {
        // An I/O error would make the next start distrust the disk, and rebuild all rows.
        Self::Damaged(error.to_string())
    }
}

/// An open file, and the path at which the next start looks for it.
pub(crate) struct NamedFile {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn File>,
}

impl NamedFile {
    /// Returns whether the file is known to have left its path. A disk fault surfaces in the next commit instead.
    pub(crate) fn is_deleted(&self) -> bool {
        matches!(self.file.is_at(&self.path), Ok(false))
    }

    /// Copies the file to its path, atomically and durably. Later writes do not reach the copy. Blocks.
    pub(crate) fn restore(&self, disk: &dyn Disk) -> io::Result<()> {
        // Log rotation leaves an empty file. Any other one may belong to a new store.
        match disk.open(&self.path, false).and_then(|other| other.is_empty()) {
            Ok(false) => return Err(io::ErrorKind::AlreadyExists.into()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let directory = self.path.parent().unwrap_or(Path::new("."));
        make_directory(disk, directory)?;

        let draft = self.path.with_added_extension(RESTORING);
        if let Err(error) = self.copy_to(&*disk.open(&draft, true)?) {
            // The partial copy may be what has filled the disk.
            let _ = disk.remove(&draft);
            return Err(error);
        }
        disk.rename(&draft, &self.path)?;
        disk.sync_dir(directory)
    }

    fn copy_to(&self, copy: &dyn File) -> io::Result<()> {
        let len = self.file.len()?;
        copy.set_len(len)?;

        let mut buffer = vec![0; COPY_BYTES];
        for offset in (0..len).step_by(COPY_BYTES) {
            buffer.truncate(usize::try_from(len - offset).unwrap_or(COPY_BYTES));
            self.file.read_at(offset, &mut buffer)?;
            copy.write_at(offset, &buffer)?;
        }
        copy.sync()
    }
}
