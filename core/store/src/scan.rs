//! Range scans that skip values. A value pointer has its row's `n_val` and digest, which is all that many scans need.
//!
//! Handoff and anti-entropy therefore read only the values that differ. Reads and the scrubber find corruption in the
//! others.

use crate::{RowKey, Slice};
use bytes::Bytes;
use std::sync::Arc;

/// Decides from a row's `n_val` and digest whether [`Store::scan`](crate::Store::scan) must read its value.
pub type ValueFilter = Arc<dyn Fn(u8, u64) -> bool + Send + Sync>;

/// One page of [`Store::scan`](crate::Store::scan), in key order.
#[derive(Debug, Clone, Default)]
pub struct ScanSlice {
    /// The rows.
    pub rows: Vec<(RowKey, ScannedRow)>,
    /// Whether the scan is complete. If not, the next slice resumes after the last row.
    pub end: bool,
}

/// What a scan returns for one row.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a value is either read or skipped")]
pub enum ScannedRow {
    /// The encoded row.
    Value(Bytes),
    /// The fields of the row's value pointer. They do not prove that the value is intact.
    Skipped {
        /// The row's replication factor.
        n_val: u8,
        /// The digest with which the row was written.
        digest: u64,
    },
}

impl ScanSlice {
    /// Returns the rows whose values were read.
    pub(crate) fn into_values(self) -> Slice {
        let rows = self.rows.into_iter().filter_map(|(at, row)| match row {
            ScannedRow::Value(value) => Some((at, value)),
            ScannedRow::Skipped { .. } => None,
        });
        Slice { rows: rows.collect(), end: self.end }
    }
}

impl From<Slice> for ScanSlice {
    fn from(Slice { rows, end }: Slice) -> Self {
        Self { rows: rows.into_iter().map(|(at, value)| (at, ScannedRow::Value(value))).collect(), end }
    }
}
