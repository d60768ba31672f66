//! An index of the peers that may hold hints for each owner, so that a read does not visit every peer.

use super::PeerStatus;
use rondel_proto::id::NodeId;
use std::{collections::BTreeMap, time::Instant};

/// The peers for which [`PeerStatus::may_keep_for`] holds, by owner.
#[derive(Debug, Default)]
pub(crate) struct HintHolders {
    by_owner: BTreeMap<NodeId, Vec<NodeId>>,
    /// The peers that have come back and may not have reported all their hints since.
    unheard: Vec<NodeId>,
}

impl HintHolders {
    pub(crate) fn new(peers: &BTreeMap<NodeId, PeerStatus>, now: Instant) -> Self {
        let mut holders = Self::default();
        for (node, peer) in peers.iter().filter(|(_, peer)| peer.up) {
            if peer.may_have_unreported_hints(now) {
                holders.unheard.push(*node);
            } else {
                peer.hinted_nodes().for_each(|owner| holders.by_owner.entry(owner).or_default().push(*node));
            }
        }
        holders
    }

    /// Returns the peers that are up and may hold hints for `owner`.
    pub(crate) fn of(&self, owner: NodeId) -> impl Iterator<Item = NodeId> {
        self.by_owner.get(&owner).into_iter().flatten().chain(&self.unheard).copied()
    }
}
