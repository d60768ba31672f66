//! Counter folding: replaces the shares of many actors by their sum.
//!
//! A fold has two steps, on each of which all members agree through version vector pruning:
//!
//! 1. A *plan* seals the shares up to a version vector, and reserves a dot. No update replaces a sealed share, and every
//!    causal context includes the reserved dot.
//! 2. After the grace period, an ordinary update with the reserved dot replaces the sealed shares of each counter.
//!
//! A plan is stored as a deferred removal of its dot, at a path that no fact has. So the merge needs no rule for it, and
//! drops it when the fold arrives.
//!
//! `folding/model.rs` leaves out one rule at a time (`FOLD_SEEDS` sets its number of seeds):
//!
//! * An actor whose share is sealed starts from zero, or its next total would repeat what the sum has.
//! * A removal of all sealed shares of a counter also removes the reserved dot, or the counter would return with the sum.
//! * A replica with the plan refuses an earlier context that has seen only some of those shares, since a sum can't be split.
//! * The plan waits for the grace period, because the contexts that clients still hold don't cover the sum.
//! * Every member confirms the plan or has no row, or else a fallback could replace a sealed share.
//! * Each owner checks the agreed checksum of the sealed shares, or two could give different sums the same dot.
//!
//! A quarantined or salvaged replica from before a fold is merged only if the version vector still covers its shares. Earlier
//! releases and linked clusters take no part in the rounds, so nothing is folded during an upgrade, or while there is a link.

#[cfg(test)]
mod model;

use super::{
    ArchivedFact, ArchivedFacts, ArchivedHolds, Fact, Facts, Holds, Removed, beyond,
    history::{covering, is_long},
    put_dot, put_place, put_vector,
    resets::{Share, is_totals, shares, split_marker},
};
use rondel_core::{
    causal::{Actor, Dot, Entries, Incarnation, VersionVector},
    proto::Msg,
    vnode::Digest,
};
use std::collections::BTreeMap;

/// A counter with more shares is folded, if its value has a long version vector.
const SHARES_MAX: usize = 8;
/// The first byte of a plan's path, which is the tag of no step. The sealed vector follows.
const PLAN_TAG: u8 = 0xFF;

/// The birth of the actor of every fold. No incarnation's counter reaches this number or the three below.
const FOLD_BIRTH: u64 = 1 << 63;
/// Pruning agrees only on dots, so the following births mark dots that name no write. This one stands for a plan.
const PLAN_BIRTH: u64 = FOLD_BIRTH + 1;
/// Stands for the checksum of all plans and their sealed shares.
const CHECKSUM_BIRTH: u64 = FOLD_BIRTH + 2;
/// Added to the birth in a dot that a new plan should seal.
const SEAL_FLAG: u64 = 1 << 62;

/// A fold that waits for its grace period.
#[derive(Debug)]
pub(super) struct FoldPlan {
    /// The dot of the sums.
    pub(super) dot: Dot,
    pub(super) sealed: VersionVector,
}

impl FoldPlan {
    /// Decodes the path of a deferred removal, if it is that of a plan.
    pub(super) fn at(place: &[u8]) -> Option<Self> {
        let (numbers, _) = place.strip_prefix(&[PLAN_TAG])?.as_chunks();
        let (entries, _) = numbers.get(1..)?.as_chunks();
        let sealed = entries.iter().map(|entry: &[[u8; 8]; 3]| {
            let [incarnation, birth, counter] = entry.map(u64::from_le_bytes);
            (Actor { incarnation: Incarnation(incarnation), birth }, counter)
        });
        Some(Self { dot: dot_of_hash(place, FOLD_BIRTH), sealed: sealed.collect() })
    }

    /// Returns the dot by which the members confirm that they hold the plan.
    fn token(&self) -> Dot {
        with_birth(self.dot, PLAN_BIRTH)
    }

    /// Replaces the sealed shares of each counter by their sum.
    fn apply(&self, value: &mut Facts) {
        let sealed_totals = |fact: &Fact| fact.totals().filter(|_| self.sealed.covers(fact.dot));
        let add = |(up, down): (u64, u64), (more_up, more_down)| {
            Some((up.checked_add(more_up)?, down.checked_add(more_down)?))
        };

        let counted = value.net_facts();
        let mut sums = BTreeMap::new();
        for counter in counted.chunk_by(|one, other| one.place == other.place) {
            let mut shares = counter.iter().filter_map(sealed_totals);
            let is_worthwhile = shares.clone().count() > 1;
            if let Some(sum) = shares.try_fold((0, 0), add).filter(|_| is_worthwhile) {
                sums.insert(&counter[0].place[..], sum);
            }
        }

        let is_folded = |fact: &Fact| {
            let counter = split_marker(&fact.place).map_or(&fact.place[..], |(counter, _)| counter);
            self.sealed.covers(fact.dot) && sums.contains_key(counter)
        };
        value.facts.retain(|fact| !is_folded(fact));
        for (place, (up, down)) in sums {
            let holds = Some(Box::new(Holds::Counted { up, down }));
            value.facts.push(Fact { place: place.to_vec(), dot: self.dot, holds });
        }
        value.facts.sort_by(|one, other| one.place.cmp(&other.place).then(one.dot.cmp(&other.dot)));
        value.vector.add(self.dot);
    }
}

impl Fact {
    /// Returns the increments and decrements, if the fact is a share of a counter.
    pub(super) fn totals(&self) -> Option<(u64, u64)> {
        match self.holds.as_deref()? {
            Holds::Counted { up, down } => Some((*up, *down)),
            _ => None,
        }
    }
}

impl ArchivedFacts {
    /// Returns the causal context of a read: the version vector, and the dots of the planned folds.
    pub(crate) fn causal_context(&self) -> VersionVector {
        let mut context = self.vector.to_vector();
        self.plans().for_each(|plan| context.add(plan.dot));
        context
    }

    /// Whether the removal of `place` could have to split a sum that was planned after `context` was read.
    pub(crate) fn splits_sum(&self, context: &VersionVector, place: &[u8]) -> bool {
        let facts = &self.facts[self.indexes_of(place, true)];
        if facts.iter().map(ArchivedFact::dot).any(|dot| is_fold(dot.actor) && !context.covers(dot)) {
            return true;
        }

        // Another owner may have applied the plan already.
        let is_split = |counter: &[Share<'_>]| {
            counter.len() > 1
                && counter.iter().any(|share| share.is_begun_in(context))
                && !counter.iter().all(|share| context.covers(share.dot))
        };
        self.plans().filter(|plan| !context.covers(plan.dot)).any(|plan| {
            let mut sealed = shares(facts);
            sealed.retain(|share| plan.sealed.covers(share.dot));
            sealed.chunk_by(|one, other| one.place == other.place).any(is_split)
        })
    }

    /// Whether a deferred removal waits for an update. Folds and resets are stored as such removals too.
    pub(crate) fn awaits_updates(&self) -> bool {
        let is_update = |(actor, _)| !is_fold(actor) && !is_totals(actor);
        self.removed.iter().any(|removed| removed.seen.to_vector().iter().any(is_update))
    }

    pub(super) fn plans(&self) -> impl Iterator<Item = FoldPlan> {
        self.removed.iter().rev().map_while(|removed| FoldPlan::at(&removed.place))
    }

    fn shares(&self) -> impl Iterator<Item = &ArchivedFact> {
        self.facts.iter().filter(|fact| is_share(fact))
    }
}

/// Returns the dots that must outlast the grace period before the planned folds are applied.
pub(crate) fn plan_tokens(value: &ArchivedFacts) -> impl Iterator<Item = Dot> {
    value.plans().map(|plan| plan.token())
}

/// Returns what all members must confirm just before the next step: the dots to seal, or the checksum of sealed shares.
pub(crate) fn proposals(value: &ArchivedFacts) -> Vec<Dot> {
    if value.plans().next().is_some() {
        return vec![checksum(value)];
    }

    let is_crowded =
        |facts: &[ArchivedFact]| is_share(&facts[0]) && facts[0].place == facts[SHARES_MAX].place;
    if !is_long(value) || !value.facts.windows(SHARES_MAX + 1).any(is_crowded) {
        return Vec::new();
    }
    dots_to_seal(value)
}

/// Takes the step that the `agreed` dots permit, if any.
pub(crate) fn advance(value: &Msg<Facts>, agreed: &[Dot]) -> Option<Facts> {
    if value.plans().next().is_none() {
        return plan(value, agreed);
    }
    if !plan_tokens(value).chain([checksum(value)]).all(|token| agreed.contains(&token)) {
        return None;
    }

    let mut folded: Facts = value.to_owned();
    value.plans().for_each(|plan| plan.apply(&mut folded));
    folded.removed = beyond(&folded.vector, folded.removed);
    Some(folded)
}

/// Whether `current` may have folded and pruned shares of `old`, which a merge would then count twice.
pub(crate) fn is_folded_since(current: &ArchivedFacts, old: &ArchivedFacts) -> bool {
    let is_unseen_fold = |(actor, counter)| is_fold(actor) && !old.vector.covers(Dot { actor, counter });

    current.vector.to_vector().iter().any(is_unseen_fold)
        && old.shares().any(|share| !current.vector.covers(share.dot()))
}

pub(super) fn dots_to_seal(value: &ArchivedFacts) -> Vec<Dot> {
    let latest = covering(value.shares().map(ArchivedFact::dot).map(|dot| (dot.actor, dot.counter)));
    latest
        .iter()
        .map(|(actor, counter)| with_birth(Dot { actor, counter }, actor.birth | SEAL_FLAG))
        .collect()
}

fn plan(value: &Msg<Facts>, agreed: &[Dot]) -> Option<Facts> {
    let flagged = agreed.iter().filter(|dot| dot.actor.birth & SEAL_FLAG != 0);
    let dots = flagged.map(|dot| with_birth(*dot, dot.actor.birth & !SEAL_FLAG));
    let sealed = covering(dots.map(|dot| (dot.actor, dot.counter)));
    // A context that has the plan's dot must also cover the sealed shares.
    if sealed.is_empty() || !value.vector.descends(&sealed) {
        return None;
    }

    let mut place = vec![PLAN_TAG];
    put_vector(&mut place, &sealed);
    let plan = FoldPlan::at(&place).filter(|plan| !value.vector.covers(plan.dot))?;

    let mut planned: Facts = value.to_owned();
    let mut trial = planned.clone();
    plan.apply(&mut trial);
    if trial.facts.len() == planned.facts.len() {
        return None;
    }

    planned.removed.push(Removed { place, seen: covering([(plan.dot.actor, plan.dot.counter)].into_iter()) });
    planned.removed = beyond(&planned.vector, planned.removed);
    Some(planned)
}

/// Hashes the input of the planned folds. Replicas that agree on it compute the same sums.
fn checksum(value: &ArchivedFacts) -> Dot {
    let mut hashed = Vec::new();
    for plan in value.plans() {
        put_dot(&mut hashed, plan.dot);
        for share in value.shares().filter(|share| plan.sealed.covers(share.dot())) {
            put_place(&mut hashed, &share.place);
            put_dot(&mut hashed, share.dot());
        }

        let Some(resets) = value.archived_resets() else { continue };
        for share in shares(&value.facts).iter().filter(|share| plan.sealed.covers(share.dot)) {
            hashed.extend(share.remaining(resets).into_iter().flat_map(u64::to_le_bytes));
        }
    }
    dot_of_hash(&hashed, CHECKSUM_BIRTH)
}

fn is_fold(actor: Actor) -> bool {
    actor.birth == FOLD_BIRTH
}

fn is_share(fact: &ArchivedFact) -> bool {
    matches!(fact.holds(), Some(ArchivedHolds::Counted { .. }))
}

fn dot_of_hash(bytes: &[u8], birth: u64) -> Dot {
    Dot { actor: Actor { incarnation: Incarnation(Digest::of(&[bytes]).0), birth }, counter: 1 }
}

fn with_birth(dot: Dot, birth: u64) -> Dot {
    Dot { actor: Actor { birth, ..dot.actor }, ..dot }
}
