//! Full merges of a node's store, which remove deleted and overwritten values from its disk.

use super::Operator;
use crate::store::FullMergeStats;

impl Operator<'_> {
    /// Starts a full merge of this node's store. One that is running starts over, so that it covers the latest deletes.
    pub fn start_full_merge(self) {
        self.0.shared.durable.start_full_merge();
    }

    /// Returns the progress of this node's full merges, or `None` if its storage backend has none.
    #[must_use]
    pub fn full_merge_stats(self) -> Option<FullMergeStats> {
        self.0.shared.durable.full_merge_stats()
    }
}
