//! The CRDT types: how a change becomes facts, and how facts are read as a value. Each submodule documents the merge
//! semantics of one type.

mod counter;
mod flag;
mod gset;
mod hll;
mod map;
mod register;
mod set;

pub(crate) use counter::count;
pub use hll::{PRECISION_DEFAULT, PRECISION_MAX, PRECISION_MIN};
pub(crate) use hll::{Registers, hash, observe};
pub use map::{Field, MapChange};
pub(crate) use register::assign;

use crate::{
    command::Update,
    facts::{At, FactPlace},
};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The size that a number counts as, in bytes.
const NUMBER_BYTES: usize = 8;

/// The type of a CRDT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A counter that can be incremented and decremented.
    Counter,
    /// An add-wins set.
    Set,
    /// A last-write-wins register. Only allowed in maps.
    Register,
    /// An enable-wins flag. Only allowed in maps.
    Flag,
    /// A map of named fields, each a CRDT.
    Map,
    /// A grow-only set.
    Gset,
    /// A HyperLogLog, which estimates the number of distinct elements.
    Hll,
}

impl Kind {
    /// All types, ordered by their stored number.
    pub const ALL: [Self; 7] =
        [Self::Counter, Self::Set, Self::Register, Self::Flag, Self::Map, Self::Gset, Self::Hll];

    /// Returns Riak's name for the type.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Register => "register",
            Self::Flag => "flag",
            Self::Map => "map",
            Self::Gset => "gset",
            Self::Hll => "hll",
        }
    }

    /// The number that identifies the type on disk. It must never change.
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::Counter => 1,
            Self::Set => 2,
            Self::Register => 3,
            Self::Flag => 4,
            Self::Map => 5,
            Self::Gset => 6,
            Self::Hll => 7,
        }
    }

    pub(crate) fn of_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.word())
    }
}

/// An atomic change to a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Adds to a counter. A negative amount decrements it.
    Counter(i64),
    /// Changes a set.
    Set {
        /// Elements to add.
        add: Vec<Bytes>,
        /// Elements to remove. Concurrent additions survive. With a context, so do the additions of this same change,
        /// which the context can't cover.
        remove: Vec<Bytes>,
    },
    /// Assigns a value to a register.
    Register(Bytes),
    /// Switches a flag on or off.
    Flag(bool),
    /// Changes fields of a map.
    Map(MapChange),
    /// Adds to a grow-only set.
    Gset(Vec<Bytes>),
    /// Adds to a HyperLogLog.
    Hll(Vec<Bytes>),
}

impl Change {
    /// Returns the type that the change applies to.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Counter(_) => Kind::Counter,
            Self::Set { .. } => Kind::Set,
            Self::Register(_) => Kind::Register,
            Self::Flag(_) => Kind::Flag,
            Self::Map(_) => Kind::Map,
            Self::Gset(_) => Kind::Gset,
            Self::Hll(_) => Kind::Hll,
        }
    }

    /// Returns the total size of its elements, values and field names in bytes.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        let all = |elements: &[Bytes]| elements.iter().map(Bytes::len).sum::<usize>();
        match self {
            Self::Counter(_) | Self::Flag(_) => NUMBER_BYTES,
            Self::Set { add, remove } => all(add) + all(remove),
            Self::Register(text) => text.len(),
            Self::Map(MapChange { remove, update }) => {
                let removed = remove.iter().map(|field| field.name.len());
                removed.chain(update.iter().map(|(name, change)| name.len() + change.len_bytes())).sum()
            }
            Self::Gset(elements) | Self::Hll(elements) => all(elements),
        }
    }

    /// Adds this change at a path to `update`. It leaves at least one fact at or below the path, so that the value
    /// exists afterwards.
    pub(crate) fn ask(&self, at: &FactPlace, update: &mut Update) {
        match self {
            Self::Counter(by) => update.count(at, *by),
            Self::Set { add, remove } => set::ask(add, remove, at, update),
            Self::Register(text) => update.assign(at, text),
            Self::Flag(on) => flag::ask(*on, at, update),
            Self::Map(change) => map::ask(change, at, update),
            Self::Gset(add) => gset::ask(add, at, update),
            Self::Hll(add) => update.observe(at, add),
        }
    }
}

/// A value as its readers see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// The value of a counter.
    Counter(i128),
    /// The elements of a set.
    Set(BTreeSet<Bytes>),
    /// The value of a register.
    Register(Bytes),
    /// Whether a flag is on.
    Flag(bool),
    /// The fields of a map.
    Map(BTreeMap<Field, Value>),
    /// The elements of a grow-only set.
    Gset(BTreeSet<Bytes>),
    /// A HyperLogLog's estimate of the number of distinct elements.
    Hll(u64),
}

impl Value {
    /// Returns the total size of its elements, values and field names in bytes.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        match self {
            Self::Counter(_) | Self::Flag(_) | Self::Hll(_) => NUMBER_BYTES,
            Self::Set(elements) | Self::Gset(elements) => elements.iter().map(Bytes::len).sum(),
            Self::Register(text) => text.len(),
            Self::Map(fields) => {
                fields.iter().map(|(field, value)| field.name.len() + value.len_bytes()).sum()
            }
        }
    }

    /// Computes a value from the facts under its path.
    pub(crate) fn read(kind: Kind, at: At<'_>) -> Self {
        match kind {
            Kind::Counter => Self::Counter(counter::read(at)),
            Kind::Set => Self::Set(set::read(at)),
            Kind::Register => Self::Register(register::read(at)),
            Kind::Flag => Self::Flag(flag::read(at)),
            Kind::Map => Self::Map(map::read(at)),
            Kind::Gset => Self::Gset(set::read(at)),
            Kind::Hll => Self::Hll(hll::read(at)),
        }
    }

    /// Returns the value's type.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Counter(_) => Kind::Counter,
            Self::Set(_) => Kind::Set,
            Self::Register(_) => Kind::Register,
            Self::Flag(_) => Kind::Flag,
            Self::Map(_) => Kind::Map,
            Self::Gset(_) => Kind::Gset,
            Self::Hll(_) => Kind::Hll,
        }
    }
}

#[cfg(test)]
mod tests;
