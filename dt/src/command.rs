//! What is asked of a partition: the service's messages. Numbers and layouts are fixed once released.

use crate::{
    facts::{ArchivedFacts, At, FactPlace, Facts},
    kinds::{Change, Kind, PRECISION_DEFAULT, Value, hash},
};
use bytes::Bytes;
use rondel_core::{
    causal::{Entries, VersionVector},
    message, wire,
};

/// Changes a value: first it removes, then it states, and all of it or nothing. Coordinated: sent with `update`.
#[message(id = 1, reply = Updated, write, released = none)]
pub struct Update {
    /// What the client has seen, and so can remove. Without it, what the coordinator knows.
    pub(crate) seen: Option<VersionVector>,
    pub(crate) removals: Vec<Removal>,
    pub(crate) steps: Vec<Step>,
    /// How exact HyperLogLogs become at most.
    pub(crate) precision: u8,
    /// Answer with the facts.
    pub(crate) return_value: bool,
    /// The most bytes that they may have afterwards.
    pub(crate) bytes_max: u64,
}

/// Removes what stands at a place and below it.
#[wire(released = none)]
pub struct Removal {
    pub(crate) place: Vec<u8>,
    /// If the client has not said what it has seen, something must be there.
    pub(crate) must_exist: bool,
}

/// States something at a place.
#[wire(released = none)]
pub struct Step {
    pub(crate) place: Vec<u8>,
    pub(crate) what: What,
}

/// What a step states.
#[wire(released = none)]
pub enum What {
    /// That something is there.
    Presence,
    /// A counter goes on by this.
    Count(i64),
    /// A register has this text.
    Assign(Vec<u8>),
    /// A HyperLogLog was given things with these hashes.
    Observe(Vec<u64>),
}

/// What became of an update.
#[wire(released = none)]
pub enum Updated {
    /// The update was applied.
    Done,
    /// It was done, and this is known now.
    Facts(Facts),
    /// It was not done, and nothing was changed.
    Refused(UpdateRefusal),
}

/// Why an update was not done.
#[wire(released = none)]
pub enum UpdateRefusal {
    /// There is nothing at this place to remove.
    NotPresent(Vec<u8>),
    /// A counter's part would exceed 64 bits.
    Full,
    /// The value would have so many bytes.
    TooLarge(u64),
    /// The client claims to have seen updates that have not been made.
    ContextAhead,
}

/// Asks for every row that begins so and holds something. Scanned.
#[message(id = 2, reply = (), released = none)]
pub struct List {
    /// What the row begins with.
    pub(crate) prefix: Vec<u8>,
}

/// Asks for whole values. Scanned.
#[message(id = 3, reply = Facts, released = none)]
pub struct Whole {
    /// Also for those of which nothing is left.
    pub(crate) with_removed: bool,
}

/// States again what a value was. Coordinated: sent with `update`.
#[message(id = 4, reply = RestoreReply, write, released = none)]
pub struct Restore {
    /// What a quorum of replicas has seen, and is to be replaced.
    pub(crate) seen: VersionVector,
    pub(crate) facts: Facts,
    /// Also where there is a value.
    pub(crate) replace: bool,
}

/// The outcome of a [`Restore`].
#[wire(released = none)]
pub enum RestoreReply {
    /// The value was restored.
    Done,
    /// There is a value, which stays.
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
    /// A change of the value of a key, by a client that has seen this of it.
    pub(crate) fn of(change: &Change, seen: Option<VersionVector>) -> Self {
        let mut update = Self::nothing(seen);
        change.ask(&FactPlace::of(change.kind()), &mut update);
        update
    }

    /// Removes whatever a key holds, as far as the client has seen it.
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

    /// Whether it comes to the same if two replicas carry it out.
    pub(crate) fn may_be_done_twice(&self) -> bool {
        let counts = self.steps.iter().any(|step| matches!(step.what, What::Count(_)));
        !counts && (self.removals.is_empty() || self.seen.is_some())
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
        let is_known = self.seen.as_ref().is_none_or(|seen| facts.vector.descends(seen));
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
