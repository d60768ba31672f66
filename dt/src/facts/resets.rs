//! Observed resets: the removal of a counter takes away exactly the amounts that it has seen.
//!
//! A share holds its actor's whole totals, so an increment by a replica that has missed a removal carries the removed amounts
//! along. The removal therefore leaves a *reset* with the totals that it has seen, and readers subtract it.
//!
//! A reset applies to one *series*: the shares that an actor has derived from each other since it started from zero. A series
//! is named by the counter of its first dot. Each later share has a *marker* with that name, which is a fact below the
//! counter with the share's dot. Without series, a reset would cancel the new increments of an actor that has seen the
//! removal.
//!
//! Totals only grow within a series, so they are written as entries of a version vector, and merge as those do. A context
//! carries them to the coordinator, and a value stores them as one deferred removal at a path that no fact has.
//!
//! Nodes write resets only while no member runs release 0.1.6, which does not subtract them. A context from that release has
//! no totals, so its removal uses those of the coordinator's shares. Pruning removes the resets that apply to no share.
//!
//! Source: the observed-reset counter \[Reset\].

#[cfg(test)]
mod model;
pub(crate) mod totals;

use super::{ArchivedFact, ArchivedFacts, ArchivedHolds, Fact, Facts, Holds, Step, put_dot, put_place};
use crate::kinds::Kind;
use rondel_core::{
    causal::{Actor, Dot, Entries, Incarnation, VersionVector},
    vnode::Digest,
};
use std::collections::BTreeSet;

/// The path of a value's resets, and the byte between a counter's path and the name in a marker. It is the tag of no step.
const RESET_TAG: u8 = 0xFE;
pub(super) const RESETS_PLACE: &[u8] = &[RESET_TAG];

/// An entry of totals has the name of its series in the low bits of its birth, and only this bit above them.
const TOTALS_BIRTH: u64 = 1 << 61;
/// Entries from this birth on occur only in contexts. No series has so high a name.
const NESTING_BIRTH: u64 = TOTALS_BIRTH | (1 << 60);

/// The increments and the decrements of a share.
pub(super) type Totals = [u64; 2];

/// One actor's share of a counter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Share<'a> {
    pub(super) place: &'a [u8],
    pub(super) dot: Dot,
    series: u64,
    totals: Totals,
}

/// What this module needs of a fact, whether it is decoded or not.
pub(super) trait ShareSource {
    fn place_and_dot(&self) -> (&[u8], Dot);
    fn counted(&self) -> Option<Totals>;
}

impl ShareSource for Fact {
    fn place_and_dot(&self) -> (&[u8], Dot) {
        (&self.place, self.dot)
    }

    fn counted(&self) -> Option<Totals> {
        self.totals().map(Totals::from)
    }
}

impl ShareSource for ArchivedFact {
    fn place_and_dot(&self) -> (&[u8], Dot) {
        self.id()
    }

    fn counted(&self) -> Option<Totals> {
        match self.holds()? {
            ArchivedHolds::Counted { up, down } => Some([up.to_native(), down.to_native()]),
            _ => None,
        }
    }
}

impl Share<'_> {
    /// Returns the totals that no removal has seen.
    pub(super) fn remaining(&self, resets: &impl Entries) -> Totals {
        let actors = self.entry_actors();
        [0, 1].map(|side| self.totals[side].saturating_sub(resets.get(actors[side])))
    }

    /// Returns the entries that stand for the share's totals.
    fn entries(&self) -> impl Iterator<Item = Dot> + use<> {
        // The sums of folds and restores are never continued in a series.
        let is_continued =
            (1..TOTALS_BIRTH).contains(&self.dot.actor.birth) && self.series < NESTING_BIRTH - TOTALS_BIRTH;
        let entries = self.entry_actors().into_iter().zip(self.totals);
        entries
            .filter(move |(_, total)| is_continued && *total > 0)
            .map(|(actor, counter)| Dot { actor, counter })
    }

    /// Whether a context has seen this share or an earlier one of its series.
    pub(super) fn is_begun_in(&self, context: &VersionVector) -> bool {
        context.covers(Dot { counter: self.series, ..self.dot })
    }

    fn entry_actors(&self) -> [Actor; 2] {
        let birth = TOTALS_BIRTH | (self.series % TOTALS_BIRTH);
        subjects(self.place, self.dot.actor).map(|incarnation| Actor { incarnation, birth })
    }
}

/// Returns the shares among sorted facts.
pub(super) fn shares<F: ShareSource>(facts: &[F]) -> Vec<Share<'_>> {
    let mut shares: Vec<Share<'_>> = Vec::new();
    for fact in facts {
        let (place, dot) = fact.place_and_dot();
        if let Some(totals) = fact.counted() {
            shares.push(Share { place, dot, series: dot.counter, totals });
        } else if let Some((counter, series)) = split_marker(place) {
            let mut of_counter = shares.iter_mut().rev().take_while(|share| share.place == counter);
            if let Some(share) = of_counter.find(|share| share.dot == dot) {
                share.series = series;
            }
        }
    }
    shares
}

/// Returns the path of the marker that gives a counter's share this series.
pub(super) fn marker_place(counter: &[u8], series: u64) -> Vec<u8> {
    [counter, &[RESET_TAG], &series.to_be_bytes()].concat()
}

/// Returns the counter and the series, if a path is that of a marker.
pub(super) fn split_marker(place: &[u8]) -> Option<(&[u8], u64)> {
    let (rest, series) = place.split_last_chunk()?;
    let counter = rest.strip_suffix(&[RESET_TAG])?;

    // The name of an element can end in the same bytes.
    let mut steps = counter;
    while !steps.is_empty() {
        steps = &steps[Step::first(steps)?.1..];
    }
    Some((counter, u64::from_be_bytes(*series)))
}

pub(crate) fn is_totals(actor: Actor) -> bool {
    actor.birth / TOTALS_BIRTH == 1
}

/// Whether a path can have counters at or below it.
pub(crate) fn may_have_counters(place: &[u8]) -> bool {
    matches!(Step::last(place), None | Some(Step::Field(Kind::Counter | Kind::Map, _)))
}

/// Keeps only the latest series of each counter and actor. A removal that covers it also covers the earlier shares.
pub(super) fn without_earlier_series(resets: &VersionVector) -> VersionVector {
    let entries = Vec::from_iter(resets.iter());
    let of_subjects = entries.chunk_by(|(one, _), (other, _)| one.incarnation == other.incarnation);
    of_subjects.filter_map(|series| series.last().copied()).collect()
}

/// What a removal knows of the counters that it removes.
pub(super) struct CounterRemoval<'a> {
    pub(super) place: &'a [u8],
    /// The local shares at and below the path, each with whether the removal covers it.
    pub(super) shares: Vec<(Share<'a>, bool)>,
    /// The dots and the totals of its context.
    pub(super) context: Option<(&'a VersionVector, &'a VersionVector)>,
    pub(super) coordinator: Actor,
}

impl CounterRemoval<'_> {
    /// Returns the resets that the removal leaves, in any order.
    pub(super) fn resets(&self) -> Vec<(Actor, u64)> {
        let covered = || self.shares.iter().filter(|(_, is_covered)| *is_covered).map(|(share, _)| share);
        let mut resets = self.totals_in_context();
        resets.extend(covered().flat_map(Share::entries).map(|entry| (entry.actor, entry.counter)));

        // The coordinator starts from zero after its own removal.
        let own = covered().filter(|share| share.dot.actor == self.coordinator);
        let ended = BTreeSet::from_iter(own.flat_map(Share::entry_actors));
        resets.retain(|(actor, _)| !ended.contains(actor));
        resets
    }

    /// Returns the context's totals for the removed counters. This replica may have earlier or later shares, or none.
    fn totals_in_context(&self) -> Vec<(Actor, u64)> {
        let Some((dots, totals)) = self.context.filter(|(_, totals)| !totals.is_empty()) else {
            return Vec::new();
        };
        if self.place.is_empty() {
            return totals.iter().filter(|(actor, _)| actor.birth < NESTING_BIRTH).collect();
        }

        let counters =
            BTreeSet::from_iter(self.shares.iter().map(|(share, _)| share.place).chain([self.place]));
        let pairs =
            counters.into_iter().flat_map(|counter| dots.iter().map(move |(actor, _)| (counter, actor)));
        let known = pairs.flat_map(|(counter, actor)| subjects(counter, actor));

        let removed = known.chain(totals::subjects_within(totals, self.place));
        removed.flat_map(|subject| totals::entries_of(totals, subject)).collect()
    }
}

impl ArchivedFacts {
    /// Returns the value's resets, if it has any.
    pub(super) fn archived_resets(&self) -> Option<&impl Entries> {
        let mut last =
            self.removed.iter().rev().take_while(|removed| removed.place.as_slice() >= RESETS_PLACE);
        last.find(|removed| removed.place.as_slice() == RESETS_PLACE).map(|removed| &removed.seen)
    }

    /// Returns the actors of the resets that can apply to a present share.
    pub(super) fn used_resets(&self) -> Vec<Actor> {
        if self.archived_resets().is_none() {
            return Vec::new();
        }
        shares(&self.facts).iter().flat_map(Share::entry_actors).collect()
    }
}

impl Facts {
    fn resets(&self) -> VersionVector {
        let found = self.removed.iter().find(|removed| removed.place == RESETS_PLACE);
        found.map(|removed| removed.seen.clone()).unwrap_or_default()
    }

    /// Returns the facts as readers count them: without markers, and with the resets subtracted.
    pub(super) fn net_facts(&self) -> Vec<Fact> {
        let resets = self.resets();
        let mut remaining = shares(&self.facts).into_iter().map(|share| share.remaining(&resets));

        let mut facts = self.facts.clone();
        facts.retain(|fact| split_marker(&fact.place).is_none());
        for (fact, [up, down]) in facts.iter_mut().filter(|fact| fact.totals().is_some()).zip(&mut remaining)
        {
            fact.holds = Some(Box::new(Holds::Counted { up, down }));
        }
        facts
    }
}

/// Returns the numbers that stand for an actor's increments and decrements of a counter.
fn subjects(counter: &[u8], actor: Actor) -> [Incarnation; 2] {
    let mut hashed = Vec::new();
    put_place(&mut hashed, counter);
    put_dot(&mut hashed, Dot { actor, counter: 0 });

    let hash = Digest::of(&[&hashed]).0;
    [Incarnation(hash & !1), Incarnation(hash | 1)]
}
