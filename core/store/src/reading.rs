//! Read error classification: a bad sector, a process limit, or a failure of the whole disk.
//!
//! Only the last stops the store. A failed write or fsync always does, because earlier writes may be lost with it.

use super::StoreError;
use std::{io, sync::Arc};

/// Attempts per read. A bad sector fails every time, after seconds of retries by the disk; a transient bus error seldom
/// repeats.
const READS_MAX: usize = 4;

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
