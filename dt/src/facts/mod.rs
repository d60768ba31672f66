//! What the replicas of a key know, whatever the key holds: facts, each with a place, the dot of the update that
//! stated it, and perhaps something to hold. The item of a row.
//!
//! Every data type is made of facts. An element of a set is one; so is what an actor has counted, or the text that was
//! assigned to a register. Updates add facts and take away those that their client has seen. So there is one merge for
//! all types, and maps need no other than sets.
//!
//! The merge keeps a fact that both copies have, or that one has and the other has never seen. A copy has seen what its
//! version vector covers: what it covers and does not have was taken away. In other words, a copy stands for two sets of
//! facts, all that it has seen and those of them that are gone, and the merge is the union of both. Hence its laws: it
//! is commutative, associative and idempotent, and forgets nothing. No removed element leaves anything behind.
//!
//! A removal may have seen more than the replica that carries it out. What it has seen is then kept beside the vector
//! ([`Removed`]) until the vector has caught up, and counts as seen at that place alone.
//!
//! Sources: the set without tombstones \[ORSWOT\]; the causal context that all parts of a value share \[Delta\].

mod draft;
mod history;
mod place;
mod reading;

pub(crate) use draft::Draft;
pub(crate) use history::{forget, history, is_long, seen_by};
pub(crate) use place::{FactPlace, Step};
pub(crate) use reading::At;

use crate::kinds::Registers;
use rondel_core::{
    causal::{Dot, Entries, Incarnation, VersionVector},
    proto::{
        Msg, Wire,
        id::{Actor, Hlc},
    },
    vnode::{Digest, Merged},
    wire,
};
use std::{cmp::Ordering, collections::BTreeMap, iter};

/// Everything that a replica knows of a value, whatever its type.
///
/// In an application's own table, an entry with such a field hands on to it: [`merge`](Facts::merge) and
/// [`issued`](Facts::issued) from [`Entry`](rondel_core::table::Entry), [`change`](Facts::change) from its updates, and
/// [`value`](Facts::value) from what reads it.
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub struct Facts {
    /// The updates that this value has seen.
    pub(crate) vector: VersionVector,
    /// What of that is not gone: in the order of their places, and of their dots at one place.
    pub(crate) facts: Vec<Fact>,
    /// What was removed before it arrived here, in the order of places.
    pub(crate) removed: Vec<Removed>,
}

/// Something that an update has stated. It never changes: an update that knows better takes it away and states anew.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Fact {
    /// Where, as [`FactPlace`] writes it.
    pub(crate) place: Vec<u8>,
    /// The update. All that one update states has one dot.
    pub(crate) dot: Dot,
    /// What there is to know besides that something is there.
    pub(crate) holds: Option<Box<Holds>>,
}

/// What a fact holds.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub enum Holds {
    /// All that the dot's actor has counted at this place.
    Counted {
        /// The sum of the increments.
        up: u64,
        /// The sum of the decrements.
        down: u64,
    },
    /// The text of a register.
    Assigned {
        /// When: later than all that its coordinator knew of.
        at: Hlc,
        /// The text.
        value: Vec<u8>,
    },
    /// Of a HyperLogLog, all that the dot's coordinator knew.
    Observed(Registers),
}

/// A removal that had seen more than the replica that keeps it.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Removed {
    /// At and below which place.
    pub(crate) place: Vec<u8>,
    /// What it had seen beyond the vector.
    pub(crate) seen: VersionVector,
}

/// What an archive takes besides places, vectors and what facts hold, at most.
const FACTS_BYTES: usize = 32;
const FACT_BYTES: usize = 40;
const HOLDS_BYTES: usize = 24;
const ENTRY_BYTES: usize = 24;

impl Facts {
    /// About how many bytes the archive has; never less.
    pub(crate) fn bytes(&self) -> usize {
        let facts: usize = self.facts.iter().map(Fact::bytes).sum();
        let vector = |vector: &VersionVector| vector.count() * ENTRY_BYTES;
        let removed: usize =
            self.removed.iter().map(|it| FACT_BYTES + it.place.len() + vector(&it.seen)).sum();
        FACTS_BYTES + vector(&self.vector) + facts + removed
    }

    /// The number of the last update that they know of an actor: for
    /// [`Entry::issued`](rondel_core::table::Entry::issued).
    #[must_use]
    pub fn issued(&self, actor: Actor) -> u64 {
        last_issued(&self.vector, self.removed.iter().map(|it| &it.seen), actor)
    }
}

impl Fact {
    fn bytes(&self) -> usize {
        let held = match self.holds.as_deref() {
            None => 0,
            Some(Holds::Counted { .. }) => HOLDS_BYTES,
            Some(Holds::Assigned { value, .. }) => HOLDS_BYTES + value.len(),
            Some(Holds::Observed(registers)) => HOLDS_BYTES + registers.bytes(),
        };
        FACT_BYTES + self.place.len() + held
    }
}

impl Holds {
    /// What two actors have stated, taken together.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Counted { up, down }, Self::Counted { up: more_up, down: more_down }) => {
                Self::Counted { up: up.saturating_add(more_up), down: down.saturating_add(more_down) }
            }
            (Self::Observed(one), Self::Observed(other)) => Self::Observed(one.merged(&other)),
            (Self::Assigned { at, value }, Self::Assigned { at: at_other, value: other }) => {
                let (at, value) = (at, value).max((at_other, other));
                Self::Assigned { at, value }
            }
            // No place has facts of two types.
            (one, _) => one,
        }
    }
}

impl ArchivedFact {
    pub(crate) fn dot(&self) -> Dot {
        (&self.dot).into()
    }

    pub(crate) fn holds(&self) -> Option<&ArchivedHolds> {
        self.holds.as_ref().map(|holds| &**holds)
    }

    fn order(&self, other: &Self) -> Ordering {
        let places = self.place.as_slice().cmp(other.place.as_slice());
        places.then_with(|| self.dot().cmp(&other.dot()))
    }
}

impl ArchivedFacts {
    /// See [`last_issued`].
    pub(crate) fn issued(&self, actor: Actor) -> u64 {
        last_issued(&self.vector, self.removed.iter().map(|it| &it.seen), actor)
    }

    /// Whether it has seen a fact, be it gone or not.
    fn has_seen(&self, fact: &ArchivedFact) -> bool {
        self.vector.covers(fact.dot())
            || self.removals_above(&fact.place).any(|it| it.seen.covers(fact.dot()))
    }

    /// The deferred removals whose places are prefixes of `place`. A merge asks this for every fact, so it uses binary search.
    fn removals_above<'a>(&'a self, mut place: &'a [u8]) -> impl Iterator<Item = &'a ArchivedRemoved> {
        let mut rest = self.removed.as_slice();
        iter::from_fn(move || {
            loop {
                let up_to_place = &rest[..rest.partition_point(|it| it.place.as_slice() <= place)];
                let (nearest, before) = up_to_place.split_last()?;
                // Any earlier prefix of `place` is a prefix of `nearest` too.
                let shared = iter::zip(place, nearest.place.as_slice()).take_while(|(a, b)| a == b).count();
                (rest, place) = (before, &place[..shared]);
                if shared == nearest.place.len() {
                    return Some(nearest);
                }
            }
        })
    }

    fn is(&self, vector: &VersionVector, removed: &[Removed]) -> bool {
        let equal = |(ours, theirs): (&ArchivedRemoved, &Removed)| {
            ours.place.as_slice() == theirs.place && ours.seen.compare(&theirs.seen) == Some(Ordering::Equal)
        };
        self.vector.compare(vector) == Some(Ordering::Equal)
            && self.removed.len() == removed.len()
            && self.removed.iter().zip(removed).all(equal)
    }
}

/// The number of the last dot that facts, or a removal among them, have seen of an actor.
fn last_issued<'a, E: Entries + 'a>(vector: &E, removed: impl Iterator<Item = &'a E>, actor: Actor) -> u64 {
    removed.fold(vector.get(actor), |last, seen| last.max(seen.get(actor)))
}

/// What facts of several actors come to at each place, as one actor would state it.
pub(crate) fn at_once(facts: Facts) -> BTreeMap<Vec<u8>, Option<Holds>> {
    let mut all: BTreeMap<Vec<u8>, Option<Holds>> = BTreeMap::new();
    for Fact { place, holds, .. } in facts.facts {
        let here = all.entry(place).or_default();
        *here = match (here.take(), holds.map(|holds| *holds)) {
            (Some(one), Some(other)) => Some(one.and(other)),
            (one, other) => one.or(other),
        };
    }
    all
}

/// The update that brings facts back, where a quorum has seen this. Its name follows from both: replicas that carry it out
/// without having heard of each other state the same, and a counter does not count twice.
pub(crate) fn restoring(facts: &Facts, seen: &VersionVector) -> Dot {
    let actor = Actor { incarnation: Incarnation(digest(b"", &Msg::new(facts)).0), birth: 0 };
    Dot { actor, counter: seen.get(actor) + 1 }
}

/// Merges two copies. Facts are only copied if neither side is the result.
pub(crate) fn merge(held: &Msg<Facts>, incoming: &Msg<Facts>) -> Merged<Facts> {
    let kept = kept(held, incoming);
    let mut vector = held.vector.to_vector();
    vector.merge(&incoming.vector);
    let removed = held.removed.iter().chain(incoming.removed.iter()).map(Removed::decode).collect();
    let removed = beyond(&vector, removed);
    if kept.is_held && held.is(&vector, &removed) {
        Merged::Held
    } else if kept.is_incoming && incoming.is(&vector, &removed) {
        Merged::Incoming
    } else {
        let facts = kept.facts.into_iter().map(Fact::decode).collect();
        Merged::Both(Facts { vector, facts, removed })
    }
}

/// The facts that outlast a merge, and whether these are all that one side has.
struct KeptFacts<'a> {
    facts: Vec<&'a ArchivedFact>,
    is_held: bool,
    is_incoming: bool,
}

fn kept<'a>(held: &'a ArchivedFacts, incoming: &'a ArchivedFacts) -> KeptFacts<'a> {
    let (mut ours, mut theirs) = (held.facts.iter().peekable(), incoming.facts.iter().peekable());
    let facts = Vec::with_capacity(held.facts.len().max(incoming.facts.len()));
    let mut kept = KeptFacts { facts, is_held: true, is_incoming: true };
    loop {
        let order = match (ours.peek(), theirs.peek()) {
            (None, None) => return kept,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(ours), Some(theirs)) => ours.order(theirs),
        };
        // Of a fact that one side lacks, the other side's is kept unless the first has seen it go.
        match order {
            Ordering::Equal => {
                kept.facts.extend(ours.next());
                theirs.next();
            }
            Ordering::Less => match ours.next().filter(|fact| !incoming.has_seen(fact)) {
                Some(fact) => {
                    kept.facts.push(fact);
                    kept.is_incoming = false;
                }
                None => kept.is_held = false,
            },
            Ordering::Greater => match theirs.next().filter(|fact| !held.has_seen(fact)) {
                Some(fact) => {
                    kept.facts.push(fact);
                    kept.is_held = false;
                }
                None => kept.is_incoming = false,
            },
        }
    }
}

/// What removals have seen beyond a vector, said once: not below a place what holds there anyway.
fn beyond(vector: &VersionVector, mut removed: Vec<Removed>) -> Vec<Removed> {
    removed.sort_by(|one, other| one.place.cmp(&other.place));
    let mut said: Vec<Removed> = Vec::with_capacity(removed.len());
    // Those of `said` at or above the place in hand.
    let mut around: Vec<usize> = Vec::new();
    for Removed { place, seen } in removed {
        while around.pop_if(|at| !place.starts_with(&said[*at].place)).is_some() {}
        let is_new = |(actor, counter): &(Actor, u64)| {
            let dot = Dot { actor: *actor, counter: *counter };
            !vector.covers(dot) && !around.iter().any(|at| said[*at].seen.covers(dot))
        };
        let seen: VersionVector = seen.iter().filter(is_new).collect();
        match said.last_mut() {
            _ if seen.is_empty() => {}
            Some(last) if last.place == place => last.seen.merge(&seen),
            _ => {
                around.push(said.len());
                said.push(Removed { place, seen });
            }
        }
    }
    said
}

/// A hash of what the facts mean. What a fact holds follows from its place and dot.
pub(crate) fn digest(key: &[u8], facts: &Msg<Facts>) -> Digest {
    let mut hashed = Vec::with_capacity(64 + facts.facts.len() * 40);
    put_vector(&mut hashed, &facts.vector);
    for removed in facts.removed.iter() {
        put_place(&mut hashed, &removed.place);
        put_vector(&mut hashed, &removed.seen);
    }
    let apart = hashed.len();
    for fact in facts.facts.iter() {
        put_place(&mut hashed, &fact.place);
        put_dot(&mut hashed, fact.dot());
    }
    let (seen, stated) = hashed.split_at(apart);
    Digest::of(&[key, seen, stated])
}

fn put_place(out: &mut Vec<u8>, place: &[u8]) {
    out.extend_from_slice(&(place.len() as u64).to_le_bytes());
    out.extend_from_slice(place);
}

fn put_vector(out: &mut Vec<u8>, vector: &impl Entries) {
    out.extend_from_slice(&(vector.count() as u64).to_le_bytes());
    for index in 0..vector.count() {
        let (actor, counter) = vector.entry(index);
        put_dot(out, Dot { actor, counter });
    }
}

fn put_dot(out: &mut Vec<u8>, dot: Dot) {
    for number in [dot.actor.incarnation.0, dot.actor.birth, dot.counter] {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

#[cfg(test)]
mod tests;
