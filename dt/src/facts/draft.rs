//! An update in progress: the facts that it removes and adds. All new facts share one dot, so they replicate
//! atomically.

use super::{
    ENTRY_BYTES, Fact, Facts, Holds, Removed, beyond,
    folding::FoldPlan,
    history::covering,
    resets::{self, CounterRemoval, RESETS_PLACE},
};
use rondel_core::causal::{Actor, Dot, Entries, VersionVector};
use std::{collections::BTreeMap, ops::Range};

/// A value's facts with the pending changes of one update.
#[derive(Debug)]
pub(crate) struct Draft {
    facts: Facts,
    dot: Dot,
    /// The client's causal context. `None` covers all local facts.
    seen: Option<VersionVector>,
    /// The entries of the context that are ahead of the local version vector.
    ahead: VersionVector,
    /// The totals in the context, if the update keeps resets and markers.
    seen_totals: Option<VersionVector>,
    /// The resets that the update adds.
    resets: Vec<(Actor, u64)>,
    plans: Vec<FoldPlan>,
    /// For each fact, whether the update removes it.
    gone: Vec<bool>,
    /// The new facts, by path.
    stated: BTreeMap<Vec<u8>, Option<Box<Holds>>>,
}

impl Draft {
    /// Begins an update. `dot` must be new.
    pub(crate) fn new(facts: Facts, dot: Dot, seen: Option<VersionVector>) -> Self {
        let plans: Vec<_> = facts.removed.iter().filter_map(|removed| FoldPlan::at(&removed.place)).collect();
        let is_ahead = |&(actor, counter): &(_, _)| {
            !facts.vector.covers(Dot { actor, counter }) && plans.iter().all(|plan| plan.dot.actor != actor)
        };
        let ahead = seen.iter().flat_map(VersionVector::iter).filter(is_ahead).collect();
        let gone = vec![false; facts.facts.len()];
        let resets = Vec::new();
        Self { facts, dot, seen, ahead, seen_totals: None, resets, plans, gone, stated: BTreeMap::new() }
    }

    /// Lets the update keep [`resets`], given the totals in its context.
    pub(crate) fn keep_resets(&mut self, seen_totals: VersionVector) {
        self.seen_totals = Some(seen_totals);
    }

    /// Whether this replica has a fact at or below a path.
    pub(crate) fn knows(&self, place: &[u8]) -> bool {
        !self.below(place).is_empty()
    }

    /// The bytes of version vectors that this many removals keep until the client's context has arrived here.
    pub(crate) fn deferred_bytes(&self, removals: usize) -> u64 {
        (removals as u64).saturating_mul((self.ahead.count() * ENTRY_BYTES) as u64)
    }

    /// Removes the facts at and below a path that the context covers, including those that have not arrived yet.
    pub(crate) fn remove(&mut self, place: &[u8]) {
        for at in self.below(place) {
            let dot = self.facts.facts[at].dot;
            self.gone[at] |= self.seen.as_ref().is_none_or(|seen| seen.covers(dot));
        }

        self.reset_counters(place);

        self.remove_planned_sums(place);
        if !self.ahead.is_empty() {
            self.facts.removed.push(Removed { place: place.to_vec(), seen: self.ahead.clone() });
        }
    }

    /// Removes the sum of each counter whose sealed shares are all gone, since another replica may be folding them right now.
    fn remove_planned_sums(&mut self, place: &[u8]) {
        let facts = &self.facts.facts;
        let mut removals = Vec::new();
        for plan in &self.plans {
            let is_sealed = |at: &usize| facts[*at].totals().is_some() && plan.sealed.covers(facts[*at].dot);
            let sealed = Vec::from_iter(self.below(place).filter(is_sealed));
            let is_gone = |shares: &[usize]| !shares.is_empty() && shares.iter().all(|at| self.gone[*at]);
            let removal = |place: &[u8]| Removed {
                place: place.to_vec(),
                seen: [(plan.dot.actor, plan.dot.counter)].into_iter().collect(),
            };

            if is_gone(&sealed) {
                removals.push(removal(place));
            } else {
                let counters = sealed.chunk_by(|one, other| facts[*one].place == facts[*other].place);
                let gone = counters.filter(|shares| is_gone(shares));
                removals.extend(gone.map(|shares| removal(&facts[shares[0]].place)));
            }
        }
        self.facts.removed.append(&mut removals);
    }

    /// Records the amounts that a removal has seen, since another replica may continue the removed shares.
    fn reset_counters(&mut self, place: &[u8]) {
        let Some(totals) = self.seen_totals.as_ref().filter(|_| resets::may_have_counters(place)) else {
            return;
        };
        let is_covered = |dot| self.seen.as_ref().is_none_or(|seen| seen.covers(dot));
        let shares = resets::shares(&self.facts.facts[self.below(place)]);

        let removal = CounterRemoval {
            place,
            shares: shares.into_iter().map(|share| (share, is_covered(share.dot))).collect(),
            context: self.seen.as_ref().map(|dots| (dots, totals)),
            coordinator: self.dot.actor,
        };
        let added = removal.resets();
        self.resets.extend(added);
    }

    /// Removes the local facts at a path, but none below it.
    pub(crate) fn retract(&mut self, place: &[u8]) {
        let known = self.at(place);
        self.gone[known].fill(true);
    }

    /// Adds a fact that replaces all local facts at its path.
    pub(crate) fn state(&mut self, place: Vec<u8>, holds: Option<Holds>) {
        self.retract(&place);
        self.stated.insert(place, holds.map(Box::new));
    }

    /// The surviving payloads at a path, with their dots. This update's own comes last.
    pub(crate) fn known<'a>(&'a self, place: &'a [u8]) -> impl Iterator<Item = (Dot, &'a Holds)> {
        let here = self.at(place).filter(|at| !self.gone[*at]).map(|at| &self.facts.facts[at]);
        let here = here.filter_map(|fact| Some((fact.dot, fact.holds.as_deref()?)));
        let stated = self.stated.get(place).and_then(|holds| Some((self.dot, holds.as_deref()?)));
        here.chain(stated)
    }

    /// Returns the totals of the actor's open share of a counter.
    pub(crate) fn own_totals(&self, place: &[u8]) -> Option<(u64, u64)> {
        match self.stated.get(place).and_then(Option::as_deref) {
            Some(Holds::Counted { up, down }) => Some((*up, *down)),
            _ => self.facts.facts[self.open_share(place)?].totals(),
        }
    }

    /// As [`Draft::state`], but replaces only the actor's open share.
    pub(crate) fn state_own(&mut self, place: Vec<u8>, holds: Holds) {
        if let Some(at) = self.open_share(&place) {
            self.gone[at] = true;
            self.continue_series(&place, self.facts.facts[at].dot);
        }
        self.stated.insert(place, Some(Box::new(holds)));
    }

    /// Marks the new share of a counter as the successor of the one with the dot `replaced`.
    fn continue_series(&mut self, counter: &[u8], replaced: Dot) {
        let is_marker = |fact: &Fact| fact.dot == replaced && fact.place.len() > counter.len();
        let marker = match self.below(counter).find(|at| is_marker(&self.facts.facts[*at])) {
            Some(at) => {
                self.gone[at] = true;
                self.facts.facts[at].place.clone()
            }
            None if self.seen_totals.is_some() => resets::marker_place(counter, replaced.counter),
            None => return,
        };
        self.stated.insert(marker, None);
    }

    /// Returns the index of the actor's latest share of a counter, unless it is removed or sealed for a fold.
    fn open_share(&self, place: &[u8]) -> Option<usize> {
        let at = self.at(place).rfind(|at| self.facts.facts[*at].dot.actor == self.dot.actor)?;
        let is_sealed = self.plans.iter().any(|plan| plan.sealed.covers(self.facts.facts[at].dot));
        (!self.gone[at] && !is_sealed).then_some(at)
    }

    /// The facts after the update.
    pub(crate) fn finish(self) -> Facts {
        let Self { facts: Facts { mut vector, mut facts, mut removed }, dot, gone, stated, resets, .. } =
            self;
        if !resets.is_empty() {
            removed.push(Removed { place: RESETS_PLACE.to_vec(), seen: covering(resets.into_iter()) });
        }

        let mut gone = gone.into_iter();
        facts.retain(|_| !gone.next().unwrap_or(false));
        if !stated.is_empty() {
            vector.add(dot);
        }
        facts.extend(stated.into_iter().map(|(place, holds)| Fact { place, dot, holds }));
        // The sort is fast because the input is two sorted runs.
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
