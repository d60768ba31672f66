//! Keeps a directory's files with its owner, so that a command under `sudo` does not lock out the backup service.

use std::{
    fs::File,
    os::unix::fs::{MetadataExt as _, fchown},
    path::Path,
};

/// Gives a file the owner and group of `folder`. Only root may do that, and other users keep their files.
pub(crate) fn inherit(file: &File, folder: &Path) {
    if let (Ok(own), Ok(folder)) = (file.metadata(), folder.metadata())
        && own.uid() == 0
        && folder.uid() != 0
    {
        // Some network file systems refuse it, and the backup is still of use.
        let _ = fchown(file, Some(folder.uid()), Some(folder.gid()));
    }
}
