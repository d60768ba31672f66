//! Converts redb's errors and panics to store errors.

use crate::StoreError;
use std::{
    io::{
        self,
        ErrorKind::{InvalidData, UnexpectedEof, Unsupported},
    },
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

/// Runs a redb operation, and converts its errors and its panics on corrupt files.
pub(super) fn guarded<T>(work: impl FnOnce() -> Result<T, redb::Error>) -> Result<T, StoreError> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|error| match error {
            // redb uses these kinds for a foreign or truncated file, and `RedbFile` for a bad sector.
            redb::Error::Io(error) if matches!(error.kind(), InvalidData | UnexpectedEof) => {
                StoreError::Damaged(error.to_string())
            }
            redb::Error::Io(error) => StoreError::Io(Arc::new(error)),
            redb::Error::PreviousIo => StoreError::Stopped,
            error @ redb::Error::UpgradeRequired(_) => unreadable(error.to_string()),
            other => StoreError::Damaged(other.to_string()),
        }),
        Err(panic) => Err(StoreError::Damaged(panic_text(panic.as_ref()))),
    }
}

/// Returns the error for an intact file in an unsupported format.
pub(super) fn unreadable(why: String) -> StoreError {
    StoreError::Io(Arc::new(io::Error::new(Unsupported, why)))
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied().or(panic.downcast_ref::<String>().map(String::as_str));
    format!("redb cannot parse it: {}", text.unwrap_or("no reason given"))
}
