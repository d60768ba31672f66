//! What keeps garbage collection and pruning from making progress on this node.

use crate::{dispatch::LongHistory, gc::pruning, node::Operator};
use rondel_proto::id::NodeId;

/// The obstacles that the last pass of garbage collection has met on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CollectionStatus {
    /// The members that are down, and the removed ones that may still hand off data.
    pub blocked_by: Vec<NodeId>,
    /// Whether a current or recent cluster link prevents folding.
    pub is_linked: bool,
    /// The item with the most history to prune or fold, if that is unusually much.
    pub longest_history: Option<LongHistory>,
}

impl Operator<'_> {
    /// Returns what holds up garbage collection in the partitions whose first slot this node owns.
    #[must_use]
    pub fn collection_status(self) -> CollectionStatus {
        let shared = &self.0.shared;
        let (.., blocked_by) = shared.gc.progress.figures();
        CollectionStatus {
            blocked_by,
            is_linked: shared.topology().is_some_and(|topology| !pruning::may_fold(shared, &topology)),
            longest_history: shared.gc.progress.longest_history().clone(),
        }
    }
}
