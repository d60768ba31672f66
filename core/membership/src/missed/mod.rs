//! Staleness tracking: the writes to its own slots that this node may have missed.
//!
//! Only the node itself can know that it may have been absent. It becomes *possibly stale* when it starts,
//! stalls, hears that a peer marked it down, or sees a member go down or come up. [`MissedWrites`] combines the
//! [state machines](rondel_ring::missed) that track what follows under one lock.
//!
//! Its responses to reads say what it may lack, so that coordinators need not guess. Two owners that hang and resume together
//! have never seen each other down, and would otherwise deny a write that the third has acknowledged alone.

pub use rondel_ring::missed::{
    discovery::{HintReport, Round},
    presumed::DownMember,
};

use crate::ring::Arcs;
use parking_lot::Mutex;
use rondel_proto::id::NodeId;
use rondel_ring::missed::{
    comparisons::{ComparisonStart, PendingComparisons},
    discovery::{HintDiscovery, HintRanges, Reports},
    presumed::PresumedHolders,
};
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// After a process stall this long, peers may have marked this node down. It must stay below the failure detection
/// time.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// For at most this long after an absence, hints for this node are attributed to it.
const CATCH_UP_MAX: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub struct MissedWrites {
    /// The node is current, no hints are held for it, and all ranges are compared. A fast path, since every fetch
    /// checks.
    is_clear: AtomicBool,
    /// The node is possibly stale, or hints are held for it.
    is_behind: AtomicBool,
    started: Instant,
    is_first_run: bool,
    /// The time of the last tick, in milliseconds since startup.
    ran_ms: AtomicU64,
    known: Mutex<HintKnowledge>,
    /// Notified when the node becomes possibly stale.
    pub doubted: Notify,
}

#[derive(Debug)]
struct HintKnowledge {
    discovery: HintDiscovery,
    comparisons: PendingComparisons,
    presumed: PresumedHolders,
    /// When the last absence ended, until its hints have arrived.
    back_at: Option<Instant>,
    /// The members that were down in the last round of discovery.
    down: Vec<NodeId>,
}

impl HintKnowledge {
    /// Returns the reported or presumed hints of each member.
    fn hints(&self) -> impl Iterator<Item = (NodeId, HintRanges)> {
        let reported = self.discovery.hints();
        let presumed = self.presumed.nodes();
        let everywhere = |node: &NodeId| {
            let shared = reported.get(node).map_or(Arcs::NONE, |hints| hints.shared);
            (*node, HintRanges { arcs: Arcs::ALL, shared })
        };

        let certain = reported.iter().filter(|(node, _)| !presumed.contains(node));
        certain.map(|(node, hints)| (*node, *hints)).chain(presumed.iter().map(everywhere))
    }

    fn is_behind(&self) -> bool {
        self.discovery.is_possibly_stale() || self.hints().next().is_some()
    }

    fn uncompared(&self) -> Arcs {
        self.comparisons.after_absence.ranges
    }

    /// Requires anti-entropy in all ranges. Hints alone don't prove this node complete, since a fallback can lose them.
    fn mark_uncompared(&mut self) {
        self.comparisons.after_absence.add(Arcs::ALL);
    }
}

/// The staleness report that an owner attaches to a response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StalenessReport {
    /// The owner is possibly stale: it does not yet know which nodes hold hints for it.
    pub is_unsure: bool,
    /// The owner has not been compared with all other owners since its last absence.
    pub is_uncompared: bool,
    /// The nodes that hold hints for the owner in the key's range.
    pub keepers: Vec<NodeId>,
    /// The hints are for this owner only, so the other owners have the writes.
    pub is_alone: bool,
    /// That holds only for the first of `keepers`, which is down.
    pub is_alone_on_first: bool,
}

impl StalenessReport {
    /// Whether the other owners have the writes for which `holder` has hints.
    pub fn is_alone_on(&self, holder: NodeId) -> bool {
        self.is_alone || self.is_alone_on_first && self.keepers.first() == Some(&holder)
    }
}

impl MissedWrites {
    /// Creates the state at startup: possibly stale, unless this is the node's first run.
    pub fn new(now: Instant, first_run: bool) -> Self {
        let mut known = HintKnowledge {
            discovery: HintDiscovery::new(now, !first_run),
            comparisons: PendingComparisons::default(),
            presumed: PresumedHolders::default(),
            back_at: (!first_run).then_some(now),
            down: Vec::new(),
        };
        if !first_run {
            known.mark_uncompared();
            known.presumed.open_absence(None);
        }

        Self {
            is_clear: AtomicBool::new(first_run),
            is_behind: AtomicBool::new(!first_run),
            started: now,
            is_first_run: first_run,
            ran_ms: AtomicU64::new(0),
            known: Mutex::new(known),
            doubted: Notify::new(),
        }
    }

    /// Marks this node possibly stale.
    pub fn doubt(&self, now: Instant) {
        self.doubt_in(Arcs::ALL, now);
    }

    /// Marks this node possibly stale in these ranges, if there are any.
    pub fn doubt_in(&self, ranges: Arcs, now: Instant) {
        if ranges.is_empty() {
            return;
        }
        let mut known = self.known.lock();
        known.discovery.restart(ranges, now);
        self.publish(&mut known);
        self.doubted.notify_one();
    }

    /// Records that a member may have lost hints for this node.
    pub fn note_lost_hint_holder(&self) {
        let mut known = self.known.lock();
        known.mark_uncompared();
        self.publish(&mut known);
    }

    /// Records that the owner of `owned` has restarted, and no longer knows which replicas its writes had not reached.
    pub fn has_ended(&self, owned: Arcs) {
        self.known.lock().comparisons.after_peer_restart.add(owned);
    }

    /// Returns whether the node restarted within `within`, losing the state of its writes in flight.
    pub fn has_started_anew_within(&self, within: Duration, now: Instant) -> bool {
        !self.is_first_run && now.saturating_duration_since(self.started) < within
    }

    /// Records that the process is running, and detects stalls. The failure detector calls it regularly.
    pub fn tick(&self, now: Instant) {
        if self.has_stood_still(now) {
            self.doubt(now);
            self.known.lock().presumed.open_absence(Some(now));
        }
        self.ran_ms.store(self.ms(now), Ordering::Release);
    }

    fn has_stood_still(&self, now: Instant) -> bool {
        let since_ms = self.ms(now).saturating_sub(self.ran_ms.load(Ordering::Acquire));
        u128::from(since_ms) >= STALL_THRESHOLD.as_millis()
    }

    fn ms(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.started).as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the staleness report for `at`, or `None` if no missed write is known or suspected there.
    pub fn lacks(&self, at: Arcs, now: Instant) -> Option<StalenessReport> {
        let stood_still = self.has_stood_still(now);
        if self.is_clear.load(Ordering::Acquire) && !stood_still {
            return None;
        }
        let known = self.known.lock();
        let mut kept = Vec::from_iter(known.hints().filter(|(_, hints)| hints.arcs.overlaps(at)));
        // A coordinator reads from the holders that are up, so it matters most what one that is down has.
        kept.sort_by_key(|(node, _)| !known.down.contains(node));

        let is_unshared =
            |hints: &HintRanges| known.presumed.nodes().is_empty() && !hints.shared.overlaps(at);
        let is_alone = !kept.is_empty() && kept.iter().all(|(_, hints)| is_unshared(hints));
        let first_down = kept.first().filter(|(node, _)| known.down.contains(node));
        let lack = StalenessReport {
            is_unsure: stood_still || known.discovery.stale_ranges().overlaps(at),
            is_uncompared: known.uncompared().overlaps(at),
            keepers: kept.iter().map(|(node, _)| *node).collect(),
            is_alone,
            is_alone_on_first: !is_alone && first_down.is_some_and(|(_, hints)| is_unshared(hints)),
        };
        (lack != StalenessReport::default()).then_some(lack)
    }

    /// Returns the ranges in which a missed write is known or suspected.
    pub fn incomplete(&self, now: Instant) -> Arcs {
        if self.has_stood_still(now) {
            return Arcs::ALL;
        }

        let known = self.known.lock();
        let mut ranges = known.discovery.stale_ranges();
        ranges.add(known.uncompared());
        ranges.add(known.comparisons.after_peer_restart.ranges);
        known.hints().for_each(|(_, hints)| ranges.add(hints.arcs));
        ranges
    }

    /// Counts the times that this node may have missed writes. Returns `None` while it is possibly stale or hints for
    /// `at` are pending.
    pub fn times_away(&self, at: Arcs, now: Instant) -> Option<u64> {
        let may_lack = |lack: &StalenessReport| lack.is_unsure || !lack.keepers.is_empty();
        let known = self.lacks(at, now).is_none_or(|lack| !may_lack(&lack)).then(|| self.known.lock())?;
        Some(known.discovery.generation() + known.comparisons.after_absence.events)
    }

    /// Returns whether this node is possibly stale or hints are held for it.
    pub fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Acquire)
    }

    /// Whether hints from an absence of this node are still arriving.
    pub fn is_catching_up(&self, now: Instant) -> bool {
        self.known.lock().back_at.is_some_and(|back| now < back + CATCH_UP_MAX)
    }

    /// Returns whether this node is possibly stale.
    pub fn is_unsure(&self) -> bool {
        self.known.lock().discovery.is_possibly_stale()
    }

    /// Returns the hints for this node on members that are unavailable, or `None` while it is possibly stale.
    pub fn lacks_of(&self, is_away: impl Fn(NodeId) -> bool) -> Option<BTreeMap<NodeId, HintRanges>> {
        let known = self.known.lock();
        let away = known.hints().filter(|(keeper, _)| is_away(*keeper));
        (!known.discovery.is_possibly_stale()).then(|| away.collect())
    }

    /// Returns the ranges not compared with all other owners since the last absence.
    pub fn uncompared(&self) -> Arcs {
        self.known.lock().uncompared()
    }

    /// Begins a comparison with the other owners. Returns `None` if none is due, or while the
    /// node is possibly stale and so may still miss writes.
    pub fn to_compare(&self) -> Option<ComparisonStart> {
        let known = self.known.lock();
        known.comparisons.begin().filter(|_| !known.discovery.is_possibly_stale())
    }

    /// Records a comparison with all other owners after `since`, in all ranges but `except`.
    pub fn compared(&self, since: ComparisonStart, except: Arcs) {
        let mut known = self.known.lock();
        known.comparisons.finish(since, except);
        self.publish(&mut known);
    }

    /// Returns the next round of hint discovery, if one is needed.
    pub fn round(&self) -> Option<Round> {
        let known = self.known.lock();
        known.is_behind().then(|| known.discovery.next_round())
    }

    /// Returns the members that are known or presumed to hold hints for this node.
    pub fn hint_holders(&self) -> Vec<NodeId> {
        self.known.lock().hints().map(|(node, _)| node).collect()
    }

    /// Applies the reports of the members that are up; `None` is a member that did not respond. `down` lists all
    /// others.
    pub fn heard(&self, round: Round, reports: &Reports, down: &[DownMember], now: Instant) {
        let mut known = self.known.lock();
        known.down = down.iter().map(|member| member.node).collect();
        let was_down = known.discovery.apply(round, reports, now);
        if was_down {
            known.mark_uncompared();
            known.presumed.open_absence(None);
            known.back_at = Some(now);
        }

        // A member that is down may hold hints for this node. Ignoring it could make an acknowledged key read as absent.
        if known.discovery.is_current(round) && known.presumed.apply(reports, down) {
            // The member that is back may have the write as an owner, without a hint.
            known.mark_uncompared();
        }
        self.publish(&mut known);
    }

    /// Returns the last reports of the selected members: the ranges of their hints, and those that other owners share.
    pub fn reported_hints(&self, is_selected: impl Fn(NodeId) -> bool) -> BTreeMap<NodeId, (Arcs, Arcs)> {
        let known = self.known.lock();
        let selected = known.discovery.hints().iter().filter(|(node, _)| is_selected(**node));
        selected.map(|(node, hints)| (*node, (hints.arcs, hints.shared))).collect()
    }

    /// Restores what [`Self::reported_hints`] has returned in an earlier run.
    pub fn recall_hints(&self, hints: &BTreeMap<NodeId, (Arcs, Arcs)>) {
        let mut known = self.known.lock();
        for (node, (arcs, shared)) in hints {
            known.discovery.recall(*node, HintRanges { arcs: *arcs, shared: *shared });
        }
        self.publish(&mut known);
    }

    /// Discards the reports of former members.
    pub fn set_members(&self, members: &[NodeId]) {
        let mut known = self.known.lock();
        known.discovery.retain_members(members);
        known.presumed.retain_members(members);
        self.publish(&mut known);
    }

    fn publish(&self, known: &mut HintKnowledge) {
        let is_behind = known.is_behind();
        let is_clear = !is_behind && known.uncompared().is_empty();
        if !is_behind {
            known.back_at = None;
        }
        if is_clear {
            known.presumed.close_absence();
        }

        self.is_behind.store(is_behind, Ordering::Release);
        self.is_clear.store(is_clear, Ordering::Release);
    }
}

#[cfg(test)]
mod tests;
