//! Restores a value by its difference from another, so that concurrent updates stay.
//!
//! A counter loses the amounts that the replaced value has counted, as by a client's removal, and gets one share with the
//! target's total. That needs [resets](super::resets). Without them it keeps its shares, and gets a compensating one.
//!
//! Compensating is the worse choice: if a share of −1,000 restores 1,005 to 5 while a client deletes the counter, it
//! reads −1,000. But release 0.1.6 counts no resets, so there a concurrent increment would bring back its actor's whole
//! total.

#[cfg(test)]
mod tests;

use super::{Draft, Fact, Facts, Holds, at_once, put_place, resets::totals};
use crate::{facts::FactPlace, kinds::Kind};
use rondel_buckets::RewindVerdict;
use rondel_core::{
    causal::{Actor, Dot, Entries as _, Incarnation, VersionVector},
    proto::{Msg, Wire as _},
    vnode::Digest,
};
use std::collections::{BTreeMap, BTreeSet};

/// The actor of all differences. Of two that have not seen each other, the later dot covers the earlier one, so a repeated
/// restore never counts twice. No store's actor has the birth 0.
pub(crate) const RESTORER: Actor = Actor { incarnation: Incarnation(0), birth: 0 };
/// The low bits of a dot's counter, which tell apart different changes in one millisecond.
const HASH_BITS: u32 = 16;

/// A change of a value from one state to another.
pub(crate) struct Difference<'a> {
    pub(crate) from: &'a Facts,
    pub(crate) to: &'a Facts,
    /// The time of the restore. Every attempt that has the same time applies the same dot.
    pub(crate) at_ms: u64,
    /// The time of the difference that this one reverses. `from` then has the right content, but not its present history.
    pub(crate) undoes_ms: Option<u64>,
    /// Whether all members count resets.
    pub(crate) has_resets: bool,
}

/// A path whose value differs between the two states.
struct PlaceChange {
    place: Vec<u8>,
    old: Option<PlaceValue>,
    new: Option<PlaceValue>,
    /// The payload of the new value, if there is such a value.
    holds: Option<Holds>,
}

impl PlaceChange {
    /// Returns the old and the new total, if the path is that of a counter.
    fn totals(&self) -> Option<[i128; 2]> {
        let [old, new] = [&self.old, &self.new].map(|value| value.as_ref().and_then(PlaceValue::count));
        old.or(new).map(|_| [old.unwrap_or(0), new.unwrap_or(0)])
    }
}

impl Difference<'_> {
    /// Returns `held` after the change, or `None` unless the change is due or an earlier attempt has made it.
    pub(crate) fn apply(&self, held: Facts) -> Option<Facts> {
        let mut dot = self.dot();
        let last = held.vector.get(RESTORER);
        if last == dot.counter {
            return Some(held);
        }

        let hash = dot.counter % (1 << HASH_BITS);
        match self.verdict(&held) {
            RewindVerdict::Due => {}
            RewindVerdict::Reached if last > dot.counter && last % (1 << HASH_BITS) == hash => {
                return Some(held);
            }
            RewindVerdict::Reached | RewindVerdict::Changed => return None,
        }
        // An earlier rewind may have had a clock that was ahead.
        dot.counter = dot.counter.max(next_counter(&held, 0) | hash);

        let present = values_of(&held);
        let mut draft = self.draft(&held, dot);
        for change in self.changes() {
            let total = change.totals();
            let PlaceChange { place, old, new, holds } = change;
            match (total, new) {
                (None, Some(_)) => draft.state(place, holds),
                (None, None) => draft.retract(&place),
                (Some(_), None) if self.has_resets || present.get(&place) == old.as_ref() => {
                    draft.remove(&place)
                }
                (Some([_, new]), Some(_)) if self.has_resets => {
                    draft.remove(&place);
                    add_to_own_share(&mut draft, place, new);
                }
                (Some([old, new]), _) => add_to_own_share(&mut draft, place, new - old),
            }
        }

        let mut changed = draft.finish();
        changed.vector.add(dot);
        Some(changed)
    }

    pub(crate) fn verdict(&self, held: &Facts) -> RewindVerdict {
        let changes = self.changes();
        let replaceable = self.replaceable_totals(held, &changes);
        let present = values_of(held);
        let root = FactPlace::of(Kind::Counter).into_bytes();
        let is_plain_counter = matches!(&changes[..], [only] if only.place == root);

        let has_total = |side: usize| {
            changes
                .iter()
                .all(|it| it.totals().is_none_or(|totals| replaceable.get(&it.place) == Some(&totals[side])))
        };
        let has_place = |value: &Option<PlaceValue>| value.is_none() || present.contains_key(&root);
        let [is_planned, is_reached] = match is_plain_counter {
            true => [has_total(0) && has_place(&changes[0].old), has_total(1) && has_place(&changes[0].new)],
            false => [has_total(0) && present == values_of(self.from), present == values_of(self.to)],
        };

        if is_planned && !self.has_later_update(held, &changes) {
            RewindVerdict::Due
        } else if is_reached {
            RewindVerdict::Reached
        } else {
            RewindVerdict::Changed
        }
    }

    fn changes(&self) -> Vec<PlaceChange> {
        let mut from = values_of(self.from);
        let mut to = at_once(self.to);
        let places: BTreeSet<Vec<u8>> = from.keys().chain(to.keys()).cloned().collect();

        let change = |place: Vec<u8>| {
            let target = to.remove(&place);
            let new = target.as_ref().map(|holds| PlaceValue::of(holds.as_ref()));
            PlaceChange { old: from.remove(&place), new, holds: target.flatten(), place }
        };
        places.into_iter().map(change).filter(|change| change.old != change.new).collect()
    }

    /// Returns the state whose history the key must have: the later of the two.
    fn planned(&self) -> &Facts {
        if self.undoes_ms.is_some() { self.to } else { self.from }
    }

    /// Whether a client has made an update that the content does not show, and that the change would reverse.
    fn has_later_update(&self, held: &Facts, changes: &[PlaceChange]) -> bool {
        let is_later = |dot: Dot| dot.actor != RESTORER && !self.planned().vector.covers(dot);
        if held.facts.is_empty() {
            return held.vector.iter().any(|(actor, counter)| is_later(Dot { actor, counter }));
        }

        let others = changes.iter().filter(|change| change.totals().is_none());
        others.flat_map(|change| facts_at(&held.facts, &change.place)).any(|fact| is_later(fact.dot))
    }

    /// Returns for each changed counter the amount that the planned state and restores have counted, and that is still there.
    fn replaceable_totals(&self, held: &Facts, changes: &[PlaceChange]) -> BTreeMap<Vec<u8>, i128> {
        let mut counters =
            Vec::from_iter(changes.iter().filter(|it| it.totals().is_some()).map(|it| &it.place));
        if counters.is_empty() {
            return BTreeMap::new();
        }
        let counted = held.net_facts();

        if !self.has_resets {
            let planned = self.planned().net_facts();
            let total = |place: &[u8]| {
                let is_kept = |share: &&Fact| facts_at(&counted, place).any(|later| later.continues(share));
                let of_clients = facts_at(&planned, place).filter(|share| share.dot.actor != RESTORER);
                let of_restores = facts_at(&counted, place).filter(|share| share.dot.actor == RESTORER);
                sum(of_clients.filter(is_kept).chain(of_restores))
            };
            return counters.into_iter().map(|place| (place.clone(), total(place))).collect();
        }

        // A later fold has mixed the planned amounts with others.
        let (context, _) = self.context(held);
        let stored = Msg::new(held);
        counters.retain(|place| !stored.splits_sum(&context, place));

        let mut draft = self.draft(held, self.dot());
        counters.iter().for_each(|place| draft.remove(place));
        let left = draft.finish().net_facts();
        let removed = |place: &[u8]| sum(facts_at(&counted, place)) - sum(facts_at(&left, place));
        counters.into_iter().map(|place| (place.clone(), removed(place))).collect()
    }

    /// Begins an update as a client that has read both states and all restores, but no later update.
    fn draft(&self, held: &Facts, dot: Dot) -> Draft {
        let (context, totals) = self.context(held);
        let mut draft = Draft::new(held.clone(), dot, Some(context));
        if self.has_resets {
            draft.keep_resets(totals);
        }
        draft
    }

    /// Returns the dots and the totals of that client's context.
    fn context(&self, held: &Facts) -> (VersionVector, VersionVector) {
        let mut seen = VersionVector::default();
        for state in [self.from, self.to].map(Msg::new) {
            seen.merge(&state.causal_context());
            state.add_totals(&mut seen);
        }
        let totals = totals::take(&mut seen);

        // An entry that was pruned, or is of another cluster, would stay as a deferred removal.
        let known = Msg::new(held).causal_context();
        let limited = |(actor, last): (Actor, u64)| match actor == RESTORER {
            true => (actor, last),
            false => (actor, last.min(seen.get(actor))),
        };
        (known.iter().map(limited).filter(|(_, counter)| *counter > 0).collect(), totals)
    }

    fn dot(&self) -> Dot {
        let hash = Digest::of(&[&self.from.content(), &self.to.content()]).0 % (1 << HASH_BITS);
        // An undo follows the dot of the difference that it reverses.
        let at_ms = self.undoes_ms.map_or(self.at_ms, |undoes_ms| {
            self.at_ms.max((next_counter(self.to, undoes_ms) >> HASH_BITS) + 1)
        });
        Dot { actor: RESTORER, counter: next_counter(self.from, at_ms) | hash }
    }
}

impl Fact {
    /// Whether this share includes all that an earlier one has counted.
    fn continues(&self, earlier: &Self) -> bool {
        let totals = self.totals().zip(earlier.totals());
        self.dot.actor == earlier.dot.actor
            && totals.is_some_and(|(now, then)| now.0 >= then.0 && now.1 >= then.1)
    }
}

impl Facts {
    /// Returns bytes that are equal for two values if readers see no difference, whatever their histories.
    #[must_use]
    pub fn content(&self) -> Vec<u8> {
        let mut content = Vec::new();
        for (place, holds) in at_once(self) {
            put_place(&mut content, &place);
            match PlaceValue::of(holds.as_ref()) {
                PlaceValue::Count(count) => put_place(&mut content, &count.to_le_bytes()),
                PlaceValue::Bytes(bytes) => put_place(&mut content, &bytes),
            }
        }
        content
    }
}

/// What readers see at one path.
#[derive(PartialEq, Eq)]
enum PlaceValue {
    Count(i128),
    Bytes(Vec<u8>),
}

impl PlaceValue {
    fn of(holds: Option<&Holds>) -> Self {
        match holds {
            None => Self::Bytes(Vec::new()),
            Some(Holds::Counted { up, down }) => Self::Count(i128::from(*up) - i128::from(*down)),
            Some(Holds::Assigned { value, .. }) => Self::Bytes(value.clone()),
            Some(Holds::Observed(registers)) => Self::Bytes(registers.encode().into()),
        }
    }

    fn count(&self) -> Option<i128> {
        match self {
            Self::Count(count) => Some(*count),
            Self::Bytes(_) => None,
        }
    }
}

fn values_of(facts: &Facts) -> BTreeMap<Vec<u8>, PlaceValue> {
    at_once(facts).into_iter().map(|(place, holds)| (place, PlaceValue::of(holds.as_ref()))).collect()
}

fn sum<'a>(shares: impl Iterator<Item = &'a Fact>) -> i128 {
    shares.filter_map(Fact::totals).map(|(up, down)| i128::from(up) - i128::from(down)).sum()
}

/// Returns a counter above all that `seen` has, without its hash. It follows from the time, so the removal of an earlier
/// restore does not cover it, even if the quorum has collected that removal and another replica has not.
fn next_counter(seen: &Facts, at_ms: u64) -> u64 {
    at_ms.max((seen.vector.get(RESTORER) >> HASH_BITS) + 1) << HASH_BITS
}

fn facts_at<'a>(facts: &'a [Fact], place: &'a [u8]) -> impl Iterator<Item = &'a Fact> {
    let first = facts.partition_point(|fact| &fact.place[..] < place);
    facts[first..].iter().take_while(move |fact| fact.place == place)
}

fn add_to_own_share(draft: &mut Draft, place: Vec<u8>, by: i128) {
    let (up, down) = draft.own_totals(&place).unwrap_or_default();
    let amount = u64::try_from(by.unsigned_abs()).unwrap_or(u64::MAX);
    let holds = match by {
        0.. => Holds::Counted { up: up.saturating_add(amount), down },
        _ => Holds::Counted { up, down: down.saturating_add(amount) },
    };
    draft.state_own(place, holds);
}
