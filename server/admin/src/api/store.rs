//! A node's full merges: `/v1/store/merge`.

use serde::{Deserialize, Serialize};

/// The progress of a node's full merges, which remove deleted and overwritten values from its disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullMerge {
    /// The name of the node.
    pub node: String,
    /// Whether one is requested or under way.
    pub running: bool,
    /// The size of the files that the running one has yet to rewrite. It is 0 until that has flushed the store.
    pub left_bytes: u64,
    /// The further free disk space that the node's merges wait for, or 0.
    pub lacking_bytes: u64,
    /// Full merges that have ended since the node started.
    pub completed: u64,
    /// The files that the last one could not rewrite. They may hold deleted values.
    pub retained_files: u64,
}
