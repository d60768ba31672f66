//! Register CRDTs: last-write-wins and maximum.

use super::Mergeable;
use crate::vnode::{Ctx, Refusal};
use rondel_proto::{
    Schema, Wire,
    id::{Actor, Hlc},
    rkyv::{self, Archive, Archived},
    schema,
};
use std::fmt;

/// A last-write-wins (LWW) register. Of two concurrent writes, one is lost.
///
/// A hybrid logical clock orders the writes. It follows the nodes' wall clocks, but a write always wins over the value
/// that its replica held.
///
/// The value may be any wire type. This table keeps a set with its own key type, and a time:
///
/// ```
/// use rondel_core::{prelude::*, proto::Timestamp};
/// use std::{collections::BTreeSet, time::{Duration, UNIX_EPOCH}};
///
/// #[wire(key)]
/// struct Sku(String);
///
/// #[wire]
/// #[derive(Default, Mergeable)]
/// struct Cart {
///     held: Latest<(BTreeSet<Sku>, Timestamp)>,
/// }
///
/// #[table("carts")]
/// impl Cart {
///     #[update(1)]
///     fn hold(&mut self, skus: BTreeSet<Sku>, period: Duration, ctx: &mut Ctx<Self>) -> Result<Timestamp, Refusal> {
///         let until = Timestamp(UNIX_EPOCH + Duration::from_millis(ctx.unix_ms()) + period);
///         self.held.set((skus, until), ctx)?;
///         Ok(until)
///     }
/// }
/// ```
#[doc(alias = "LWW register")]
#[doc(alias = "last-write-wins")]
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
#[rkyv(crate = rkyv)]
pub struct Latest<T> {
    /// The timestamp, actor and value of the last write. An actor never uses a timestamp twice.
    last: Option<(Hlc, Actor, T)>,
}

impl<T> Latest<T> {
    /// Sets the value.
    ///
    /// # Errors
    /// Those of [`Ctx::actor`].
    pub fn set<I: Wire>(&mut self, value: T, ctx: &mut Ctx<'_, I>) -> Result<(), Refusal> {
        let actor = ctx.actor()?;
        let seen = self.last.as_ref().map_or(Hlc(0), |(time, _, _)| *time);
        self.last = Some((ctx.hlc(seen), actor, value));
        Ok(())
    }

    /// Converts the value and keeps its timestamp, for schema migration ([`Layouts`](crate::vnode::Layouts)). `change`
    /// must be pure, because each node converts its own replica.
    #[must_use]
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Latest<U> {
        Latest { last: self.last.map(|(time, actor, value)| (time, actor, change(value))) }
    }

    /// Returns the value, or `None` if it was never set.
    #[must_use]
    pub fn get(&self) -> Option<&T> {
        self.last.as_ref().map(|(_, _, value)| value)
    }
}

#[cfg(test)]
impl<T> Latest<T> {
    pub(super) fn of(last: Option<(Hlc, Actor, T)>) -> Self {
        Self { last }
    }
}

impl<T> Default for Latest<T> {
    fn default() -> Self {
        Self { last: None }
    }
}

impl<T> Mergeable for Latest<T> {
    fn merge(&mut self, other: Self) {
        let when = |it: &Self| it.last.as_ref().map(|(time, actor, _)| (*time, *actor));
        if when(&other) > when(self) {
            *self = other;
        }
    }
}

impl<T: Schema> Schema for Latest<T> {
    const HASH: u64 = Self::SHAPE;
    const SHAPE: u64 = schema::mix(schema::hash_str("Latest"), T::SHAPE);
}

impl<T: Archive> fmt::Debug for ArchivedLatest<T>
where
    Archived<T>: fmt::Debug,
{
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.last.as_ref().map(|last| &last.2).fmt(out)
    }
}

/// A max register: it keeps the greatest value ever written, starting from the default value.
#[doc(alias = "max register")]
#[derive(Debug, Clone, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
#[rkyv(crate = rkyv)]
pub struct Greatest<T> {
    value: T,
}

impl<T: Ord> Greatest<T> {
    /// Stores `value` if it is greater than the current one, and returns whether it was.
    pub fn put(&mut self, value: T) -> bool {
        let is_greater = value > self.value;
        if is_greater {
            self.value = value;
        }
        is_greater
    }

    /// Returns the greatest value.
    #[must_use]
    pub fn get(&self) -> &T {
        &self.value
    }
}

impl<T: Ord> Mergeable for Greatest<T> {
    fn merge(&mut self, other: Self) {
        self.put(other.value);
    }
}

impl<T: Schema> Schema for Greatest<T> {
    const HASH: u64 = Self::SHAPE;
    const SHAPE: u64 = schema::mix(schema::hash_str("Greatest"), T::SHAPE);
}

impl<T: Archive> fmt::Debug for ArchivedGreatest<T>
where
    Archived<T>: fmt::Debug,
{
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(out)
    }
}
