//! Probe state: this node's probes in flight, and those that it relays for other members.

use rondel_proto::id::NodeId;
use std::{collections::BTreeSet, time::Instant};

/// A probe of one member: first direct, then also indirect through helpers.
#[derive(Debug)]
pub(super) struct Probe {
    pub(super) sequence: u64,
    pub(super) began: Instant,
    pub(super) stage: Stage,
    /// When the stage ends.
    pub(super) deadline: Instant,
}

#[derive(Debug)]
pub(super) enum Stage {
    /// Only the member itself has been pinged.
    Direct,
    /// Helpers have been asked too. Any reply from them, even a negative one, shows that this node's network works.
    Indirect {
        /// The helpers.
        asked: BTreeSet<NodeId>,
        /// The helpers that sent a negative acknowledgement.
        silent: BTreeSet<NodeId>,
    },
}

impl Probe {
    /// Records a helper's negative acknowledgement.
    pub(super) fn silent_for(&mut self, helper: NodeId) {
        if let Stage::Indirect { silent, .. } = &mut self.stage {
            silent.insert(helper);
        }
    }

    /// Returns the helpers that did not reply at all.
    pub(super) fn mute(&self) -> Vec<NodeId> {
        match &self.stage {
            Stage::Indirect { asked, silent } => asked.difference(silent).copied().collect(),
            Stage::Direct => Vec::new(),
        }
    }

    /// Returns the local health penalty for this failed probe: one per helper that did not reply, or one if there were
    /// no helpers.
    pub(super) fn blame(&self) -> usize {
        match &self.stage {
            Stage::Indirect { asked, .. } if !asked.is_empty() => self.mute().len(),
            _ => 1,
        }
    }
}

/// A probe on behalf of another member.
#[derive(Debug)]
pub(super) struct Relay {
    pub(super) origin: NodeId,
    pub(super) origin_sequence: u64,
    pub(super) target: NodeId,
    /// When the origin gets a negative acknowledgement.
    pub(super) deadline: Instant,
}
