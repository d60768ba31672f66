//! The policy of log garbage collection: which segment to collect next, if any.
//!
//! Thresholds keep routine collection cheap. They don't apply if a full disk needs the garbage's space, or during a
//! [full merge](crate::log_store::full_merge).

use super::{CollectorState, Log, TRIES_MAX};
use crate::log_store::full_merge::Initiator;

/// When space is short, a segment is collected if this percentage of it is garbage.
const DEAD_PERCENT_WHEN_SHORT: u64 = 10;
/// On an idle store, a segment is collected if this percentage of it is garbage.
const DEAD_PERCENT_WHEN_IDLE: u64 = 20;
/// An idle store with less than one segment of garbage collects only nearly dead segments. Every restart leaves a partly
/// filled one, which is not worth a flush and the compaction that follows it.
const DEAD_PERCENT_WHEN_TIDY: u64 = 93;
/// With less than half of the reserve left, rewrites may not fit, so this percentage of a segment must be garbage.
const DEAD_PERCENT_WITHOUT_ROOM: u64 = 50;
/// Admission control counts a rewritten small value in the log, in the memtable and in its run.
const COPIES_UNTIL_FLUSHED: u64 = 3;

/// The collector's pending work.
pub(super) struct Outlook {
    pub(super) victim: Option<Victim>,
    /// Bytes of collected segments that the next flush will free.
    pub(super) waiting_bytes: u64,
    /// Whether the disk is full, or has less free space than garbage.
    pub(super) is_short: bool,
    /// Whether the rate limit applies to the victim.
    pub(super) is_paced: bool,
    /// The further free space without which a needed collection can't start.
    pub(super) lacking_bytes: u64,
}

/// A segment to collect.
#[derive(Clone, Copy)]
pub(super) struct Victim {
    pub(super) number: u64,
    live_bytes: u64,
    pub(super) bytes: u64,
    has_lost_values: bool,
}

/// The retained segments that a full merge has yet to free.
#[derive(Default)]
pub(in crate::log_store) struct OldSegments {
    pub(in crate::log_store) pending_bytes: u64,
    /// The number of those that the collector has given up.
    pub(in crate::log_store) abandoned: u64,
}

/// The retained segments with live values, oldest first.
#[derive(Default)]
struct Survey {
    candidates: Vec<Victim>,
    live_bytes: u64,
    waiting_bytes: u64,
}

/// How far the collection of a segment is.
enum Stage {
    Candidate,
    /// Its rows are rewritten, and the next flush frees it.
    Waiting,
    Abandoned,
}

impl Victim {
    fn dead_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.live_bytes)
    }
}

impl CollectorState {
    fn stage(&self, number: u64, flush_comes: bool) -> Stage {
        match self.collected.get(&number) {
            Some((last, _)) if flush_comes && *last > self.flushed => Stage::Waiting,
            Some((_, tries)) if *tries >= TRIES_MAX => Stage::Abandoned,
            _ => Stage::Candidate,
        }
    }
}

impl Log {
    /// Picks the next segment to collect.
    pub(super) fn outlook(&self, is_idle: bool) -> Outlook {
        let survey = self.survey();
        let garbage_bytes = survey.candidates.iter().map(Victim::dead_bytes).sum();
        let is_short = self.serving.space.headroom_bytes() <= garbage_bytes;
        let idle = Outlook {
            victim: None,
            waiting_bytes: survey.waiting_bytes,
            is_short,
            is_paced: false,
            lacking_bytes: 0,
        };

        let is_much = garbage_bytes > survey.live_bytes.max(self.serving.config.log.garbage_bytes_min);
        let dead_percent = self.dead_percent(garbage_bytes, is_short, is_idle);
        let is_worth = |victim: &Victim| {
            is_much || dead_percent.is_some_and(|percent| victim.dead_bytes() * 100 >= victim.bytes * percent)
        };
        if let Some(victim) = emptiest(survey.candidates.iter()).filter(is_worth) {
            // An idle store may be serving reads, and its garbage is not urgent.
            return Outlook { victim: Some(victim), is_paced: is_idle && !is_short, ..idle };
        }

        let Some((victim, initiator)) = self.needed_victim(&survey.candidates) else { return idle };
        let is_full = self.serving.space.is_full();
        let segment_bytes = self.serving.config.log.segment_bytes;
        let lacking_bytes = if is_full || initiator == Initiator::Operator {
            self.serving.space.work_room().lacking_bytes(victim.live_bytes + segment_bytes)
        } else {
            let needed_bytes = COPIES_UNTIL_FLUSHED * victim.live_bytes + segment_bytes;
            needed_bytes.saturating_sub(self.serving.space.headroom_bytes())
        };

        // A flush may make the room. Otherwise ask for a spare file too, which the log keeps once it has moved on.
        let is_blocked = lacking_bytes > 0 && survey.waiting_bytes == 0;
        Outlook {
            victim: (lacking_bytes == 0).then_some(victim),
            is_paced: !is_full,
            lacking_bytes: if is_blocked { lacking_bytes + segment_bytes } else { 0 },
            ..idle
        }
    }

    /// Returns what remains of the segments before `end`.
    pub(in crate::log_store) fn segments_before(&self, end: u64) -> OldSegments {
        let state = self.collector.lock();
        let flush_comes = self.serving.view.memtable_bytes() > 0;

        let mut old = OldSegments::default();
        for (number, bytes) in self.retained_sizes().into_iter().take_while(|(number, _)| *number < end) {
            match state.stage(number, flush_comes) {
                Stage::Candidate | Stage::Waiting => old.pending_bytes += bytes,
                Stage::Abandoned => old.abandoned += 1,
            }
        }
        old
    }

    /// Returns the segment that a full disk or a full merge needs collected, whatever its share of garbage.
    fn needed_victim(&self, candidates: &[Victim]) -> Option<(Victim, Initiator)> {
        // The copy of a segment has some overhead too. Taking that for garbage would never end.
        let shrunk = || candidates.iter().filter(|victim| victim.has_lost_values && victim.dead_bytes() > 0);
        if self.serving.space.needs_garbage_freed(shrunk().map(Victim::dead_bytes).sum()) {
            return Some((emptiest(shrunk())?, Initiator::Store));
        }

        let (first_clean, initiator) = self.full_merges.log_goal()?;
        candidates.first().filter(|oldest| oldest.number < first_clean).map(|oldest| (*oldest, initiator))
    }

    /// Returns the percentage of garbage from which a segment is routinely collected.
    fn dead_percent(&self, garbage_bytes: u64, is_short: bool, is_idle: bool) -> Option<u64> {
        if !self.serving.space.has_last_room() {
            Some(DEAD_PERCENT_WITHOUT_ROOM)
        } else if is_short {
            Some(DEAD_PERCENT_WHEN_SHORT)
        } else if garbage_bytes > self.serving.config.log.segment_bytes {
            is_idle.then_some(DEAD_PERCENT_WHEN_IDLE)
        } else {
            is_idle.then_some(DEAD_PERCENT_WHEN_TIDY)
        }
    }

    fn survey(&self) -> Survey {
        let state = self.collector.lock();
        let sizes = self.retained_sizes();
        // An unreadable segment has no rows to rewrite, so there may be nothing to flush.
        let flush_comes = self.serving.view.memtable_bytes() > 0;

        let mut survey = Survey::default();
        for (number, bytes) in sizes {
            // A segment without live values needs no collection.
            let Some(&live_bytes) = state.live.get(&number) else { continue };
            survey.live_bytes += live_bytes;
            match state.stage(number, flush_comes) {
                Stage::Candidate => {
                    let has_lost_values = state.shrunk.contains(&number);
                    survey.candidates.push(Victim { number, live_bytes, bytes, has_lost_values });
                }
                Stage::Waiting => survey.waiting_bytes += bytes,
                Stage::Abandoned => {}
            }
        }
        survey
    }

    /// Copies the sizes of the retained segments, because each group commit needs their lock.
    fn retained_sizes(&self) -> Vec<(u64, u64)> {
        self.segments.lock().kept().iter().map(|(number, kept)| (*number, kept.bytes.max(1))).collect()
    }
}

/// Returns the first segment with the lowest live share.
fn emptiest<'a>(victims: impl Iterator<Item = &'a Victim>) -> Option<Victim> {
    let share = |one: &Victim, other: &Victim| u128::from(one.live_bytes) * u128::from(other.bytes);
    victims.min_by(|one, other| share(one, other).cmp(&share(other, one))).copied()
}
