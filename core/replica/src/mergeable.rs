//! The merge function of an application's values.

use rondel_proto::id::Actor;
use std::collections::{BTreeMap, BTreeSet, btree_map};

/// A state-based CRDT: a value that replicas can update concurrently and then merge.
#[doc(alias = "CRDT")]
#[diagnostic::on_unimplemented(
    message = "core does not know how to merge two `{Self}` that were changed at the same time",
    note = "if the newer one is to win, make it a `Latest<{Self}>`; if the greater one, a `Greatest<{Self}>`",
    note = "to count, use a `Counter`; for a collection, `Items` or a `BTreeMap`",
    note = "the values in a collection must merge too, as in `Items<Latest<String>>`",
    note = "if `{Self}` is a struct of yours, put `#[derive(Mergeable)]` on it"
)]
pub trait Mergeable {
    /// Merges `other` into this value.
    ///
    /// **Must** be commutative, associative and idempotent. Equivalent results must be equal values.
    fn merge(&mut self, other: Self);

    /// Returns the value's counter for `actor`, which only grows. See [`State::issued`](crate::vnode::State::issued).
    fn issued(&self, actor: Actor) -> u64 {
        let _ = actor;
        0
    }
}

impl Mergeable for () {
    fn merge(&mut self, (): Self) {}
}

impl<T: Ord> Mergeable for BTreeSet<T> {
    fn merge(&mut self, other: Self) {
        self.extend(other);
    }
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
