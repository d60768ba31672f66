//! How requests, and the replicas that serve them, agree on the memory for a large row.

use crate::reply::{Failure, FailureCode};
use bytes::Bytes;
use rondel_spool::{RowBudget, RowCharge};

/// Begins the detail of a refusal by [`too_large`]. The size follows, in four little-endian bytes.
const TOO_LARGE: u8 = 0;

/// The largest row for which the sender of a read or a prepare has memory, in multiples of [`RowBudget::SMALL_BYTES`].
///
/// It travels in `Head::stand_in`, which these do not use otherwise. Release 0.1.6 sends no limit, and ignores one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RowLimit(pub(crate) u16);

/// The memory that a job may use.
#[derive(Debug, Default)]
pub struct JobMemory {
    /// Covers the job's message and its row together.
    pub(crate) charge: Option<RowCharge>,
    /// The client whose share is charged.
    pub(crate) client: u32,
    pub(crate) limit: RowLimit,
}

impl RowLimit {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const SMALL: Self = Self(1);

    pub(crate) fn of(charge: &RowCharge) -> Self {
        Self(u16::try_from(charge.row_bytes_max().div_ceil(RowBudget::SMALL_BYTES)).unwrap_or(u16::MAX))
    }

    pub(crate) fn allows(self, row_bytes: usize) -> bool {
        self == Self::NONE || row_bytes.div_ceil(RowBudget::SMALL_BYTES) <= self.0.into()
    }
}

impl JobMemory {
    /// The client of the replica writes and reads that clients' requests cause. A replica does not know whose they are.
    pub(crate) const REQUESTS: u32 = 1;

    /// Returns the most bytes that the job's message and row may have together.
    pub(crate) fn bytes_max(&self) -> usize {
        self.charge.as_ref().map_or(RowBudget::SMALL_BYTES, RowCharge::row_bytes_max)
    }
}

/// Returns the refusal of a request whose sender must first get the memory for this many bytes.
pub(crate) fn too_large(bytes: usize) -> Failure {
    let size = u32::try_from(bytes).unwrap_or(u32::MAX).to_le_bytes();
    Failure { code: FailureCode::Overloaded, detail: Bytes::from([&[TOO_LARGE][..], &size].concat()) }
}

/// Returns the size in a refusal by [`too_large`].
pub(crate) fn needed_bytes(failure: &Failure) -> Option<usize> {
    let (FailureCode::Overloaded, [TOO_LARGE, size @ ..]) = (failure.code, &failure.detail[..]) else {
        return None;
    };
    Some(u32::from_le_bytes(size.try_into().ok()?) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_for_size_names_a_size() {
        assert_eq!(needed_bytes(&too_large(5 << 20)), Some(5 << 20));
        assert_eq!(needed_bytes(&Failure::new(FailureCode::Overloaded)), None);
        assert_eq!(needed_bytes(&Failure::because(FailureCode::Overloaded, "queue")), None);
    }

    #[test]
    fn an_earlier_release_states_no_limit() {
        assert!(RowLimit::default().allows(usize::MAX));
        assert!(RowLimit::SMALL.allows(RowBudget::SMALL_BYTES));
        assert!(!RowLimit::SMALL.allows(RowBudget::SMALL_BYTES + 1));
    }
}
