//! An observed-remove collection CRDT, whose items have unique ids and mergeable values.

use super::Mergeable;
use crate::{
    causal::{VersionVector, kept},
    vnode::{Ctx, Refusal},
};
use rondel_proto::{
    Schema, Wire,
    id::{Actor, Dot, Incarnation},
    rkyv::{self, Archive, Archived},
    schema, wire,
};
use std::{fmt, str::FromStr};

/// An observed-remove collection. An item stays until a replica that has seen it removes it, and concurrent updates
/// merge.
///
/// The whole collection is one entry, which every update rewrites. It suits thousands of items, not millions.
///
/// An update replaces the item's values that it has seen. Concurrent updates are stored as siblings and merged on read.
/// Merging them in storage would make a removal that has seen only one of them depend on the order of arrival.
///
/// `T` must be [`Mergeable`] too. For plain values use `Items<Latest<String>>`.
///
/// # Updates that name an item need `by_first_owner`
///
/// An update runs on one replica, and sees only the items that have reached it. An [`add`](Self::add) is acknowledged once a
/// quorum has it, so the next update may run on a replica that still lacks the item, even while nothing fails. There
/// [`remove`](Self::remove) returns `false`, [`update`](Self::update) returns `None`, and the item stays as it is.
///
/// If clients pass an [`Id`] from one request to the next, declare the table `#[table("queue", by_first_owner)]`. Each
/// update then sees all that were acknowledged before it, except for some seconds after a failure and during a network
/// partition. To be sure even then, follow a `false` with a `#[read]`, and repeat the removal while the item is there.
#[doc(alias = "OR-Set")]
#[doc(alias = "observed-remove")]
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
#[rkyv(crate = rkyv)]
pub struct Items<T> {
    /// Covers every addition and update that this replica has seen.
    seen: VersionVector,
    /// The surviving values, sorted by dot, each with the id of its item.
    held: Vec<(Dot, Id, T)>,
}

/// The id of an item. It is never reused, even after a removal. Its text form is safe in URLs and logs.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(Dot);

/// The error of parsing an invalid item id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid item id: expected three hexadecimal numbers, as in 9f3a-1-2c")]
pub struct NoId;

impl<T: Mergeable + Clone> Items<T> {
    /// Adds an item and returns its id.
    ///
    /// # Errors
    /// Those of [`Ctx::dot`].
    pub fn add<I: Wire>(&mut self, value: T, ctx: &mut Ctx<'_, I>) -> Result<Id, Refusal> {
        let dot = ctx.dot()?;
        self.put(dot, Id(dot), value);
        Ok(Id(dot))
    }

    /// Applies `change` to an item and returns its result, or `None` if this replica does not have the item ([why it
    /// may not](Self#updates-that-name-an-item-need-by_first_owner)).
    ///
    /// # Errors
    /// Those of `change` and of [`Ctx::dot`]. The item is unchanged.
    pub fn update<I: Wire, R>(
        &mut self,
        id: Id,
        ctx: &mut Ctx<'_, I>,
        change: impl FnOnce(&mut T, &mut Ctx<'_, I>) -> Result<R, Refusal>,
    ) -> Result<Option<R>, Refusal> {
        let Some(mut value) = self.get(id) else { return Ok(None) };
        let result = change(&mut value, ctx)?;
        self.replace(ctx.dot()?, id, value);
        Ok(Some(result))
    }

    /// Returns the value of an item, with concurrent updates merged.
    #[must_use]
    pub fn get(&self, id: Id) -> Option<T> {
        merged(self.held.iter().filter(|(_, of, _)| *of == id).map(|(_, _, value)| value))
    }

    /// Iterates over the items in id order. Items added by the same actor appear in insertion order.
    pub fn iter(&self) -> impl Iterator<Item = (Id, T)> {
        let mut values: Vec<(Id, &T)> = self.held.iter().map(|(_, id, value)| (*id, value)).collect();
        values.sort_by_key(|(id, _)| *id);
        let items = values.chunk_by(|(one, _), (other, _)| one == other);
        let items: Vec<_> =
            items.filter_map(|of| Some((of[0].0, merged(of.iter().map(|it| it.1))?))).collect();
        items.into_iter()
    }
}

impl<T> Items<T> {
    /// Removes an item, and returns whether this replica had it. After `false`, the item may still exist on others: see
    /// [what updates need](Self#updates-that-name-an-item-need-by_first_owner).
    ///
    /// # Errors
    /// Those of [`Ctx::actor`]: a removal is a write, and needs a coordinator.
    pub fn remove<I: Wire>(&mut self, id: Id, ctx: &mut Ctx<'_, I>) -> Result<bool, Refusal> {
        ctx.actor()?;
        Ok(self.take_out(id))
    }

    /// Converts the values and keeps their ids, for schema migration ([`Layouts`](crate::vnode::Layouts)). `change`
    /// must be pure, because each node converts its own replica.
    #[must_use]
    pub fn map<U>(self, mut change: impl FnMut(T) -> U) -> Items<U> {
        let held = self.held.into_iter().map(|(dot, id, value)| (dot, id, change(value))).collect();
        Items { seen: self.seen, held }
    }

    /// Returns the number of items.
    #[must_use]
    pub fn len(&self) -> usize {
        let mut ids: Vec<Id> = self.held.iter().map(|(_, id, _)| *id).collect();
        ids.sort_unstable();
        ids.dedup();
        ids.len()
    }

    /// Returns whether the collection has no items.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn take_out(&mut self, id: Id) -> bool {
        let before = self.held.len();
        self.held.retain(|(_, of, _)| *of != id);
        self.held.len() < before
    }

    pub(super) fn replace(&mut self, dot: Dot, id: Id, value: T) {
        self.take_out(id);
        self.put(dot, id, value);
    }

    pub(super) fn put(&mut self, dot: Dot, id: Id, value: T) {
        self.seen.add(dot);
        let place = self.held.partition_point(|(other, _, _)| *other < dot);
        self.held.insert(place, (dot, id, value));
    }
}

#[cfg(test)]
impl Id {
    pub(super) fn of(dot: Dot) -> Self {
        Self(dot)
    }
}

fn merged<'a, T: Mergeable + Clone + 'a>(mut values: impl Iterator<Item = &'a T>) -> Option<T> {
    let first = values.next()?.clone();
    Some(values.fold(first, |mut all, value| {
        all.merge(value.clone());
        all
    }))
}

impl<T> Default for Items<T> {
    fn default() -> Self {
        Self { seen: VersionVector::new(), held: Vec::new() }
    }
}

impl<T> Mergeable for Items<T> {
    fn merge(&mut self, other: Self) {
        let dots = |held: &[(Dot, Id, T)]| held.iter().map(|(dot, _, _)| *dot).collect::<Vec<_>>();
        let stay = kept((&self.seen, &dots(&self.held)), (&other.seen, &dots(&other.held)));
        let pick = |held: Vec<(Dot, Id, T)>, places: &[usize]| {
            let is_kept = |(place, _): &(usize, _)| places.binary_search(place).is_ok();
            held.into_iter().enumerate().filter(is_kept).map(|(_, it)| it).collect::<Vec<_>>()
        };
        self.held = pick(std::mem::take(&mut self.held), &stay.left);
        self.held.extend(pick(other.held, &stay.right));
        self.held.sort_unstable_by_key(|(dot, _, _)| *dot);
        self.seen.merge(&other.seen);
    }

    fn issued(&self, actor: Actor) -> u64 {
        crate::causal::Entries::get(&self.seen, actor)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Dot { actor, counter } = self.0;
        write!(out, "{:x}-{:x}-{counter:x}", actor.incarnation.0, actor.birth)
    }
}

impl FromStr for Id {
    type Err = NoId;

    fn from_str(text: &str) -> Result<Self, NoId> {
        let mut numbers = text.trim().split('-').map(|part| {
            // `from_str_radix` would accept a sign.
            let is_plain = part.bytes().all(|byte| byte.is_ascii_hexdigit());
            u64::from_str_radix(part, 16).ok().filter(|_| is_plain).ok_or(NoId)
        });
        let mut next = || numbers.next().ok_or(NoId)?;
        let actor = Actor { incarnation: Incarnation(next()?), birth: next()? };
        let id = Self(Dot { actor, counter: next()? });
        numbers.next().is_none().then_some(id).ok_or(NoId)
    }
}

impl<T: Schema> Schema for Items<T> {
    const HASH: u64 = Self::SHAPE;
    const SHAPE: u64 = schema::mix(schema::hash_str("Items"), T::SHAPE);
}

impl<T: Archive> fmt::Debug for ArchivedItems<T>
where
    Archived<T>: fmt::Debug,
{
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(self.held.iter().map(|held| &held.2)).finish()
    }
}
