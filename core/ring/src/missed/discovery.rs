//! Hint discovery: which members hold hints for this node, and whether that knowledge is current.
//!
//! A node that is *possibly stale* asks all members that are up in which ring ranges they hold hints for it. It stops being
//! possibly stale once all have answered twice. With bounded fallback lists, another member's failure or return concerns only
//! the partitions that list that member, and only their holders are asked.
//!
//! The node asks, because an unsolicited report could be outdated on arrival: its sender may have stored a hint since. A
//! member answers only if it considers the node up, and therefore sends it all later writes.

use crate::ring::Arcs;
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// A write that began while its coordinator considered this node down may leave a hint on a member that has already
/// answered. The coordinator then answers last, and the second round finds that hint.
pub const ROUNDS: u8 = 2;

/// The reports of a round. `None` stands for a member that is up and did not respond.
pub type Reports = BTreeMap<NodeId, Option<HintReport>>;

#[derive(Debug)]
pub struct HintDiscovery {
    /// The remaining rounds in which all members must report their hints.
    rounds_due: u8,
    /// The ranges in which the node is possibly stale while rounds are due.
    scope: Arcs,
    /// Counts the times that the node became possibly stale. A round of an earlier generation does not count.
    generation: u64,
    /// When the node last became possibly stale.
    stale_since: Instant,
    /// When the node last stopped being possibly stale, after asking all members.
    completed_at: Instant,
    /// The hints that members hold for this node. For members that are down, their last report.
    hints: BTreeMap<NodeId, HintRanges>,
}

impl HintDiscovery {
    pub fn new(now: Instant, is_possibly_stale: bool) -> Self {
        Self {
            rounds_due: if is_possibly_stale { ROUNDS } else { 0 },
            scope: Arcs::ALL,
            generation: 0,
            stale_since: now,
            completed_at: now,
            hints: BTreeMap::new(),
        }
    }

    /// Marks the node possibly stale in these ranges too, and starts the rounds again.
    pub fn restart(&mut self, ranges: Arcs, now: Instant) {
        self.scope = self.stale_ranges();
        self.scope.add(ranges);
        self.generation += 1;
        self.rounds_due = ROUNDS;
        self.stale_since = now;
    }

    /// Applies the reports of a round. Returns whether a member has considered this node down since the last complete
    /// discovery.
    pub fn apply(&mut self, round: Round, reports: &Reports, now: Instant) -> bool {
        let since_completion = now.saturating_duration_since(self.completed_at);
        let received = || reports.values().flatten();
        let was_down =
            received().any(|report| report.up_for.is_some_and(|up_for| up_for <= since_completion));
        let is_writing = received().any(|report| report.is_writing);
        if round.is_partial && (was_down || is_writing) {
            // A member has considered this node down, so members that were not asked may have too.
            self.restart(Arcs::ALL, now);
        }

        for (node, report) in reports {
            let Some(HintReport { arcs, shared, .. }) = *report else { continue };
            if arcs.is_empty() {
                self.hints.remove(node);
            } else {
                self.hints.insert(*node, HintRanges { arcs, shared });
            }
        }

        if self.is_current(round) && reports.values().all(Option::is_some) {
            self.rounds_due = if is_writing { ROUNDS } else { self.rounds_due.saturating_sub(1) };
            if self.rounds_due == 0 && !round.is_partial {
                self.completed_at = now;
            }
        }
        was_down
    }

    pub fn recall(&mut self, node: NodeId, hints: HintRanges) {
        self.hints.entry(node).or_insert(hints);
    }

    pub fn retain_members(&mut self, members: &[NodeId]) {
        self.hints.retain(|node, _| members.contains(node));
    }

    pub fn next_round(&self) -> Round {
        Round {
            generation: self.generation,
            since: self.stale_since,
            scope: self.stale_ranges(),
            is_partial: false,
        }
    }

    /// Whether a round began after the node last became possibly stale.
    pub fn is_current(&self, round: Round) -> bool {
        round.generation == self.generation
    }

    pub fn is_possibly_stale(&self) -> bool {
        self.rounds_due > 0
    }

    /// Returns the ranges in which the node is possibly stale.
    pub fn stale_ranges(&self) -> Arcs {
        if self.is_possibly_stale() { self.scope } else { Arcs::NONE }
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    pub fn hints(&self) -> &BTreeMap<NodeId, HintRanges> {
        &self.hints
    }
}

/// A round of hint discovery among the members that are up.
#[derive(Debug, Clone, Copy)]
pub struct Round {
    generation: u64,
    /// When the node last became possibly stale.
    pub since: Instant,
    /// The ranges in which the node is possibly stale.
    pub scope: Arcs,
    /// Only the possible hint holders of `scope` are asked, and the known ones.
    pub is_partial: bool,
}

impl Round {
    /// Whether the node has had no new reason for doubt since `earlier` began, so that its reports still count.
    pub fn continues(self, earlier: Self) -> bool {
        self.generation == earlier.generation && self.scope == earlier.scope
    }
}

/// A member's report in a round.
#[derive(Debug, Clone, Copy)]
pub struct HintReport {
    /// The ranges in which it holds hints for this node.
    pub arcs: Arcs,
    /// The ranges in which one write may be hinted for several owners.
    pub shared: Arcs,
    /// It has writes in flight that began while it considered this node down.
    pub is_writing: bool,
    /// The time since it saw this node come back up, if it had considered it down.
    pub up_for: Option<Duration>,
}

/// The ranges in which a member holds hints for this node.
#[derive(Debug, Clone, Copy)]
pub struct HintRanges {
    pub arcs: Arcs,
    /// The ranges in which the same writes may also be hinted for other owners.
    pub shared: Arcs,
}
