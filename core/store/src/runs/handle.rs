//! The file descriptors of run files. A store keeps a bounded number open, and opens the other files for each read.

use super::folder::RunFolder;
use crate::{
    StoreError,
    deleted::NamedFile,
    reading::{ReadMode, open_error},
};
use rondel_env::File;
use std::{
    io,
    ops::Range,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// Access to the bytes of a complete run file.
pub(crate) struct RunHandle {
    folder: Arc<RunFolder>,
    pub(crate) path: PathBuf,
    open: OnceLock<Arc<dyn File>>,
    deletes_on_drop: AtomicBool,
}

impl RunHandle {
    pub(super) fn new(folder: &Arc<RunFolder>, path: PathBuf) -> Self {
        Self {
            folder: Arc::clone(folder),
            path,
            open: OnceLock::new(),
            deletes_on_drop: AtomicBool::new(false),
        }
    }

    /// Keeps the file open if the store has a descriptor to spare.
    pub(super) fn offer(&self, file: Arc<dyn File>) {
        let spare = &self.folder.spare_descriptors;
        if spare.try_update(Relaxed, Relaxed, |count| count.checked_sub(1)).is_ok()
            && self.open.set(file).is_err()
        {
            spare.fetch_add(1, Relaxed);
        }
    }

    /// Reads a part of the file. A missing file counts as corrupt.
    pub(super) fn read<E: ReadMode>(&self, extent: Range<u64>) -> Result<Vec<u8>, E> {
        if let Some(file) = self.open.get() {
            return E::read(&**file, extent);
        }

        E::may_block()?;
        let file = self.folder.disk.open(&self.path, false).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => StoreError::Damaged(format!("{} is missing", self.path.display())),
            _ => open_error(error),
        })?;
        file.disable_read_ahead();

        let bytes = E::read(&*file, extent);
        self.offer(file);
        bytes
    }

    /// Returns the file with its path, if it is open.
    pub(crate) fn named(&self) -> Option<NamedFile> {
        self.open.get().map(|file| NamedFile { path: self.path.clone(), file: Arc::clone(file) })
    }

    /// Deletes a file that no manifest lists. A closed file keeps its path until its last reader has finished. Blocks.
    pub(crate) fn retire(&self) {
        match self.open.get() {
            Some(_) => self.folder.remove(&self.path),
            None => self.deletes_on_drop.store(true, Relaxed),
        }
    }
}

impl Drop for RunHandle {
    fn drop(&mut self) {
        if self.open.get().is_some() {
            self.folder.spare_descriptors.fetch_add(1, Relaxed);
        }
        // The last reader may be a task of the runtime.
        if *self.deletes_on_drop.get_mut() {
            self.folder.unread.lock().push(std::mem::take(&mut self.path));
        }
    }
}
