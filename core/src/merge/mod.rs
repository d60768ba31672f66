//! CRDTs for building an [`Entry`](crate::table::Entry) without writing a merge function.
//!
//! | type | CRDT | result of a merge |
//! |---|---|---|
//! | [`Counter`] | grow-only counter | every increment counts once |
//! | [`Greatest`] | max register | the greatest value |
//! | [`Latest`] | last-write-wins register | the last value written; one of two concurrent writes is lost |
//! | [`Items`] | observed-remove collection | an item stays until a replica that has seen it removes it |
//! | `BTreeMap` | grow-only map | the union of the keys; values of the same key merge |
//! | `BTreeSet` | grow-only set | the union of the elements |
//!
//! `#[derive(Mergeable)]` merges a struct field by field. Every merge here is commutative, associative and idempotent,
//! and equivalent results are equal values.

mod counter;
mod items;
mod latest;

pub use counter::Counter;
pub use items::{Id, Items, NoId};
pub use latest::{Greatest, Latest};

pub use rondel_proto::Mergeable;
#[doc(inline)]
pub use rondel_replica::mergeable::Mergeable;

#[cfg(test)]
mod tests;
