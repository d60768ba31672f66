//! Staleness tracking: the writes to its own slots that this node may have missed (docs/protocols.md §2).
//!
//! Only the node itself can know that it may have been absent. It becomes *possibly stale* (in doubt) when it starts,
//! stalls, hears that a peer marked it down, or sees a member go down or come up. It then asks all members that are up
//! in which ring ranges they hold hints for it, and is catching up there until they are delivered. It stops being
//! possibly stale once all have answered twice.
//!
//! With bounded fallback lists, another member's failure or return makes the node possibly stale only in the partitions
//! that list that member, and only their holders are asked.
//!
//! Hints can be lost. A node that was marked down, or hears of a possible loss of hints, is therefore also *uncompared*
//! until anti-entropy has compared its partitions with all other owners that are up.
//!
//! A member that is down cannot be asked. While two or more are, a write may exist only on them. The node then *presumes*
//! hints on each of them that it has not heard since its absence, unless gossip says that the member had none for it.
//!
//! Writes that a member had in flight when it stopped exist only on the replicas that acknowledged them. Reads find
//! them, since they ask several owners. Coverage queries treat this node as incomplete until the same comparison has
//! run.

use crate::{
    mutant::{HealMutant, Mutants, RecoveryMutant},
    ring::Arcs,
};
use rondel_proto::id::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// After a process stall this long, peers may have marked this node down. It must stay below the failure detection
/// time.
const STILL_MAX: Duration = Duration::from_secs(1);
/// A write that began while its coordinator considered this node down may leave a hint on a member that has already
/// answered. The coordinator then answers last, and the second round finds that hint.
const ROUNDS: u8 = 2;
/// An acknowledged write is on this many nodes, so fewer members that are down cannot hide it.
const HIDING_MIN: usize = 2;
/// For at most this long after an absence, hints for this node are attributed to it.
const CATCH_UP_MAX: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(crate) struct Missed {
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
    /// Mutant: rely on hints alone, and never become uncompared.
    trusts_hints: bool,
    /// Mutant: assume that members that are down hold no hints.
    trusts_silence: bool,
    /// Notified when the node becomes possibly stale.
    pub(crate) doubted: Notify,
}

#[derive(Debug)]
struct HintKnowledge {
    /// The remaining rounds in which all members must report their hints.
    rounds_due: u8,
    /// The ranges in which the node is possibly stale while rounds are due.
    scope: Arcs,
    /// Counts the times that the node became possibly stale. A round that began before the latest does not count.
    doubts: u64,
    since: Instant,
    /// When the node last stopped being possibly stale, after asking all members.
    sure_at: Instant,
    /// The hints that members hold for this node. For members that are down, their last report.
    kept: BTreeMap<NodeId, Owed>,
    /// Counts the events that may have cost this node writes without a hint: its own absences, and lost hints.
    absences: u64,
    /// The ranges not compared with all other owners since the last such event.
    uncompared: Arcs,
    /// Counts restarts of other members.
    ended: u64,
    /// The ranges of restarted members that have not been compared since.
    unreached: Arcs,
    /// The last absence, until it is known that no member that is down hides a write from it.
    unsettled: Option<Unsettled>,
    /// Members that are down and may hold hints for this node in any range.
    presumed: BTreeSet<NodeId>,
    /// When the last absence ended, until its hints have arrived.
    back_at: Option<Instant>,
}

/// An absence during which members that are down now may have taken writes.
#[derive(Debug, Default)]
struct Unsettled {
    /// The members that have reported their hints since the absence.
    answered: BTreeSet<NodeId>,
    /// When this node resumed after a stall. Earlier gossip says nothing about the stall.
    resumed_at: Option<Instant>,
}

/// A member that is down.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Down {
    pub(crate) node: NodeId,
    /// When this node saw it go down.
    pub(crate) since: Option<Instant>,
    /// Its last gossip named hints for this node, or no member that is up remembers any gossip of it.
    pub(crate) may_keep_hints: bool,
}

impl HintKnowledge {
    fn doubt(&mut self, ranges: Arcs, now: Instant) {
        if self.rounds_due == 0 {
            self.scope = Arcs::NONE;
        }
        self.scope.add(ranges);
        self.doubts += 1;
        (self.rounds_due, self.since) = (ROUNDS, now);
    }

    /// Returns the reported or presumed hints of each member.
    fn owed(&self) -> impl Iterator<Item = (NodeId, Owed)> {
        let named = self.kept.iter().filter(|(node, _)| !self.presumed.contains(node));
        let shared = |node| self.kept.get(node).map_or(Arcs::NONE, |owed| owed.shared);
        let presumed =
            self.presumed.iter().map(move |node| (*node, Owed { arcs: Arcs::ALL, shared: shared(node) }));
        named.map(|(node, owed)| (*node, *owed)).chain(presumed)
    }

    fn is_behind(&self) -> bool {
        self.rounds_due > 0 || self.owed().next().is_some()
    }
}

/// The ranges in which a member holds hints for this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Owed {
    pub(crate) arcs: Arcs,
    /// The ranges in which the same writes may also be hinted for other owners.
    pub(crate) shared: Arcs,
}

/// A snapshot of the counters of absences and member restarts, taken before a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Absence {
    absences: u64,
    ended: u64,
}

/// The staleness report that an owner attaches to a response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Lack {
    /// The owner is possibly stale: it does not yet know which nodes hold hints for it.
    pub(crate) is_unsure: bool,
    /// The owner has not been compared with all other owners since its last absence.
    pub(crate) is_uncompared: bool,
    /// The nodes that hold hints for the owner in the key's range.
    pub(crate) keepers: Vec<NodeId>,
    /// The hints are for this owner only, so the other owners have the writes.
    pub(crate) is_alone: bool,
}

/// A round of hint discovery among the members that are up.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Round {
    doubts: u64,
    /// When the node last became possibly stale.
    pub(crate) since: Instant,
    /// The ranges in which the node is possibly stale.
    pub(crate) scope: Arcs,
    /// Only the possible hint holders of `scope` are asked, and the known ones.
    pub(crate) is_partial: bool,
}

/// A member's report in a round.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Keeps {
    /// The ranges in which it holds hints for this node.
    pub(crate) arcs: Arcs,
    /// The ranges in which one write may be hinted for several owners.
    pub(crate) shared: Arcs,
    /// It has writes in flight that began while it considered this node down.
    pub(crate) is_writing: bool,
    /// The time since it saw this node come back up, if it had considered it down.
    pub(crate) up_for: Option<Duration>,
}

impl Missed {
    /// Creates the state at startup: possibly stale, unless this is the node's first run.
    pub(crate) fn new(now: Instant, first_run: bool, mutants: Mutants) -> Self {
        let rounds_due = if first_run { 0 } else { ROUNDS };
        let trusts_hints = mutants.has_heal(HealMutant::TrustHints);
        let uncompared = if first_run || trusts_hints { Arcs::NONE } else { Arcs::ALL };
        let (since, sure_at, kept) = (now, now, BTreeMap::new());
        let (absences, ended, unreached) = (0, 0, Arcs::NONE);
        let (unsettled, back_at) = (!first_run).then(|| (Unsettled::default(), now)).unzip();
        let presumed = BTreeSet::new();
        let known = HintKnowledge {
            rounds_due,
            scope: Arcs::ALL,
            doubts: 0,
            since,
            sure_at,
            kept,
            absences,
            uncompared,
            ended,
            unreached,
            unsettled,
            presumed,
            back_at,
        };
        Self {
            is_clear: AtomicBool::new(first_run),
            is_behind: AtomicBool::new(!first_run),
            started: now,
            is_first_run: first_run,
            ran_ms: AtomicU64::new(0),
            known: Mutex::new(known),
            trusts_hints,
            trusts_silence: trusts_hints || mutants.has_recovery(RecoveryMutant::TrustSilentMembers),
            doubted: Notify::new(),
        }
    }

    /// Marks this node possibly stale.
    pub(crate) fn doubt(&self, now: Instant) {
        self.doubt_in(Arcs::ALL, now);
    }

    /// Marks this node possibly stale in these ranges, if there are any.
    pub(crate) fn doubt_in(&self, ranges: Arcs, now: Instant) {
        if ranges.is_empty() {
            return;
        }
        let mut known = self.lock();
        known.doubt(ranges, now);
        self.publish(&mut known);
        self.doubted.notify_one();
    }

    /// Records that a member may have lost hints for this node.
    pub(crate) fn lost_a_keeper(&self) {
        let mut known = self.lock();
        self.be_uncompared(&mut known);
        self.publish(&mut known);
    }

    /// Records that the owner of `owned` has restarted, and no longer knows which replicas its writes had not reached.
    pub(crate) fn has_ended(&self, owned: Arcs) {
        let mut known = self.lock();
        known.ended += 1;
        known.unreached.add(owned);
    }

    /// Returns the ranges in which this node may lack writes that restarted members had in flight.
    pub(crate) fn unreached(&self) -> Arcs {
        self.lock().unreached
    }

    fn be_uncompared(&self, known: &mut HintKnowledge) {
        if !self.trusts_hints {
            known.absences += 1;
            known.uncompared = Arcs::ALL;
        }
    }

    /// Returns whether the node restarted within `within`, losing the state of its writes in flight.
    pub(crate) fn has_started_anew_within(&self, within: Duration, now: Instant) -> bool {
        !self.is_first_run && now.saturating_duration_since(self.started) < within
    }

    /// Records that the process is running, and detects stalls. The failure detector calls it regularly.
    pub(crate) fn tick(&self, now: Instant) {
        if self.has_stood_still(now) {
            self.doubt(now);
            let mut known = self.lock();
            // An earlier absence that is still unsettled keeps its beginning.
            let unsettled = known.unsettled.get_or_insert_default();
            unsettled.answered.clear();
            unsettled.resumed_at.get_or_insert(now);
        }
        self.ran_ms.store(self.ms(now), Ordering::Release);
    }

    fn has_stood_still(&self, now: Instant) -> bool {
        let since_ms = self.ms(now).saturating_sub(self.ran_ms.load(Ordering::Acquire));
        u128::from(since_ms) >= STILL_MAX.as_millis()
    }

    fn ms(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.started).as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the staleness report for `at`, or `None` if no missed write is known or suspected there.
    pub(crate) fn lacks(&self, at: Arcs, now: Instant) -> Option<Lack> {
        let stood_still = self.has_stood_still(now);
        if self.is_clear.load(Ordering::Acquire) && !stood_still {
            return None;
        }
        let known = self.lock();
        let kept = || known.owed().filter(|(_, owed)| owed.arcs.overlaps(at));
        let lack = Lack {
            is_unsure: stood_still || known.rounds_due > 0 && known.scope.overlaps(at),
            is_uncompared: known.uncompared.overlaps(at),
            keepers: kept().map(|(node, _)| node).collect(),
            is_alone: known.presumed.is_empty()
                && kept().next().is_some()
                && !kept().any(|(_, owed)| owed.shared.overlaps(at)),
        };
        (lack != Lack::default()).then_some(lack)
    }

    /// Counts the times that this node may have missed writes. Returns `None` while it is possibly stale or hints for
    /// `at` are pending.
    pub(crate) fn times_away(&self, at: Arcs, now: Instant) -> Option<u64> {
        let may_lack = |lack: &Lack| lack.is_unsure || !lack.keepers.is_empty();
        let known = self.lacks(at, now).is_none_or(|lack| !may_lack(&lack)).then(|| self.lock())?;
        Some(known.doubts + known.absences)
    }

    /// Returns whether this node is possibly stale or hints are held for it.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Acquire)
    }

    /// Whether hints from an absence of this node are still arriving.
    pub(crate) fn is_catching_up(&self, now: Instant) -> bool {
        self.lock().back_at.is_some_and(|back| now < back + CATCH_UP_MAX)
    }

    /// Returns whether this node is possibly stale.
    pub(crate) fn is_unsure(&self) -> bool {
        self.lock().rounds_due > 0
    }

    /// Returns the hints for this node on members that are unavailable, or `None` while it is possibly stale.
    pub(crate) fn lacks_of(&self, is_away: impl Fn(NodeId) -> bool) -> Option<BTreeMap<NodeId, Owed>> {
        let known = self.lock();
        let away = known.owed().filter(|(keeper, _)| is_away(*keeper));
        (known.rounds_due == 0).then(|| away.collect())
    }

    /// Returns the ranges not compared with all other owners since the last absence.
    pub(crate) fn uncompared(&self) -> Arcs {
        self.lock().uncompared
    }

    /// Returns the absence that a comparison starting now would resolve. Returns `None` if none is due, or while the
    /// node is possibly stale and so may still miss writes.
    pub(crate) fn to_compare(&self) -> Option<Absence> {
        let known = self.lock();
        let is_due = !known.uncompared.is_empty() || !known.unreached.is_empty();
        let HintKnowledge { absences, ended, .. } = *known;
        (known.rounds_due == 0 && is_due).then_some(Absence { absences, ended })
    }

    /// Records a comparison with all other owners after `since`, in all ranges but `except`.
    pub(crate) fn compared(&self, since: Absence, except: Arcs) {
        let mut known = self.lock();
        if known.absences == since.absences {
            known.uncompared = known.uncompared.and(except);
            self.publish(&mut known);
        }
        if known.ended == since.ended {
            known.unreached = known.unreached.and(except);
        }
    }

    /// Returns the next round of hint discovery, if one is needed.
    pub(crate) fn round(&self) -> Option<Round> {
        let known = self.lock();
        let scope = if known.rounds_due > 0 { known.scope } else { Arcs::NONE };
        known.is_behind().then_some(Round {
            doubts: known.doubts,
            since: known.since,
            scope,
            is_partial: false,
        })
    }

    /// Returns the members that are known or presumed to hold hints for this node.
    pub(crate) fn hint_holders(&self) -> Vec<NodeId> {
        self.lock().owed().map(|(node, _)| node).collect()
    }

    /// Applies the reports of the members that are up; `None` is a member that did not respond. `down` lists all
    /// others.
    pub(crate) fn heard(
        &self,
        round: Round,
        answers: &BTreeMap<NodeId, Option<Keeps>>,
        down: &[Down],
        now: Instant,
    ) {
        let mut known = self.lock();
        let sure_for = now.saturating_duration_since(known.sure_at);
        let was_down = answers.values().flatten().any(|keeps| keeps.up_for.is_some_and(|it| it <= sure_for));
        let is_writing = answers.values().flatten().any(|keeps| keeps.is_writing);
        if round.is_partial && (was_down || is_writing) {
            // A member has considered this node down, so members that were not asked may have too.
            known.doubt(Arcs::ALL, now);
        }
        if was_down {
            self.be_uncompared(&mut known);
            known.unsettled.get_or_insert_default().answered.clear();
            known.back_at = Some(now);
        }
        if round.doubts == known.doubts {
            self.presume(&mut known, answers, down);
        }
        for (node, keeps) in answers {
            match keeps {
                Some(keeps) if keeps.arcs.is_empty() => drop(known.kept.remove(node)),
                Some(Keeps { arcs, shared, .. }) => {
                    known.kept.insert(*node, Owed { arcs: *arcs, shared: *shared });
                }
                None => {}
            }
        }
        if round.doubts == known.doubts && answers.values().all(Option::is_some) {
            known.rounds_due = if is_writing { ROUNDS } else { known.rounds_due.saturating_sub(1) };
            if known.rounds_due == 0 && !round.is_partial {
                known.sure_at = now;
            }
        }
        self.publish(&mut known);
    }

    fn presume(&self, known: &mut HintKnowledge, answers: &BTreeMap<NodeId, Option<Keeps>>, down: &[Down]) {
        let Some(Unsettled { answered, resumed_at }) =
            known.unsettled.as_mut().filter(|_| !self.trusts_silence)
        else {
            return;
        };
        answered.extend(answers.iter().filter(|(_, keeps)| keeps.is_some()).map(|(node, _)| *node));
        let may_keep = |down: &&Down| {
            let was_up_before_the_stall = resumed_at.is_some() && down.since >= *resumed_at;
            !answered.contains(&down.node) && (down.may_keep_hints || was_up_before_the_stall)
        };
        let keepers = down.iter().filter(may_keep).map(|down| down.node);
        let mut presumed: BTreeSet<NodeId> = keepers.filter(|_| down.len() >= HIDING_MIN).collect();
        // A member that is back counts until it has answered.
        presumed.extend(known.presumed.iter().filter(|node| matches!(answers.get(node), Some(None))));
        if !known.presumed.is_subset(&presumed) {
            // The member that is back may have the write as an owner, without a hint.
            self.be_uncompared(known);
        }
        known.presumed = presumed;
    }

    /// Discards the reports of former members.
    pub(crate) fn set_members(&self, members: &[NodeId]) {
        let mut known = self.lock();
        known.kept.retain(|node, _| members.contains(node));
        known.presumed.retain(|node| members.contains(node));
        self.publish(&mut known);
    }

    fn publish(&self, known: &mut HintKnowledge) {
        let is_behind = known.is_behind();
        if !is_behind {
            known.back_at = None;
            known.unsettled.take_if(|_| known.uncompared.is_empty());
        }
        self.is_behind.store(is_behind, Ordering::Release);
        self.is_clear.store(!is_behind && known.uncompared.is_empty(), Ordering::Release);
    }

    fn lock(&self) -> MutexGuard<'_, HintKnowledge> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::{Bits, Partition};

    fn now() -> Instant {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async { crate::env::Env::production().now() })
    }

    fn arcs(partition: u16) -> Arcs {
        Arcs::of(Partition::at(partition, Bits::DEFAULT).unwrap())
    }

    const NOTHING: Option<Keeps> =
        Some(Keeps { arcs: Arcs::NONE, shared: Arcs::NONE, is_writing: false, up_for: None });
    const WRITING: Option<Keeps> = Some(Keeps { is_writing: true, ..NOTHING.unwrap() });

    fn hears(missed: &Missed, answers: [Option<Keeps>; 2]) {
        let round = missed.round().expect("there is something to ask");
        missed.heard(round, &(1..).map(NodeId).zip(answers).collect(), &[], now());
    }

    #[test]
    fn a_doubt_ends_when_everybody_has_answered_twice_since() {
        let now = now();
        let missed = Missed::new(now, true, Mutants::default());
        let is_unsure = || missed.lacks(arcs(0), now).is_some_and(|lack| lack.is_unsure);
        assert!(!is_unsure() && missed.round().is_none());
        missed.doubt(now);
        for answers in [[NOTHING, None], [NOTHING, NOTHING], [NOTHING, WRITING], [NOTHING, NOTHING]] {
            hears(&missed, answers);
            assert!(is_unsure());
        }
        let asked_before = missed.round().unwrap();
        missed.doubt(now);
        for _ in 0..3 {
            missed.heard(asked_before, &BTreeMap::from([(NodeId(1), NOTHING)]), &[], now);
        }
        assert!(is_unsure(), "they were asked before the last doubt");
        hears(&missed, [NOTHING, NOTHING]);
        hears(&missed, [NOTHING, NOTHING]);
        assert!(!is_unsure() && missed.round().is_none());
    }

    #[test]
    fn a_doubt_about_some_ranges_spares_the_others_until_a_member_reports_an_absence() {
        let now = now();
        let missed = Missed::new(now, true, Mutants::default());
        let unsure = || [3, 5].map(|at| missed.lacks(arcs(at), now).is_some_and(|lack| lack.is_unsure));
        let hears = |keeps| {
            let round = Round { is_partial: true, ..missed.round().unwrap() };
            missed.heard(round, &BTreeMap::from([(NodeId(1), keeps)]), &[], now);
        };
        missed.doubt_in(arcs(5), now);
        assert_eq!(unsure(), [false, true]);
        [NOTHING, NOTHING].into_iter().for_each(hears);
        missed.doubt_in(arcs(3), now);
        assert_eq!(unsure(), [true, false]);
        hears(Some(Keeps { up_for: Some(Duration::ZERO), ..NOTHING.unwrap() }));
        assert_eq!((unsure(), missed.round().unwrap().scope), ([true, true], Arcs::ALL));
    }

    /// Reads are unaffected, since an acknowledged write is on more than one node.
    #[test]
    fn what_an_ended_member_had_under_way_is_lacked_by_listings_until_all_is_compared() {
        let now = now();
        let missed = Missed::new(now, true, Mutants::default());
        assert!(missed.to_compare().is_none());
        missed.has_ended(arcs(3));
        assert!(missed.lacks(arcs(3), now).is_none() && missed.uncompared().is_empty());
        assert!(missed.unreached().overlaps(arcs(3)) && !missed.unreached().overlaps(arcs(5)));
        let before = missed.to_compare().unwrap();
        missed.has_ended(arcs(5));
        missed.compared(before, Arcs::NONE);
        assert!(missed.unreached().overlaps(arcs(3)), "another one has ended since");
        missed.compared(missed.to_compare().unwrap(), arcs(5));
        assert!(!missed.unreached().overlaps(arcs(3)) && missed.unreached().overlaps(arcs(5)));
        missed.compared(missed.to_compare().unwrap(), Arcs::NONE);
        assert!(missed.to_compare().is_none());
    }

    #[test]
    fn what_a_member_keeps_is_lacked_until_it_says_that_it_keeps_nothing_there() {
        let now = now();
        let missed = Missed::new(now, false, Mutants::default());
        let keeps = |partition| Some(Keeps { arcs: arcs(partition), ..NOTHING.unwrap() });
        hears(&missed, [keeps(3), NOTHING]);
        hears(&missed, [keeps(3), keeps(5)]);
        missed.compared(missed.to_compare().unwrap(), Arcs::NONE);
        let keepers = |partition| missed.lacks(arcs(partition), now).map(|lack| lack.keepers);
        assert_eq!(
            [keepers(3), keepers(5), keepers(4)],
            [Some(vec![NodeId(1)]), Some(vec![NodeId(2)]), None]
        );
        hears(&missed, [NOTHING, None]);
        assert_eq!([keepers(3), keepers(5)], [None, Some(vec![NodeId(2)])]);
        missed.set_members(&[NodeId(1)]);
        assert_eq!(keepers(5), None);
    }

    #[test]
    fn what_a_member_keeps_for_this_node_alone_is_told_apart() {
        let now = now();
        let missed = Missed::new(now, true, Mutants::default());
        missed.doubt(now);
        let mut both = arcs(3);
        both.add(arcs(5));
        let keeps = Keeps { arcs: both, shared: arcs(5), ..NOTHING.unwrap() };
        hears(&missed, [Some(keeps), NOTHING]);
        hears(&missed, [Some(keeps), NOTHING]);
        let is_alone = |partition| missed.lacks(arcs(partition), now).map(|lack| lack.is_alone);
        assert_eq!([3, 5, 7].map(is_alone), [Some(true), Some(false), None]);
        hears(&missed, [Some(keeps), Some(Keeps { shared: arcs(3), ..keeps })]);
        assert_eq!([3, 5].map(is_alone), [Some(false); 2]);
    }

    #[test]
    fn whom_somebody_took_for_down_is_uncompared_until_all_have_been_compared_after_the_doubt() {
        let began = now();
        let missed = Missed::new(began, true, Mutants::default());
        let is_uncompared =
            |partition| missed.lacks(arcs(partition), began).is_some_and(|it| it.is_uncompared);
        let hears = |up_for, seconds| {
            let answers = BTreeMap::from([(NodeId(1), Some(Keeps { up_for, ..NOTHING.unwrap() }))]);
            missed.heard(missed.round().unwrap(), &answers, &[], began + Duration::from_secs(seconds));
        };
        missed.doubt(began);
        hears(Some(Duration::from_secs(11)), 10);
        assert!(!is_uncompared(0), "that was before");
        hears(Some(Duration::from_secs(3)), 10);
        assert!(is_uncompared(0));
        let before = missed.to_compare().expect("the doubt is over");
        missed.doubt(began);
        assert!(missed.to_compare().is_none(), "others may still write without it");
        hears(Some(Duration::from_secs(3)), 20);
        missed.compared(before, Arcs::NONE);
        assert!(is_uncompared(0), "it was away again since");
        hears(None, 20);
        missed.compared(missed.to_compare().unwrap(), arcs(3));
        assert_eq!([is_uncompared(0), is_uncompared(3)], [false, true]);
        missed.compared(missed.to_compare().unwrap(), Arcs::NONE);
        assert!(missed.to_compare().is_none() && missed.lacks(arcs(3), began).is_none());
        missed.lost_a_keeper();
        assert!(is_uncompared(0) && missed.to_compare().is_some(), "there is no doubt");
    }

    #[test]
    fn two_members_that_are_down_may_hide_a_write_from_an_owner_that_was_away() {
        let now = now();
        let down = |node, may_keep_hints| Down { node: NodeId(node), since: Some(now), may_keep_hints };
        let keepers_after = |missed: &Missed, down: &[Down]| {
            missed.doubt(now);
            for _ in 0..ROUNDS {
                missed.heard(missed.round().unwrap(), &BTreeMap::from([(NodeId(1), NOTHING)]), down, now);
            }
            missed.to_compare().into_iter().for_each(|absence| missed.compared(absence, Arcs::NONE));
            missed.lacks(arcs(0), now).map(|lack| lack.keepers).unwrap_or_default()
        };
        let restarted = || Missed::new(now, false, Mutants::default());
        let both = [down(2, true), down(3, false)];
        assert_eq!(keepers_after(&restarted(), &both), [NodeId(2)]);
        assert_eq!(keepers_after(&restarted(), &[down(2, false), down(3, false)]), []);
        assert_eq!(keepers_after(&Missed::new(now, true, Mutants::default()), &both), []);
        let settled = restarted();
        assert_eq!(keepers_after(&settled, &both[..1]), []);
        assert_eq!(keepers_after(&settled, &both), [], "it was compared with the second copy in time");
    }

    #[test]
    fn who_has_stood_still_knows_it_before_it_answers_anybody() {
        let start = now();
        let missed = Missed::new(start, true, Mutants::default());
        missed.tick(start);
        assert_eq!(missed.lacks(arcs(0), start + STILL_MAX / 2), None);
        let later = start + STILL_MAX;
        assert!(missed.lacks(arcs(0), later).unwrap().is_unsure);
        missed.tick(later);
        assert!(missed.lacks(arcs(0), later).unwrap().is_unsure, "until it has asked");
    }
}
