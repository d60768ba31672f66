//! The file system abstraction under the store and a node's small durable files.
//!
//! All calls are synchronous and may block, so they are made only from [`Env::block`](super::Env::block) or before the
//! node is ready. Data is durable after [`File::sync`], and directory entries after [`Disk::sync_dir`].

use std::{
    fmt::Debug,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// A file system as a node sees it.
pub trait Disk: Send + Sync + Debug + 'static {
    /// Opens a file for reading and writing. With `create`, a missing file is created.
    ///
    /// # Errors
    /// `NotFound` if the file is missing and `create` is false, or any other I/O error.
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn File>>;

    /// Creates a directory and its parents, unless they exist.
    ///
    /// # Errors
    /// Any I/O error.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Returns the files directly in a directory, sorted by name.
    ///
    /// # Errors
    /// `NotFound` if there is no such directory.
    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>>;

    /// Renames a file, replacing any file at `to`.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes a directory's entries durable.
    ///
    /// # Errors
    /// Any I/O error.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Returns the available bytes of the file system that holds `path`.
    ///
    /// # Errors
    /// Any I/O error.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;

    /// Returns where a directory is in the real file system, for code that does its own I/O. Only a simulated disk returns
    /// another path.
    ///
    /// # Errors
    /// Any I/O error.
    fn real_directory(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }

    /// Returns when a file was created, in Unix milliseconds, if the file system records that. A copy has a later time.
    fn created_ms(&self, path: &Path) -> Option<u64> {
        let _ = path;
        None
    }

    /// Returns the mount point of a file system that is configured to hold `path`, but is not mounted.
    fn missing_mount(&self, path: &Path) -> Option<PathBuf> {
        let _ = path;
        None
    }

    /// Returns how many files the process may have open.
    fn open_files_max(&self) -> u64 {
        512
    }

    /// Locks a directory exclusively until the guard is dropped or the process exits.
    ///
    /// # Errors
    /// `WouldBlock` if another process holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
}

/// An open file. Writes are visible at once and durable after a sync.
pub trait File: Send + Sync + Debug + 'static {
    /// Returns the file's length in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file is empty.
    ///
    /// # Errors
    /// Any I/O error.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Returns whether `path` still names this file. A file that was deleted, moved or replaced accepts writes and
    /// syncs as before, but the next start does not find them.
    ///
    /// # Errors
    /// Any I/O error other than a missing path.
    fn is_at(&self, path: &Path) -> io::Result<bool> {
        let _ = path;
        Ok(true)
    }

    /// Fills `out` from `offset`.
    ///
    /// # Errors
    /// `UnexpectedEof` past the end.
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;

    /// Fills `out` from `offset` if the bytes are in the page cache, and returns whether it did. Never blocks, so an
    /// async task may call it.
    ///
    /// # Errors
    /// Any I/O error.
    fn read_now(&self, offset: u64, out: &mut [u8]) -> io::Result<bool> {
        let _ = (offset, out);
        Ok(false)
    }

    /// Like [`File::read_at`], for an async task whose reads rarely block. If one does, the other tasks of its thread
    /// move to another thread.
    ///
    /// # Errors
    /// As [`File::read_at`].
    fn read_here(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.read_at(offset, out)
    }

    /// Asks the operating system to read only what is requested, for a file whose readers do their own read-ahead.
    fn disable_read_ahead(&self) {}

    /// Writes all of `bytes` at `offset`, extending the file if necessary.
    ///
    /// # Errors
    /// Any I/O error. The write may then have happened wholly, partly or not at all.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Writes the concatenation of `parts` at `offset`, without copying them if the operating system can gather them.
    ///
    /// # Errors
    /// As [`File::write_at`].
    fn write_vectored_at(&self, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        self.write_at(offset, &parts.concat())
    }

    /// Truncates the file, or extends it with zeroes.
    ///
    /// # Errors
    /// Any I/O error.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Writes dirty pages to the device and waits for them, where the operating system supports it. This does not make
    /// them durable, but shortens the next sync.
    ///
    /// # Errors
    /// As [`File::sync`].
    fn write_back(&self) -> io::Result<()> {
        Ok(())
    }

    /// Makes all earlier writes durable (`fdatasync`).
    ///
    /// # Errors
    /// Any I/O error. An error is final: earlier writes may be lost, even if a later sync succeeds.
    fn sync(&self) -> io::Result<()>;
}

/// Returns whether an error means a full disk, an exceeded disk quota or too many open files.
pub fn is_shortage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        || matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}
