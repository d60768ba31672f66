//! Read quorums: when a read is found, not found, or failed (riak_kv_get_core).
//!
//! Unlike in Riak, a fallback's "not found" does not count, since a fallback has none of the earlier data. With two owners
//! down and the third a little slow, two fallbacks would otherwise deny a key that exists. `Absence` says when the "not
//! found" of an owner counts. If all owners may lack writes, the read returns an item that one of them has, and otherwise
//! fails.

use super::{Achieved, Ask, AskId, AskState, Quorum, Tally, Unmet, Verdict};
use crate::ring::ActiveList;

/// How a read treats "not found" responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadRule {
    /// Whether a "not found" response counts towards R.
    pub notfound_ok: bool,
    /// Whether a majority of slots without success ends the read early. Matters only without `notfound_ok`.
    pub basic_quorum: bool,
}

/// How far a replica's "not found" can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    /// The replica is up to date, so its response counts like an item.
    Sure,
    /// The owner is possibly stale, and does not know yet which nodes hold hints for it. Trusted once every owner has
    /// responded, and one of them is up to date or has the item.
    Unsure,
    /// The owner was unreachable, and has not run anti-entropy since. Trusted once every owner that is up has
    /// responded.
    Uncompared,
    /// Like `Unsure`, in a lost range that the owner has not rebuilt yet.
    InGap,
    /// Unreachable nodes hold hints for the owner. Trusted only if every owner has responded and another has the item.
    Lacking,
    /// Like `Lacking`, but there are no hints for the other owners, so they have those writes. Trusted once every owner
    /// that is up has responded, and one of them is up to date.
    LackingAlone,
}

/// A replica's response to a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// The item, or its digest.
    Found,
    /// An item from a lost range that the owner has not rebuilt yet. The owner may lack writes that it acknowledged, so
    /// it counts only as a fallback, and only if no other owner can respond. It may have been deleted long ago, so the
    /// read fails unless an intact owner has responded, or all owners have.
    FoundInGap,
    /// An item from an owner that may have missed later writes. It counts only if no other owner can respond.
    FoundBehind,
    /// The replica has no item.
    NotFound(Absence),
    /// An error, a corrupt row, or a digest mismatch.
    Failed,
}

/// The state of a read quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadVerdict {
    /// The quorum is not met yet, but still can be.
    Waiting,
    /// The quorum is met, and at least one response has an item.
    Found(Achieved),
    /// The key does not exist, according to R owners or to all owners that are up.
    NotFound,
    /// The quorum can no longer be met.
    Unmet(Unmet),
}

/// Counts the answers of a read over the slots of an active list for reads.
///
/// Slots that have not been queried yet count as open. A read queries as few replicas as it needs ([`Tally::choose`]),
/// and tries the next after each response that does not count as a success.
#[derive(Debug, Clone)]
pub struct ReadTally {
    tally: Tally,
    rule: ReadRule,
    /// The responses so far, each with its request and that request's slots.
    answers: Vec<(AskId, Slots, Answer)>,
    /// A possibly stale item was counted.
    is_settled_for: bool,
    has_item_from_gap: bool,
}

const SURE: Answer = Answer::NotFound(Absence::Sure);
const LACKING: Answer = Answer::NotFound(Absence::Lacking);
const LACKING_ALONE: Answer = Answer::NotFound(Absence::LackingAlone);

/// Bit masks of the slots that a request addresses.
#[derive(Debug, Clone, Copy)]
struct Slots {
    owned: u16,
    /// Slots whose owner has responded, even from a lost range.
    heard: u16,
    all: u16,
}

impl ReadTally {
    /// Creates the tally for a read from an active list. No request is marked as sent.
    ///
    /// # Errors
    /// [`Unmet`] if the list can't satisfy the quorum even if all its nodes respond; `have` is the most that it could
    /// give.
    pub fn new(quorum: Quorum, rule: ReadRule, list: &ActiveList) -> Result<Self, Unmet> {
        let tally = Tally::new(quorum, list)?;
        Ok(Self { tally, rule, answers: Vec::new(), is_settled_for: false, has_item_from_gap: false })
    }

    /// Returns the underlying tally, with the state of each replica request.
    #[must_use]
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Selects the replica requests to send now: see [`Tally::choose`].
    pub fn choose<R: Ord>(&mut self, rank: impl Fn(&Ask) -> R) -> Vec<AskId> {
        self.tally.choose(rank)
    }

    /// Selects one more replica request: see [`Tally::choose_one`].
    pub fn choose_one<R: Ord>(&mut self, rank: impl Fn(&Ask) -> R) -> Option<AskId> {
        self.tally.choose_one(rank)
    }

    /// Switches to a newer active list, and keeps the responses that still apply: see [`Tally::follow`].
    ///
    /// # Errors
    /// [`Unmet`] as [`Tally::follow`].
    pub fn follow(&mut self, list: &ActiveList) -> Result<(), Unmet> {
        self.tally.follow(list)
    }

    /// Records a response. Only the first response to a request counts.
    pub fn answered(&mut self, id: AskId, answer: Answer) {
        let ask = *self.tally.ask(id);
        if matches!(ask.state, AskState::Acked | AskState::Failed) {
            return;
        }
        let all = ask.owned | ask.stand_in;
        let in_gap = matches!(answer, Answer::FoundInGap | Answer::NotFound(Absence::InGap));
        if in_gap {
            self.tally.disown(id);
        }
        self.has_item_from_gap |= answer == Answer::FoundInGap;
        let owned = if in_gap { 0 } else { ask.owned };
        let heard = if answer == Answer::Failed { 0 } else { ask.owned };
        self.answers.push((id, Slots { owned, heard, all }, answer));
        let success = match answer {
            Answer::Found => true,
            Answer::NotFound(absence) => absence == Absence::Sure && self.rule.notfound_ok,
            Answer::Failed | Answer::FoundInGap | Answer::FoundBehind => false,
        };
        if success {
            self.tally.acked(id)
        } else {
            self.tally.failed(id)
        }
        let others = self.awaits_owners();
        if !others && !self.has_failed_owner() {
            self.believe_all(Answer::NotFound(Absence::Uncompared));
            if self.one_owner_is_whole() {
                self.believe_all(LACKING_ALONE);
            }
        }
        if self.rule.notfound_ok && self.all_owners(|answer| answer != Answer::Failed) {
            self.believe();
        }
        if !others {
            self.count_gaps();
        }
    }

    /// Records that an owner's response is as good as an up-to-date one, whether or not it was recorded as possibly stale.
    /// `answer` is [`Answer::Found`] or a sure "not found".
    #[doc(hidden)]
    pub fn confirm(&mut self, id: AskId, answer: Answer) {
        let Some((_, _, recorded)) = self.answers.iter_mut().find(|(ask, ..)| *ask == id) else {
            return self.answered(id, answer);
        };

        *recorded = answer;
        if answer == Answer::Found || self.rule.notfound_ok {
            self.tally.acked(id);
        }
    }

    fn awaits_owners(&self) -> bool {
        self.tally.asks().any(|(_, ask)| ask.owned != 0 && is_open(ask))
    }

    /// Counts the items of possibly stale owners, once no other owner can respond.
    fn count_gaps(&mut self) {
        for (id, _, answer) in &mut self.answers {
            if is_behind(*answer) {
                *answer = Answer::Found;
                self.tally.acked(*id);
                self.is_settled_for = true;
            }
        }
    }

    /// Whether a possibly stale item was counted without a response from a node that may have a newer one. That is
    /// correct only if those nodes are unreachable.
    #[must_use]
    pub fn is_settled_for(&self) -> bool {
        self.is_settled_for
    }

    fn has_failed_owner(&self) -> bool {
        self.answers.iter().any(|(id, _, answer)| *answer == Answer::Failed && self.tally.ask(*id).owned != 0)
    }

    /// Trusts all responses equal to `behind`, because every owner that could know better has responded.
    fn believe_all(&mut self, behind: Answer) {
        for (id, _, answer) in &mut self.answers {
            if *answer == behind {
                *answer = SURE;
                if self.rule.notfound_ok {
                    self.tally.acked(*id);
                }
            }
        }
    }

    /// Resolves uncertain "not found" responses once all owners have responded. They count if an owner has the item or,
    /// except for `Lacking`, if one is up to date.
    fn believe(&mut self) {
        let (is_any, one_is_whole) = (self.slots(is_found) != 0, self.one_owner_is_whole());
        for (id, _, answer) in &mut self.answers {
            let is_believed = match answer {
                Answer::NotFound(Absence::Unsure | Absence::InGap | Absence::LackingAlone) => {
                    is_any || one_is_whole
                }
                Answer::NotFound(Absence::Lacking) => is_any,
                _ => false,
            };
            if is_believed {
                *answer = SURE;
                self.tally.acked(*id);
            }
        }
    }

    fn one_owner_is_whole(&self) -> bool {
        self.owned(|answer| matches!(answer, Answer::Found | SURE)) != 0
    }

    /// Whether the owners of all slots have given a response for which `holds` is true.
    fn all_owners(&self, holds: impl Fn(Answer) -> bool) -> bool {
        self.union(holds, |slots| slots.heard) == self.all_slots()
    }

    /// Returns the state of the read.
    #[must_use]
    pub fn verdict(&self) -> ReadVerdict {
        if self.has_unchecked_item() {
            let unmet = Unmet::Owners { need: 1, have: 0 };
            return if self.awaits_owners() { ReadVerdict::Waiting } else { ReadVerdict::Unmet(unmet) };
        }

        let found = self.slots(is_found);
        let missed = match self.tally.verdict() {
            Verdict::Satisfied(achieved) if found != 0 => return ReadVerdict::Found(achieved),
            Verdict::Satisfied(_) => return self.denied(),
            // An owner that has not responded yet may have what the possibly stale ones lack.
            Verdict::Impossible(_) if self.may_count_later() && self.awaits_owners() => {
                return ReadVerdict::Waiting;
            }
            Verdict::Impossible(unmet) => Some(unmet),
            Verdict::Waiting if self.majority_missed() => self.tally.shortfall(),
            Verdict::Waiting => None,
        };
        let Some(unmet) = missed else { return ReadVerdict::Waiting };
        let is_nothing = |answer| matches!(answer, Answer::NotFound(_));
        let nothing = self.slots(is_nothing);
        let failed = self.slots(|answer| answer == Answer::Failed) & !nothing;
        if found != 0 || failed != 0 || nothing == 0 {
            return ReadVerdict::Unmet(unmet);
        }
        // A possibly stale owner's "not found" counts only if all owners agree.
        let unsure = self.slots(|answer| is_nothing(answer) && answer != SURE);
        if self.all_owners(|answer| is_nothing(answer) && answer != LACKING) && self.one_owner_is_whole() {
            ReadVerdict::NotFound
        } else if unsure == 0 {
            self.denied()
        } else if self.tally.asks().any(|(_, ask)| is_open(ask)) {
            ReadVerdict::Waiting
        } else {
            ReadVerdict::Unmet(unmet)
        }
    }

    /// Whether a possibly stale response may still count, once the other owners have responded.
    fn may_count_later(&self) -> bool {
        let is_doubted = |answer| matches!(answer, Answer::NotFound(absence) if absence != Absence::Sure);
        self.slots(is_behind) != 0 || self.rule.notfound_ok && self.slots(is_doubted) != 0
    }

    /// Whether an item comes from a lost range, and only owners that have not responded know whether it was replaced.
    fn has_unchecked_item(&self) -> bool {
        let is_response = |answer| answer != Answer::Failed;
        self.has_item_from_gap && self.owned(is_response) == 0 && !self.all_owners(is_response)
    }

    /// Returns the verdict when no response has the item. Only owners can establish absence: a fallback has only the
    /// writes that it received as a fallback.
    fn denied(&self) -> ReadVerdict {
        let need = self.tally.quorum().need;
        let have = self.owned(|answer| answer == SURE).count_ones();
        let have = u8::try_from(have).expect("a partition has at most 16 slots");
        if have >= need {
            return ReadVerdict::NotFound;
        }
        if self.awaits_owners() {
            return ReadVerdict::Waiting;
        }
        if have == 0 {
            return ReadVerdict::Unmet(Unmet::Owners { need: 1, have });
        }
        match self.owned(|answer| matches!(answer, Answer::Failed | LACKING | LACKING_ALONE)) {
            0 => ReadVerdict::NotFound,
            _ => ReadVerdict::Unmet(Unmet::Slots { need, have }),
        }
    }

    /// `basic_quorum`: whether a majority of all N slots has responded without success.
    fn majority_missed(&self) -> bool {
        let missed = self.slots(|answer| !is_found(answer)) & self.tally.lost_slots();
        self.rule.basic_quorum && missed.count_ones() > u32::from(self.tally.quorum().n) / 2
    }

    fn slots(&self, holds: impl Fn(Answer) -> bool) -> u16 {
        self.union(holds, |slots| slots.all)
    }

    fn owned(&self, holds: impl Fn(Answer) -> bool) -> u16 {
        self.union(holds, |slots| slots.owned)
    }

    fn union(&self, holds: impl Fn(Answer) -> bool, of: impl Fn(Slots) -> u16) -> u16 {
        let answers = self.answers.iter().filter(|(_, _, answer)| holds(*answer));
        answers.fold(0, |slots, (_, more, _)| slots | of(*more))
    }

    fn all_slots(&self) -> u16 {
        (0..self.tally.quorum().n).fold(0, |slots, slot| slots | 1 << slot)
    }
}

fn is_found(answer: Answer) -> bool {
    answer == Answer::Found || is_behind(answer)
}

fn is_behind(answer: Answer) -> bool {
    matches!(answer, Answer::FoundInGap | Answer::FoundBehind)
}

fn is_open(ask: &Ask) -> bool {
    matches!(ask.state, AskState::Unsent | AskState::Sent)
}
