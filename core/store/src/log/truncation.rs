//! Detects that another program has truncated a segment in use, as `logrotate` does with `copytruncate`.
//!
//! The file's length proves nothing, because the next write extends it again and leaves a hole. So the check reads back
//! the last bytes that were acknowledged, which are normally in the page cache.

use super::segment::{COPIES_AT, RECORDS_AT, SegmentFile};
use crate::StoreError;
use std::{io, path::PathBuf};

/// The end of a seal, from its kind on. Like the start of a header, it is never all zeroes.
const PROBE_BYTES: usize = 9;

/// A segment of a running store has lost its contents.
#[derive(Debug, thiserror::Error)]
#[error("{} was truncated while in use; keep log rotation away from the data directory", .0.display())]
pub(crate) struct TruncatedError(PathBuf);

impl From<TruncatedError> for StoreError {
    fn from(error: TruncatedError) -> Self {
        Self::Damaged(error.to_string())
    }
}

impl SegmentFile {
    /// Fails if the file was cut before `end`, the offset after one of its groups or after its header. Blocks.
    pub(crate) fn check_reaches(&self, end: u64) -> Result<(), TruncatedError> {
        let is_truncated = match end {
            RECORDS_AT => COPIES_AT.into_iter().all(|at| self.is_hole(at)),
            _ => self.is_hole(end - PROBE_BYTES as u64),
        };
        if is_truncated { Err(TruncatedError(self.path().to_owned())) } else { Ok(()) }
    }

    fn is_hole(&self, at: u64) -> bool {
        let mut probe = [0; PROBE_BYTES];
        match self.bytes.read_at(at, &mut probe) {
            Ok(()) => probe == [0; PROBE_BYTES],
            // A bad sector is no reason to stop.
            Err(error) => error.kind() == io::ErrorKind::UnexpectedEof,
        }
    }
}
