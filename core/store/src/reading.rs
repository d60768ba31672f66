//! Read error classification: a bad sector, a process limit, or a failure of the whole disk.
//!
//! Only the last stops the store. A failed write or fsync always does, because earlier writes may be lost with it:
//! the operating system drops the data of a failed fsync, and the next one succeeds without it.

use super::{StoreError, log::values::NotNow};
use rondel_env::File;
use std::{io, ops::Range, sync::Arc};

/// Attempts per read. A bad sector fails every time, after seconds of retries by the disk; a transient bus error seldom
/// repeats.
const READS_MAX: usize = 4;

/// Disk reads that one thread keeps in flight. On Linux, a non-blocking read that misses the page cache starts the disk
/// read, so trying several before waiting for the first fills the disk's queue.
pub(super) const READS_IN_FLIGHT: usize = 32;

/// Whether a lookup waits for the disk, selected by its error type: with [`StoreError`] it does, and with [`NotNow`] it
/// fails instead.
pub(super) trait ReadMode: From<StoreError> {
    /// Fails if the lookup must not wait.
    fn may_block() -> Result<(), Self>;

    /// Reads a part of a file. A bad sector or a short file is corruption.
    fn read(file: &dyn File, extent: Range<u64>) -> Result<Vec<u8>, Self>;

    /// Returns the error if it tells what went wrong.
    fn cause(&self) -> Option<&StoreError>;
}

impl ReadMode for StoreError {
    fn may_block() -> Result<(), Self> {
        Ok(())
    }

    fn read(file: &dyn File, extent: Range<u64>) -> Result<Vec<u8>, Self> {
        let mut bytes = vec![0; extent.clone().count()];
        match reading(|| file.read_at(extent.start, &mut bytes)) {
            Ok(()) => Ok(bytes),
            Err(error) if is_of_place(&error) || error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(Self::Damaged(format!("a run file is unreadable: {error}")))
            }
            Err(error) => Err(Self::Io(Arc::new(error))),
        }
    }

    fn cause(&self) -> Option<&StoreError> {
        Some(self)
    }
}

impl ReadMode for NotNow {
    fn may_block() -> Result<(), Self> {
        Err(Self)
    }

    fn read(file: &dyn File, extent: Range<u64>) -> Result<Vec<u8>, Self> {
        let mut bytes = vec![0; extent.clone().count()];
        // The blocking read that follows handles errors.
        file.read_now(extent.start, &mut bytes).unwrap_or(false).then_some(bytes).ok_or(Self)
    }

    fn cause(&self) -> Option<&StoreError> {
        None
    }
}

/// Runs `read`, retrying on `EIO`.
pub(super) fn reading<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 1..READS_MAX {
        match read() {
            Err(error) if is_of_place(&error) => {}
            other => return other,
        }
    }
    read()
}

/// Returns whether the error indicates a bad sector: that data is lost, but the rest of the disk may be intact.
pub(super) fn is_of_place(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EIO)
}

/// Classifies an error from opening a file for reading.
pub(super) fn open_error(error: io::Error) -> StoreError {
    match error.raw_os_error() {
        Some(libc::EMFILE | libc::ENFILE) => StoreError::TooManyFiles(Arc::new(error)),
        _ => StoreError::Io(Arc::new(error)),
    }
}
