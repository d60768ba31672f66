//! A collection of values with identities, which many replicas add to, change and remove from at once.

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

/// A collection: *what was added stays until somebody removes it who has seen it, and of two changes at once both count.*
///
/// The whole collection is one entry, which each change writes anew: it is made for thousands of items, not for millions.
///
/// A change leaves a value of its own in place of those that it has seen. Of two at once both values stay, and are merged
/// when somebody reads the item. If they were merged when they are stored, a removal that has seen one of the two would
/// end differently depending on which came first.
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
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
#[rkyv(crate = rkyv)]
pub struct Items<T> {
    /// Everything that was ever added or changed here, as far as this copy has heard.
    seen: VersionVector,
    /// What is left of it, by dot: each value with the item that it belongs to.
    held: Vec<(Dot, Id, T)>,
}

/// The identity of an item: unique, also among items that were removed. As text it can go through URLs and logs.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(Dot);

/// A text that is no identity of an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is no id of an item: one has three numbers in hexadecimal digits, as in 9f3a-1-2c")]
pub struct NoId;

impl<T: Mergeable + Clone> Items<T> {
    /// Adds an item.
    ///
    /// # Errors
    /// Those of [`Ctx::dot`].
    pub fn add<I: Wire>(&mut self, value: T, ctx: &mut Ctx<'_, I>) -> Result<Id, Refusal> {
        let dot = ctx.dot()?;
        self.put(dot, Id(dot), value);
        Ok(Id(dot))
    }

    /// Changes an item, and gives what `change` gives; none if this replica does not have it
    /// ([why it may not](Self#updates-that-name-an-item-need-by_first_owner)).
    ///
    /// # Errors
    /// Those of `change`, and of [`Ctx::dot`]. The item stays as it was.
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

    /// An item as it is now.
    #[must_use]
    pub fn get(&self, id: Id) -> Option<T> {
        merged(self.held.iter().filter(|(_, of, _)| *of == id).map(|(_, _, value)| value))
    }

    /// All items, in the order of their identities: those that one replica has added, in the order of their adding.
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
    /// Those of [`Ctx::actor`]: a removal is a change, and needs a coordinator.
    pub fn remove<I: Wire>(&mut self, id: Id, ctx: &mut Ctx<'_, I>) -> Result<bool, Refusal> {
        ctx.actor()?;
        Ok(self.take_out(id))
    }

    /// The same items with other values: for a new layout of entries ([`Layouts`](crate::vnode::Layouts)). `change` must be
    /// a pure function, as each node makes its own.
    #[must_use]
    pub fn map<U>(self, mut change: impl FnMut(T) -> U) -> Items<U> {
        let held = self.held.into_iter().map(|(dot, id, value)| (dot, id, change(value))).collect();
        Items { seen: self.seen, held }
    }

    /// How many items there are.
    #[must_use]
    pub fn len(&self) -> usize {
        let mut ids: Vec<Id> = self.held.iter().map(|(_, id, _)| *id).collect();
        ids.sort_unstable();
        ids.dedup();
        ids.len()
    }

    /// Whether there is none.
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
            // `from_str_radix` takes a sign, too.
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
