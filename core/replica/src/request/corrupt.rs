//! The error by which a scan names a row that is corrupt, or too large to send.
//!
//! [`RequestError`] can't get a new variant, so the key is the end of a failure's detail.

use super::options::RequestError;
use crate::{
    reply::{Failure, FailureCode},
    vnode::oversized::is_unsendable,
};
use bytes::Bytes;
use rondel_proto::id::NodeId;

/// Precedes the key in the failure's detail.
const KEY_PREFIX: &[u8] = b"no quorum can read the row ";

impl RequestError {
    /// Returns the error of a scan that leaves out the row `key`, because too few of its replicas are intact, or
    /// because it exceeds [`MERGED_ITEM_BYTES_MAX`](super::MERGED_ITEM_BYTES_MAX).
    #[must_use]
    pub fn corrupt_row(partition: u16, key: &[u8]) -> Self {
        let failure = Failure { code: FailureCode::Corrupt, detail: [KEY_PREFIX, key].concat().into() };
        Self::Uncovered { partition, failure }
    }

    /// Returns the key of a [corrupt row](Self::corrupt_row). After such an error, a scan goes on with all other rows.
    #[must_use]
    pub fn corrupt_key(&self) -> Option<Bytes> {
        let Self::Uncovered { failure: Failure { code: FailureCode::Corrupt, detail }, .. } = self else {
            return None;
        };
        detail.starts_with(KEY_PREFIX).then(|| detail.slice(KEY_PREFIX.len()..))
    }

    /// Whether a request has failed because this node's row is corrupt.
    pub(super) fn is_corrupt_on(&self, node: NodeId) -> bool {
        let Self::Unmet { failures, .. } = self else { return false };
        failures.iter().any(|(of, failure)| *of == node && failure.code == FailureCode::Corrupt)
    }

    /// Whether a read has failed on a replica that is too large to send.
    pub(super) fn has_unsendable_replica(&self) -> bool {
        let Self::Unmet { failures, .. } = self else { return false };
        failures.iter().any(|(_, failure)| is_unsendable(failure))
    }

    /// Counts the nodes that have failed a request because their row is corrupt.
    pub(super) fn corrupt_replicas(&self) -> usize {
        let Self::Unmet { failures, .. } = self else { return 0 };
        failures.iter().filter(|(_, failure)| failure.code == FailureCode::Corrupt).count()
    }
}
