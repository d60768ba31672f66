//! A disk with one unreadable sector, which a write of its whole page remaps.

use super::PAGE_BYTES;
use parking_lot::Mutex;
use rondel_env::{Disk, File};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Wraps a disk, or its file at `path`.
#[derive(Debug)]
pub(super) struct BadSector<T: ?Sized> {
    inner: Arc<T>,
    path: PathBuf,
    /// The offset of the unreadable page, until it is overwritten.
    page_at: Arc<Mutex<Option<u64>>>,
}

impl BadSector<dyn Disk> {
    pub(super) fn new(inner: Arc<dyn Disk>, path: PathBuf, page_at: u64) -> Self {
        Self { inner, path, page_at: Arc::new(Mutex::new(Some(page_at))) }
    }

    pub(super) fn is_remapped(&self) -> bool {
        self.page_at.lock().is_none()
    }
}

impl Disk for BadSector<dyn Disk> {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn File>> {
        let inner = self.inner.open(path, create)?;
        if path != self.path {
            return Ok(inner);
        }
        Ok(Arc::new(BadSector { inner, path: path.to_owned(), page_at: Arc::clone(&self.page_at) }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.inner.list(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.sync_dir(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.inner.free_bytes(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.inner.lock(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }
}

impl BadSector<dyn File> {
    fn check(&self, offset: u64, len: usize) -> io::Result<()> {
        match *self.page_at.lock() {
            Some(at) if offset.max(at) < (offset + len as u64).min(at + PAGE_BYTES as u64) => {
                Err(io::Error::from_raw_os_error(libc::EIO))
            }
            _ => Ok(()),
        }
    }
}

impl File for BadSector<dyn File> {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.check(offset, out.len())?;
        self.inner.read_at(offset, out)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        self.page_at.lock().take_if(|at| offset <= *at && *at + PAGE_BYTES as u64 <= end);

        // A partial write has to read the rest of the page.
        self.check(offset, bytes.len())?;
        self.inner.write_at(offset, bytes)
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.inner.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }
}
