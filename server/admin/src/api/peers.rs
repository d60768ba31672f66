//! Peer discovery: `/peer`.

use rondel_core::membership::discovery::EmptyNode;
use serde::{Deserialize, Serialize};

/// What a node tells the peers that look for their cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum PeerState {
    /// The node has a cluster, or may have one.
    #[default]
    Occupied,
    /// The node has no cluster.
    Empty(#[serde(with = "EmptyNodeFields")] EmptyNode),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "EmptyNode")]
struct EmptyNodeFields {
    name: String,
    run: u64,
    may_found: bool,
    founder: Option<String>,
}
