//! Deltas: the difference between a value and a later version of it \[Delta\].
//!
//! A replica that contains the earlier version gets the same result from the delta as from merging the later version.
//! Rows store deltas, so neither their schema nor their meaning may change.

use super::{ArchivedFact, Fact, Facts, Removed, Splice, beyond};
use rondel_core::{
    causal::{Actor, Dot, Entries},
    proto::{Msg, Wire},
    wire,
};
use std::{cmp::Ordering, collections::BTreeMap};

/// The difference between two versions of a value.
#[doc(hidden)]
#[wire(released = none)]
#[derive(Default)]
pub struct Delta {
    /// The dots that only the later version has seen. It has removed all their facts that `added` lacks.
    seen: Vec<DotRange>,
    /// The facts that only the later version has, sorted.
    added: Vec<Fact>,
    /// The paths and dots of the facts that only the earlier version has.
    dropped: Vec<(Vec<u8>, Dot)>,
}

/// One actor's dots after the counter `after`, up to `last`.
#[wire(released = none)]
struct DotRange {
    after: u64,
    last: Dot,
}

impl ArchivedDelta {
    /// Returns the highest counter that the delta adds for `actor`, or 0.
    pub(crate) fn issued(&self, actor: Actor) -> u64 {
        let mut dots = self.seen.iter().map(|range| Dot::from(&range.last));
        dots.find(|dot| dot.actor == actor).map_or(0, |dot| dot.counter)
    }
}

/// Returns the delta from `old` to `new`. There is none if `new` does not contain `old`, defers a new removal, or differs
/// in more than `bytes_max`.
pub(crate) fn diff(old: &Msg<Facts>, new: &Msg<Facts>, bytes_max: usize) -> Option<Delta> {
    let vector = new.vector.to_vector();
    let deferred = beyond(&vector, old.removed.iter().map(Removed::decode).collect());
    if !vector.descends(&old.vector) || !new.is(&vector, &deferred) {
        return None;
    }

    let mut delta = Delta::default();
    for (actor, counter) in vector.iter() {
        let after = old.vector.get(actor);
        if after < counter {
            delta.seen.push(DotRange { after, last: Dot { actor, counter } });
        }
    }

    let mut earlier = old.facts.iter().peekable();
    let mut later = new.facts.iter().peekable();
    let mut bytes_left = bytes_max;
    loop {
        let order = match (earlier.peek(), later.peek()) {
            (None, None) => return Some(delta),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(one), Some(other)) => one.order(other),
        };
        match order {
            Ordering::Equal => {
                earlier.next();
                later.next();
            }
            Ordering::Less => {
                let fact = earlier.next()?;
                bytes_left = bytes_left.checked_sub(fact.place.len() + size_of::<Dot>())?;
                delta.dropped.push((fact.place.to_vec(), fact.dot()));
            }
            Ordering::Greater => {
                let fact = later.next().filter(|fact| !old.has_seen(fact))?;
                bytes_left = bytes_left.checked_sub(fact.bytes())?;
                delta.added.push(Fact::decode(fact));
            }
        }
    }
}

/// Applies deltas in order. Before each, the value must contain the delta's earlier version.
pub(crate) fn join(held: &Msg<Facts>, deltas: &[Msg<Delta>]) -> Msg<Facts> {
    let mut vector = held.vector.to_vector();
    let mut dropped = Vec::new();
    let mut added: BTreeMap<(&[u8], Dot), &ArchivedFact> = BTreeMap::new();

    for delta in deltas {
        for entry in delta.dropped.iter() {
            let id = (entry.0.as_slice(), Dot::from(&entry.1));
            added.remove(&id);
            dropped.extend(held.facts.binary_search_by_key(&id, ArchivedFact::id).ok());
        }

        // The value may have received a fact that was both added and removed within the delta.
        let ranges = || delta.seen.iter().map(DotRange::decode);
        for DotRange { after, last } in ranges().filter(|range| vector.get(range.last.actor) > range.after) {
            let is_removed = |fact: &ArchivedFact| {
                let dot = fact.dot();
                (dot.actor == last.actor && after < dot.counter && dot.counter <= last.counter)
                    && delta.added.binary_search_by_key(&fact.id(), ArchivedFact::id).is_err()
            };
            added.retain(|_, fact| !is_removed(fact));
            dropped.extend((0..held.facts.len()).filter(|index| is_removed(&held.facts[*index])));
        }

        let unseen = delta.added.iter().filter(|fact| !vector.covers(fact.dot()) && !held.has_seen(fact));
        added.extend(unseen.map(|fact| (fact.id(), fact)));
        ranges().for_each(|range| vector.add(range.last));
    }

    let removed = beyond(&vector, held.removed.iter().map(Removed::decode).collect());
    let facts = added.into_values().map(Fact::decode).collect();
    let dropped = dropped.into_iter().map(|index| index..index + 1).collect();
    Splice::new(held, dropped).replace(Facts { vector, facts, removed })
}
