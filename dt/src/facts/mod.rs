//! The state and merge shared by all CRDTs: an observed-remove set of facts. A fact has a path within the value (its
//! `place`), the dot of the update that added it, and an optional payload.
//!
//! A fact is a set element, one actor's share of a counter, or a register's value. Updates add facts and remove those
//! that their causal context covers, so one merge serves all types, including maps.
//!
//! The merge keeps a fact if both replicas have it, or if one has it and the other has never seen it. A replica has
//! seen the dots that its version vector covers, so a covered fact that it lacks was removed. A replica thus represents
//! two sets, the facts seen and the facts removed, and the merge takes the union of each. It is therefore commutative,
//! associative and idempotent, and loses no update. Removed elements leave no tombstones.
//!
//! A removal's context may be ahead of the replica that applies it. The removal is then deferred: its context is kept
//! ([`Removed`]) until the version vector catches up, and counts as seen only at and below its path. It is stored beside the
//! vector. Riak stores it in the field, and loses it if that field is removed meanwhile.
//!
//! Sources: the set without tombstones \[ORSWOT\]; the causal context that all parts of a value share \[Delta\].

mod delta;
mod difference;
mod draft;
pub(crate) mod folding;
mod history;
mod place;
mod reading;
pub(crate) mod resets;
mod splice;

pub(crate) use delta::{Delta, diff, join};
pub(crate) use difference::{Difference, RESTORER};
pub(crate) use draft::Draft;
pub(crate) use history::{forget, history, is_long, seen_by};
pub(crate) use place::{FactPlace, Step};
pub(crate) use reading::At;
pub(crate) use splice::Splice;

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

/// A replica's state of a CRDT of any type.
///
/// To embed it in a table's entry, call [`merge`](Facts::merge) and [`issued`](Facts::issued) from
/// [`Entry`](rondel_core::table::Entry), [`change`](Facts::change) from updates, and [`value`](Facts::value) from
/// reads.
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub struct Facts {
    /// The updates that this value has seen.
    pub(crate) vector: VersionVector,
    /// The live facts, sorted by path and then by dot.
    pub(crate) facts: Vec<Fact>,
    /// Deferred removals, sorted by path.
    pub(crate) removed: Vec<Removed>,
}

/// One dotted entry in a CRDT. Facts are immutable: an update removes one and adds its replacement.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Fact {
    /// The path, encoded by [`FactPlace`].
    pub(crate) place: Vec<u8>,
    /// The dot of the update, shared by all facts that it added.
    pub(crate) dot: Dot,
    /// The payload, or `None` if the fact records only presence.
    pub(crate) holds: Option<Box<Holds>>,
}

/// The payload of a fact.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub enum Holds {
    /// The counter totals of the dot's actor.
    Counted {
        /// The sum of the increments.
        up: u64,
        /// The sum of the decrements.
        down: u64,
    },
    /// The value of a register.
    Assigned {
        /// The timestamp, later than any that the coordinator knew.
        at: Hlc,
        /// The assigned bytes.
        value: Vec<u8>,
    },
    /// The HyperLogLog registers as the dot's coordinator knew them.
    Observed(Registers),
}

/// A deferred removal, whose context is ahead of this replica.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Removed {
    /// The path at and below which it removes facts.
    pub(crate) place: Vec<u8>,
    /// The entries of its context that the version vector does not cover yet.
    pub(crate) seen: VersionVector,
}

/// Upper bounds on encoding overhead, excluding variable-length data.
const FACTS_BYTES: usize = 32;
const FACT_BYTES: usize = 40;
const HOLDS_BYTES: usize = 24;
const ENTRY_BYTES: usize = 24;

impl Facts {
    /// An upper bound on the encoded size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let facts: usize = self.facts.iter().map(Fact::bytes).sum();
        let vector = |vector: &VersionVector| vector.count() * ENTRY_BYTES;
        let removed: usize =
            self.removed.iter().map(|it| FACT_BYTES + it.place.len() + vector(&it.seen)).sum();
        FACTS_BYTES + vector(&self.vector) + facts + removed
    }

    /// Returns the highest counter known for `actor`. Call it from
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
    /// Combines the payloads of two actors.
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
            // Facts at one path always have the same type.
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

    /// What identifies the fact, in sort order.
    fn id(&self) -> (&[u8], Dot) {
        (&self.place, self.dot())
    }

    /// As [`Fact::bytes`].
    fn bytes(&self) -> usize {
        let held = match self.holds() {
            None => 0,
            Some(ArchivedHolds::Counted { .. }) => HOLDS_BYTES,
            Some(ArchivedHolds::Assigned { value, .. }) => HOLDS_BYTES + value.len(),
            Some(ArchivedHolds::Observed(registers)) => HOLDS_BYTES + Registers::decode(registers).bytes(),
        };
        FACT_BYTES + self.place.len() + held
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

    /// Whether this replica has seen a fact, whether or not it was removed since.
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

/// The highest counter of `actor` in a version vector and in the deferred removals.
fn last_issued<'a, E: Entries + 'a>(vector: &E, removed: impl Iterator<Item = &'a E>, actor: Actor) -> u64 {
    removed.fold(vector.get(actor), |last, seen| last.max(seen.get(actor)))
}

/// Combines the facts of all actors into one payload per path.
pub(crate) fn at_once(facts: &Facts) -> BTreeMap<Vec<u8>, Option<Holds>> {
    let mut all: BTreeMap<Vec<u8>, Option<Holds>> = BTreeMap::new();
    for Fact { place, holds, .. } in facts.net_facts() {
        let here = all.entry(place).or_default();
        *here = match (here.take(), holds.map(|holds| *holds)) {
            (Some(one), Some(other)) => Some(one.and(other)),
            (one, other) => one.or(other),
        };
    }
    all
}

/// Returns the dot that restores `facts` over the quorum's version vector `seen`. It is deterministic, so replicas that
/// apply the restore independently add the same facts, and a counter does not count twice.
pub(crate) fn restoring(facts: &Facts, seen: &VersionVector) -> Dot {
    let actor = Actor { incarnation: Incarnation(digest(b"", &Msg::new(facts)).0), birth: 0 };
    Dot { actor, counter: seen.get(actor) + 1 }
}

/// Whether a merge of `incoming` into `held` has exactly the facts of `incoming`.
///
/// Version vectors can't tell this, because a removal has no dot.
pub(crate) fn merge_yields_incoming(held: &Msg<Facts>, incoming: &Msg<Facts>) -> bool {
    kept(held, incoming).is_incoming
}

/// Merges two replicas. Facts are copied only if the result differs from both.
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

/// The facts that survive a merge, and whether they equal those of either side.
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
        // A fact on one side only survives unless the other side has seen it, and so has removed it.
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

/// Normalizes deferred removals: drops the entries that `vector` or a removal at an enclosing path covers.
fn beyond(vector: &VersionVector, mut removed: Vec<Removed>) -> Vec<Removed> {
    removed.sort_by(|one, other| one.place.cmp(&other.place));
    let mut said: Vec<Removed> = Vec::with_capacity(removed.len());
    // Indexes into `said` of the removals at or above the current path.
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

    if let Some(stored) = said.iter_mut().rfind(|removed| removed.place == resets::RESETS_PLACE) {
        stored.seen = resets::without_earlier_series(&stored.seen);
    }
    said
}

/// Hashes the facts independently of their encoding. Path and dot determine a payload, so payloads are omitted.
pub(crate) fn digest(key: &[u8], facts: &Msg<Facts>) -> Digest {
    let mut hashed = Vec::with_capacity(facts.bytes().len());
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
