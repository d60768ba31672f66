//! Values that merge by themselves: what an [`Entry`](crate::table::Entry) is made of, if nobody wants to write a merge.
//!
//! | type | what two replicas make of it |
//! |---|---|
//! | [`Counter`] | every addition counts once |
//! | [`Greatest`] | the greatest value stays |
//! | [`Latest`] | the value that was set last stays; of two that were set at the same time, one |
//! | [`Items`] | what was added stays until somebody removes it who has seen it |
//! | `BTreeMap` | the keys of both; values of the same key merge |
//! | `BTreeSet` of keys, as `BTreeMap<K, ()>` | the keys of both: it only grows |
//!
//! `#[derive(Mergeable)]` merges a struct field by field. Each type here obeys the laws of a merge: it is commutative,
//! associative and idempotent, and equal results are equal values.

mod counter;
mod items;
mod latest;

pub use counter::Counter;
pub use items::{Id, Items, NoId};
pub use latest::{Greatest, Latest};

pub use rondel_proto::Mergeable;

use rondel_proto::id::Actor;
use std::collections::{BTreeMap, btree_map};

/// A value that two replicas may change at once, because both changes can be joined.
#[diagnostic::on_unimplemented(
    message = "core does not know how to merge two `{Self}` that were changed at the same time",
    note = "if the newer one is to win, make it a `Latest<{Self}>`; if the greater one, a `Greatest<{Self}>`",
    note = "to count, use a `Counter`; for a collection, `Items` or a `BTreeMap`",
    note = "the values in a collection must merge too, as in `Items<Latest<String>>`",
    note = "if `{Self}` is a struct of yours, put `#[derive(Mergeable)]` on it"
)]
pub trait Mergeable {
    /// Takes over what the other one says.
    ///
    /// **Must** be commutative, associative and idempotent, and give equal values where the results are equal.
    fn merge(&mut self, other: Self);

    /// How far it knows this actor: a number that only grows. See [`State::issued`](crate::vnode::State::issued).
    fn issued(&self, actor: Actor) -> u64 {
        let _ = actor;
        0
    }
}

impl Mergeable for () {
    fn merge(&mut self, (): Self) {}
}

impl<K: Ord, V: Mergeable> Mergeable for BTreeMap<K, V> {
    fn merge(&mut self, other: Self) {
        for (key, value) in other {
            match self.entry(key) {
                btree_map::Entry::Occupied(mut held) => held.get_mut().merge(value),
                btree_map::Entry::Vacant(place) => drop(place.insert(value)),
            }
        }
    }

    fn issued(&self, actor: Actor) -> u64 {
        self.values().fold(0, |sum, value| sum.saturating_add(value.issued(actor)))
    }
}

#[cfg(test)]
mod tests;
