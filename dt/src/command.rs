//! Vnode messages of the CRDT service. Message ids and schemas are fixed once released.

use crate::{
    facts::{
        ArchivedFacts, At, FactPlace, Facts,
        resets::{is_totals, may_have_counters},
    },
    kinds::{Change, Kind, PRECISION_DEFAULT, Value, hash},
};
use bytes::Bytes;
use rondel_core::{
    causal::{Entries, VersionVector},
    message, wire,
};
use std::collections::BTreeSet;

/// Atomically applies removals and then steps to a value. Send it with `update`, so that it runs on the coordinator.
#[message(id = 1, reply = Updated, write, released = none)]
pub struct Update {
    /// The causal context of the removals. Without it, they apply to all that the coordinator holds.
    pub(crate) seen: Option<VersionVector>,
    pub(crate) removals: Vec<Removal>,
    pub(crate) steps: Vec<Step>,
    /// The maximum HyperLogLog precision.
    pub(crate) precision: u8,
    /// Whether to reply with the resulting facts.
    pub(crate) return_value: bool,
    /// The maximum size of the value after the update, in bytes.
    pub(crate) bytes_max: u64,
}

/// An [`Update`] that keeps [`resets`](crate::facts::resets). Release 0.1.6 lacks it, and would not count them.
#[message(id = 6, reply = Updated, write, released = none)]
pub(crate) struct CounterUpdate {
    pub(crate) update: Update,
}

/// Removes the facts at and below a path.
#[wire(released = none)]
pub struct Removal {
    pub(crate) place: Vec<u8>,
    /// Whether an update without a context fails if there is nothing to remove.
    pub(crate) must_exist: bool,
}

/// Adds a fact at a path.
#[wire(released = none)]
pub struct Step {
    pub(crate) place: Vec<u8>,
    pub(crate) what: What,
}

/// The operation of a step.
#[wire(released = none)]
pub enum What {
    /// Records that an element or field exists.
    Presence,
    /// Adds this amount to a counter.
    Count(i64),
    /// Assigns this value to a register.
    Assign(Vec<u8>),
    /// Adds these hashes to a HyperLogLog.
    Observe(Vec<u64>),
}

/// The outcome of an update.
#[wire(released = none)]
pub enum Updated {
    /// The update was applied.
    Done,
    /// The update was applied, with these resulting facts.
    Facts(Facts),
    /// The update was refused. Nothing was changed.
    Refused(UpdateRefusal),
}

/// Why an update was refused.
#[wire(released = none)]
pub enum UpdateRefusal {
    /// There is nothing to remove at this path.
    NotPresent(Vec<u8>),
    /// An actor's share of a counter would exceed 64 bits.
    Full,
    /// The value would be too large. Holds its size in bytes.
    TooLarge(u64),
    /// The context covers dots that have not been issued.
    ContextAhead,
}

/// Scan message that selects non-empty rows by row key prefix.
#[message(id = 2, reply = (), released = none)]
pub struct List {
    /// The row key prefix.
    pub(crate) prefix: Vec<u8>,
}

/// Scan message that returns whole values.
#[message(id = 3, reply = Facts, released = none)]
pub struct Whole {
    /// Whether to include deleted values.
    pub(crate) with_removed: bool,
}

/// Restores a value under a new dot. Send it with `update`, so that it runs on the coordinator.
#[message(id = 4, reply = RestoreReply, write, released = none)]
pub struct Restore {
    /// The version vector from a quorum read, which the restore supersedes.
    pub(crate) seen: VersionVector,
    pub(crate) facts: Facts,
    /// Whether to overwrite an existing value.
    pub(crate) replace: bool,
}

/// The outcome of a [`Restore`].
#[wire(released = none)]
pub enum RestoreReply {
    /// The value was restored.
    Done,
    /// The key already has a value, which was kept.
    Stays,
}

/// Merges a value with its history into the key, as a replica would. Coordinated: sent with `update`.
#[message(id = 5, reply = RestoreReply, write, released = none)]
pub(crate) struct MergeBackup {
    pub(crate) facts: Facts,
    /// If false, a value that `facts` has not seen makes the coordinator refuse.
    pub(crate) replace: bool,
}

impl Update {
    /// Translates a change with the causal context `seen` into an update.
    pub(crate) fn of(change: &Change, seen: Option<VersionVector>) -> Self {
        let mut update = Self::nothing(seen);
        change.ask(&FactPlace::of(change.kind()), &mut update);
        update
    }

    /// Returns an update that removes all facts that `seen` covers.
    pub(crate) fn delete(seen: Option<VersionVector>) -> Self {
        let mut update = Self::nothing(seen);
        update.remove(&FactPlace::default(), false);
        update
    }

    fn nothing(seen: Option<VersionVector>) -> Self {
        Self {
            seen,
            removals: Vec::new(),
            steps: Vec::new(),
            precision: PRECISION_DEFAULT,
            return_value: false,
            bytes_max: u64::MAX,
        }
    }

    /// Whether the result is the same if two replicas each apply the update.
    pub(crate) fn may_be_done_twice(&self) -> bool {
        let counts = self.steps.iter().any(|step| matches!(step.what, What::Count(_)));
        !counts && (self.removals.is_empty() || self.seen.is_some())
    }

    /// Whether it counts, or may remove a counter.
    pub(crate) fn concerns_counters(&self) -> bool {
        self.steps.iter().any(|step| matches!(step.what, What::Count(_)))
            || self.removals.iter().any(|removal| may_have_counters(&removal.place))
    }

    /// Returns the removed paths that may have counters.
    pub(crate) fn counter_removals(&self) -> BTreeSet<&[u8]> {
        self.removals
            .iter()
            .map(|removal| &removal.place[..])
            .filter(|place| may_have_counters(place))
            .collect()
    }

    /// Whether it removes or replaces something, and adds no element, field or text to these facts.
    pub(crate) fn shrinks(&self, facts: &ArchivedFacts) -> bool {
        let adds_nothing = |Step { place, what }: &Step| {
            At::find(facts, place).is_some_and(|at| match what {
                What::Presence => true,
                What::Assign(text) => text.len() <= Value::read(Kind::Register, at).len_bytes(),
                What::Count(_) | What::Observe(_) => false,
            })
        };
        let assigns = self.steps.iter().any(|step| matches!(step.what, What::Assign(_)));
        // A context that is ahead of the value would be stored with every removal.
        let known = facts.causal_context();
        let mut seen = self.seen.iter().flat_map(VersionVector::iter);
        let is_known = seen.all(|(actor, counter)| is_totals(actor) || known.get(actor) >= counter);
        (assigns || !self.removals.is_empty()) && is_known && self.steps.iter().all(adds_nothing)
    }

    pub(crate) fn remove(&mut self, place: &FactPlace, must_exist: bool) {
        self.removals.push(Removal { place: place.clone().into_bytes(), must_exist });
    }

    pub(crate) fn state(&mut self, place: &FactPlace) {
        self.step(place, What::Presence);
    }

    pub(crate) fn count(&mut self, place: &FactPlace, by: i64) {
        self.step(place, What::Count(by));
    }

    pub(crate) fn assign(&mut self, place: &FactPlace, text: &[u8]) {
        self.step(place, What::Assign(text.to_vec()));
    }

    pub(crate) fn observe(&mut self, place: &FactPlace, things: &[Bytes]) {
        self.step(place, What::Observe(things.iter().map(|thing| hash(thing)).collect()));
    }

    fn step(&mut self, place: &FactPlace, what: What) {
        self.steps.push(Step { place: place.clone().into_bytes(), what });
    }
}
