//! Presumed hint holders: members that are down, and so can't say whether they hold hints for this node.
//!
//! While two or more members are down, a write may exist only on them. The node then presumes hints on each of them that has
//! not reported since its absence, unless gossip says that the member had none for it.
//!
//! For example, the rack of two owners fails, and the third owner and a fallback acknowledge a write. Their rack fails too,
//! and the first one returns. Its owners find no running member with hints, and must still not answer "not found".
//!
//! The rule misses a write that one node has acknowledged alone, if only that node is down, and hints that gossip had not
//! spread when their holder failed. It also has a cost. After a restart of the whole cluster no node remembers any gossip, so
//! reads of absent keys fail for as long as two members stay down.

use super::discovery::Reports;
use rondel_proto::id::NodeId;
use std::{collections::BTreeSet, time::Instant};

/// An acknowledged write is on this many nodes, so fewer members that are down cannot hide it.
const HIDING_MIN: usize = 2;

#[derive(Debug, Default)]
pub struct PresumedHolders {
    /// The last absence, until it is known that no member that is down hides a write from it.
    absence: Option<OpenAbsence>,
    /// Members that are down and may hold hints for this node in any range.
    nodes: BTreeSet<NodeId>,
}

impl PresumedHolders {
    /// Records an absence of this node. `resumed_at` is its end, if it was a stall.
    pub fn open_absence(&mut self, resumed_at: Option<Instant>) {
        let absence = self.absence.get_or_insert_default();
        absence.reported.clear();
        // Gossip from before the first of several stalls is outdated too.
        absence.resumed_at = absence.resumed_at.or(resumed_at);
    }

    /// Records that the node has all writes from its absences.
    pub fn close_absence(&mut self) {
        self.absence = None;
    }

    /// Applies the reports of a round. Returns whether a member is no longer presumed to hold hints.
    pub fn apply(&mut self, reports: &Reports, down: &[DownMember]) -> bool {
        let Some(OpenAbsence { reported, resumed_at }) = &mut self.absence else { return false };
        reported.extend(reports.iter().filter(|(_, report)| report.is_some()).map(|(node, _)| *node));

        let may_hold_hints = |member: &&DownMember| {
            let was_up_before_the_stall = resumed_at.is_some() && member.since >= *resumed_at;
            !reported.contains(&member.node) && (member.may_keep_hints || was_up_before_the_stall)
        };
        let mut nodes = BTreeSet::new();
        if down.len() >= HIDING_MIN {
            nodes.extend(down.iter().filter(may_hold_hints).map(|member| member.node));
        }
        // A member that is back counts until it has answered.
        nodes.extend(self.nodes.iter().filter(|node| matches!(reports.get(node), Some(None))));

        let has_dropped_one = !self.nodes.is_subset(&nodes);
        self.nodes = nodes;
        has_dropped_one
    }

    pub fn retain_members(&mut self, members: &[NodeId]) {
        self.nodes.retain(|node| members.contains(node));
    }

    pub fn nodes(&self) -> &BTreeSet<NodeId> {
        &self.nodes
    }
}

/// An absence during which members that are down now may have taken writes.
#[derive(Debug, Default)]
struct OpenAbsence {
    /// The members that have reported their hints since the absence.
    reported: BTreeSet<NodeId>,
    /// When this node resumed after a stall. Earlier gossip says nothing about the stall.
    resumed_at: Option<Instant>,
}

/// A member that is down.
#[derive(Debug, Clone, Copy)]
pub struct DownMember {
    pub node: NodeId,
    /// When this node saw it go down.
    pub since: Option<Instant>,
    /// Its last gossip named hints for this node, or no member that is up remembers any gossip of it.
    pub may_keep_hints: bool,
}
