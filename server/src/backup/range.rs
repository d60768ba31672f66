//! The ranges of the ring that a backup reads in parallel, and their cursors.
//!
//! A range has its objects and then its CRDTs, each in ring order. So its last key is a cursor that any node
//! understands, also after a ring split. Gaps and damaged keys precede the rows that follow them, so a resumed range
//! hides neither.

use super::{Holds, Row};
use rondel_core::request::ScanPlan;
use serde::{Deserialize, Serialize};

/// The unread rows of one range of the ring. Objects come first and then CRDTs, each in ring order, so the last row that
/// was read is all that a node needs to resume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingRange {
    pub(super) index: u16,
    /// Whether the last row was a CRDT.
    #[serde(default)]
    pub(super) past_objects: bool,
    /// The key of the last row. Empty at the start.
    #[serde(default)]
    pub(super) after: Vec<u8>,
}

impl RingRange {
    /// Returns the ranges that together cover the ring.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..ScanPlan::RANGES).map(|index| Self { index, past_objects: false, after: Vec::new() })
    }

    /// Excludes `row` and all rows before it.
    pub fn advance(&mut self, row: &Row) {
        self.past_objects = row.holds != Holds::Object;
        row.row[..].clone_into(&mut self.after);
    }
}
