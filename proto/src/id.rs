//! Identifiers that nodes exchange. Each is a distinct type, so they can't be confused.

use crate::wire;
use std::fmt;

macro_rules! identifier {
    ($(#[$doc:meta])* $name:ident($inner:ty), $format:literal) => {
        $(#[$doc])*
        #[wire(crate = crate)]
        #[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        #[rkyv(derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash))]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(out, $format, self.0)
            }
        }
    };
}

identifier! {
    /// A node's permanent identity, independent of its name, address and certificate.
    NodeId(u128), "{:032x}"
}
identifier! {
    /// A store's identity, created with the data directory and kept in it.
    StoreId(u128), "{:032x}"
}
identifier! {
    /// The random id of one consensus log. `cluster recover` starts a new one.
    Lineage(u128), "{:032x}"
}
identifier! {
    /// One opening of a store, named by 64 random bits that are held only in memory.
    Incarnation(u64), "{:016x}"
}
identifier! {
    /// The id of a client's request, constant across retries.
    RequestId(u128), "{:032x}"
}
identifier! {
    /// A position on the ring: the first 8 bytes, big-endian, of BLAKE3 over a service's routing bytes.
    Position(u64), "{:016x}"
}
identifier! {
    /// The number of committed entries in the consensus log.
    Epoch(u64), "{}"
}
identifier! {
    /// A partition version: how often the partition's slots have changed.
    Ver(u32), "{:x}"
}
identifier! {
    /// A hybrid logical clock: milliseconds since 1970 in the upper 48 bits, a counter in the lower 16.
    Hlc(u64), "{:016x}"
}

/// The issuer of dots: a store's incarnation, and a number for each row that is new to it.
#[wire(crate = crate)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[rkyv(derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash))]
pub struct Actor {
    /// The opening of the store that issued it.
    pub incarnation: Incarnation,
    /// The number that the incarnation gave the row when it was new to it.
    pub birth: u64,
}

impl fmt::Display for Actor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.incarnation, self.birth)
    }
}

/// The unique name of one write: an actor and a counter. It is never issued twice.
#[wire(crate = crate)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[rkyv(derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash))]
pub struct Dot {
    /// The actor that issued it.
    pub actor: Actor,
    /// Starts at 1, and increases with every dot that the incarnation issues.
    pub counter: u64,
}

macro_rules! from_view {
    ($($name:ident)*) => { $(
        impl From<&rkyv::Archived<$name>> for $name {
            fn from(view: &rkyv::Archived<$name>) -> Self {
                Self(view.0.to_native())
            }
        }
    )* };
}
from_view!(NodeId StoreId Lineage Incarnation RequestId Position Epoch Ver Hlc);

impl From<&rkyv::Archived<Actor>> for Actor {
    fn from(view: &rkyv::Archived<Actor>) -> Self {
        Self { incarnation: (&view.incarnation).into(), birth: view.birth.to_native() }
    }
}

impl From<&rkyv::Archived<Dot>> for Dot {
    fn from(view: &rkyv::Archived<Dot>) -> Self {
        Self { actor: (&view.actor).into(), counter: view.counter.to_native() }
    }
}
