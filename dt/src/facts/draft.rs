//! An update under way: what it takes away and what it states. All of it has one dot, so it arrives elsewhere as a whole.

use super::{ENTRY_BYTES, Fact, Facts, Holds, Removed, beyond};
use rondel_core::causal::{Actor, Dot, Entries, VersionVector};
use std::{collections::BTreeMap, ops::Range};

/// Facts, and what an update makes of them.
#[derive(Debug)]
pub(crate) struct Draft {
    facts: Facts,
    dot: Dot,
    /// What its client has seen; none for all that is here.
    seen: Option<VersionVector>,
    /// What that has beyond the facts.
    ahead: VersionVector,
    /// Which of the facts it takes away.
    gone: Vec<bool>,
    /// What it states, by place.
    stated: BTreeMap<Vec<u8>, Option<Box<Holds>>>,
}

impl Draft {
    /// Begins an update. Its dot is new: nobody has seen it.
    pub(crate) fn new(facts: Facts, dot: Dot, seen: Option<VersionVector>) -> Self {
        let is_ahead =
            |(actor, counter): &(_, _)| !facts.vector.covers(Dot { actor: *actor, counter: *counter });
        let ahead = seen.iter().flat_map(VersionVector::iter).filter(is_ahead).collect();
        let gone = vec![false; facts.facts.len()];
        Self { facts, dot, seen, ahead, gone, stated: BTreeMap::new() }
    }

    /// Who makes it.
    pub(crate) fn actor(&self) -> Actor {
        self.dot.actor
    }

    /// Whether this replica knows of anything at a place or below it.
    pub(crate) fn knows(&self, place: &[u8]) -> bool {
        !self.below(place).is_empty()
    }

    /// The bytes of version vectors that this many removals keep until the client's context has arrived here.
    pub(crate) fn deferred_bytes(&self, removals: usize) -> u64 {
        (removals as u64).saturating_mul((self.ahead.count() * ENTRY_BYTES) as u64)
    }

    /// Takes away what its client has seen at a place and below it, also what has not arrived here yet.
    pub(crate) fn remove(&mut self, place: &[u8]) {
        for at in self.below(place) {
            let dot = self.facts.facts[at].dot;
            self.gone[at] |= self.seen.as_ref().is_none_or(|seen| seen.covers(dot));
        }
        if !self.ahead.is_empty() {
            self.facts.removed.push(Removed { place: place.to_vec(), seen: self.ahead.clone() });
        }
    }

    /// States something in place of all that is known there.
    pub(crate) fn state(&mut self, place: Vec<u8>, holds: Option<Holds>) {
        let known = self.at(&place);
        self.gone[known].fill(true);
        self.stated.insert(place, holds.map(Box::new));
    }

    /// What is known at a place and is not taken away, with its dot; what this update has stated there comes last.
    pub(crate) fn known<'a>(&'a self, place: &'a [u8]) -> impl Iterator<Item = (Dot, &'a Holds)> {
        let here = self.at(place).filter(|at| !self.gone[*at]).map(|at| &self.facts.facts[at]);
        let here = here.filter_map(|fact| Some((fact.dot, fact.holds.as_deref()?)));
        let stated = self.stated.get(place).and_then(|holds| Some((self.dot, holds.as_deref()?)));
        here.chain(stated)
    }

    /// As [`Draft::state`], but what other actors have stated there stays.
    pub(crate) fn state_own(&mut self, place: Vec<u8>, holds: Holds) {
        for at in self.at(&place) {
            self.gone[at] |= self.facts.facts[at].dot.actor == self.dot.actor;
        }
        self.stated.insert(place, Some(Box::new(holds)));
    }

    /// The facts after the update.
    pub(crate) fn finish(self) -> Facts {
        let Self { facts: Facts { mut vector, mut facts, removed }, dot, gone, stated, .. } = self;
        let mut gone = gone.into_iter();
        facts.retain(|_| !gone.next().unwrap_or(false));
        if !stated.is_empty() {
            vector.add(dot);
        }
        facts.extend(stated.into_iter().map(|(place, holds)| Fact { place, dot, holds }));
        // Two runs that are in order already, which this sort makes use of.
        facts.sort_by(|one, other| one.place.cmp(&other.place).then(one.dot.cmp(&other.dot)));
        let removed = beyond(&vector, removed);
        Facts { vector, facts, removed }
    }

    fn below(&self, place: &[u8]) -> Range<usize> {
        self.range(place, |fact| fact.place.starts_with(place))
    }

    fn at(&self, place: &[u8]) -> Range<usize> {
        self.range(place, |fact| fact.place == place)
    }

    fn range(&self, place: &[u8], belongs: impl Fn(&Fact) -> bool) -> Range<usize> {
        let facts = &self.facts.facts;
        let start = facts.partition_point(|fact| &fact.place[..] < place);
        start..start + facts[start..].partition_point(belongs)
    }
}
