//! The production file system. Errors are passed through for the store to interpret.

use crate::{Disk, File, disk_waits::note_io};
use std::{
    fs::{self, OpenOptions, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};
#[cfg(target_os = "linux")]
use {
    rustix::fs::{AtFlags, CWD, StatxFlags, statx},
    rustix::io::{Errno, ReadWriteFlags, preadv2, pwritev, retry_on_intr},
    std::{
        io::{IoSlice, IoSliceMut},
        sync::atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// A directory's lock file. It is never removed, or two processes could lock different files with this name.
const LOCK_FILE: &str = "LOCK";

/// The file system of this machine.
#[derive(Debug)]
pub(super) struct FileSystem;

impl Disk for FileSystem {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn File>> {
        note_io();
        Ok(Arc::new(OpenFile {
            file: open(path, create)?,
            inode: OnceLock::new(),
            #[cfg(target_os = "linux")]
            never_now: AtomicBool::new(false),
        }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        note_io();
        // A data directory holds the node's private key.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        note_io();
        let mut files = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if !entry.file_type()?.is_dir() {
                files.push(entry.path());
            }
        }
        files.sort_unstable();
        Ok(files)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        note_io();
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        note_io();
        fs::remove_file(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        note_io();
        // The parent of a bare file name is the working directory.
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        fs::File::open(path)?.sync_all()
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        note_io();
        fs4::available_space(path)
    }

    fn created_ms(&self, path: &Path) -> Option<u64> {
        note_io();
        let created = std::fs::metadata(path).ok()?.created().ok()?;
        created.duration_since(std::time::UNIX_EPOCH).ok()?.as_millis().try_into().ok()
    }

    fn missing_mount(&self, path: &Path) -> Option<PathBuf> {
        note_io();
        super::mounts::missing_above(path)
    }

    fn open_files_max(&self) -> u64 {
        rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        note_io();
        let file = open(&path.join(LOCK_FILE), true)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(file)),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

fn open(path: &Path, create: bool) -> io::Result<fs::File> {
    // Owner-only even in a directory that the operator created: one of the files holds the node's private key.
    OpenOptions::new().read(true).write(true).create(create).truncate(false).mode(0o600).open(path)
}

/// Writes a file's dirty pages without flushing the device's cache, which would stall the write-ahead log. Does nothing
/// where the system call is unsupported or forbidden.
#[cfg(target_os = "linux")]
fn write_back(file: &fs::File) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;
    let how =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: it reads and writes no memory of this process, and the descriptor is open as long as `file` is borrowed.
    #[expect(unsafe_code, reason = "no library has a safe function for it")]
    let failed = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, how) };
    if failed == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    let is_unknown = matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM | libc::EINVAL));
    if is_unknown { Ok(()) } else { Err(error) }
}

#[cfg(target_os = "linux")]
fn is_eio(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EIO)
}

fn inode_at(path: &Path) -> io::Result<u64> {
    // After a query for a file's timestamps, Linux updates them at the next write. The log asks after every write.
    #[cfg(target_os = "linux")]
    if let Ok(status) = statx(CWD, path, AtFlags::empty(), StatxFlags::INO) {
        return Ok(status.stx_ino);
    }
    Ok(fs::metadata(path)?.ino())
}

#[derive(Debug)]
struct OpenFile {
    file: fs::File,
    /// The inode number, which no other file can get while this one is open.
    inode: OnceLock<u64>,
    /// Set once the file system has rejected a non-blocking read as unsupported.
    #[cfg(target_os = "linux")]
    never_now: AtomicBool,
}

impl OpenFile {
    /// Classifies the error of a non-blocking read: not cached, unsupported, or a real failure.
    #[cfg(target_os = "linux")]
    fn not_now(&self, error: Errno) -> io::Result<bool> {
        match error {
            Errno::AGAIN | Errno::INTR => {}
            Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::PERM => {
                self.never_now.store(true, Relaxed);
            }
            error => return Err(error.into()),
        }
        Ok(false)
    }
}

impl File for OpenFile {
    fn len(&self) -> io::Result<u64> {
        note_io();
        Ok(self.file.metadata()?.len())
    }

    fn is_at(&self, path: &Path) -> io::Result<bool> {
        note_io();
        let found = match inode_at(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            found => found?,
        };
        if let Some(own) = self.inode.get() {
            return Ok(found == *own);
        }

        let own = self.file.metadata()?.ino();
        Ok(found == *self.inode.get_or_init(|| own))
    }

    #[cfg(target_os = "linux")]
    fn read_now(&self, offset: u64, out: &mut [u8]) -> io::Result<bool> {
        if self.never_now.load(Relaxed) {
            return Ok(false);
        }
        let len = out.len();
        let read = preadv2(&self.file, &mut [IoSliceMut::new(out)], offset, ReadWriteFlags::NOWAIT);
        // A short read means that the rest is not cached, or that the file ends.
        read.map_or_else(|error| self.not_now(error), |read| Ok(read == len))
    }

    fn read_here(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if self.read_now(offset, out)? {
            return Ok(());
        }
        let runtime = Handle::try_current();
        match runtime.is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
            true => block_in_place(|| self.read_at(offset, out)),
            false => self.read_at(offset, out),
        }
    }

    #[cfg(target_os = "linux")]
    fn disable_read_ahead(&self) {
        // Advice that a file system rejects costs only speed.
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::Random);
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        note_io();
        match self.file.read_exact_at(out, offset) {
            // The bad sector may be elsewhere in the same page or folio.
            #[cfg(target_os = "linux")]
            Err(error) if is_eio(&error) => {
                super::direct::read_at(&self.file, offset, out).map_err(|_| error)
            }
            read => read,
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        note_io();
        match self.file.write_all_at(bytes, offset) {
            // The cache has failed to read the rest of a page. Errors of write-back come from `sync`, not from here.
            #[cfg(target_os = "linux")]
            Err(error) if is_eio(&error) => {
                super::direct::write_at(&self.file, offset, bytes).map_err(|_| error)
            }
            written => written,
        }
    }

    #[cfg(target_os = "linux")]
    fn write_vectored_at(&self, mut offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        note_io();
        let mut slices: Vec<_> =
            parts.iter().filter(|part| !part.is_empty()).map(|part| IoSlice::new(part)).collect();
        let mut unwritten = slices.as_mut_slice();
        while !unwritten.is_empty() {
            let written = retry_on_intr(|| pwritev(&self.file, unwritten, offset))?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut unwritten, written);
            offset += written as u64;
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        note_io();
        self.file.set_len(len)
    }

    #[cfg(target_os = "linux")]
    fn write_back(&self) -> io::Result<()> {
        note_io();
        write_back(&self.file)
    }

    fn sync(&self) -> io::Result<()> {
        note_io();
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn the_directory_of_a_bare_name_can_be_synced() {
        FileSystem.sync_dir(Path::new("store.redb").parent().unwrap()).unwrap();
    }

    #[test]
    fn what_was_just_written_is_read_without_the_disk_if_it_can_be_said() {
        let folder = tempfile::tempdir().unwrap();
        let file = FileSystem.open(&folder.path().join("f"), true).unwrap();
        file.write_at(0, b"abcdef").unwrap();
        let mut out = [0; 4];
        // Not every file system supports non-blocking reads.
        let is_told = file.read_now(1, &mut out).unwrap();
        assert!(!is_told || out == *b"bcde");
        assert!(!file.read_now(4, &mut out).unwrap(), "the file ends before");
        file.read_here(2, &mut out).unwrap();
        assert_eq!(out, *b"cdef");
        file.read_here(4, &mut out).unwrap_err();
    }

    #[test]
    fn a_deleted_or_replaced_file_is_not_at_its_path() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("f");
        let file = FileSystem.open(&path, true).unwrap();
        assert!(file.is_at(&path).unwrap());

        fs::hard_link(&path, folder.path().join("backup")).unwrap();
        fs::remove_file(&path).unwrap();
        assert!(!file.is_at(&path).unwrap());
        fs::write(&path, "").unwrap();
        assert!(!file.is_at(&path).unwrap());
    }

    #[test]
    fn files_and_directories_are_for_this_user_alone() {
        let folder = tempfile::tempdir().unwrap();
        let (dir, file) = (folder.path().join("data"), folder.path().join("identity"));
        FileSystem.create_dir_all(&dir).unwrap();
        FileSystem.open(&file, true).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&dir), mode(&file)), (0o700, 0o600));
    }
}
