//! Delta replication \[Delta\]: a small change of a large item is sent and stored as a difference.
//!
//! Invariant: a replica applies deltas only if the result is that of merging the coordinator's whole item. Otherwise it
//! refuses, and the coordinator sends the item. A replica that has missed a write and applied the delta of a later one would
//! claim the missed write in its version vector, and the next merge would remove that write everywhere.
//!
//! The coordinator sends the recent deltas of its `journal` with the new one, each with the digest of the version before it.
//! The replica finds the latest of these versions that it *contains*, which means that merging it would change nothing, and
//! applies the deltas from there. Hints, repairs, transfers and writes over links always carry whole items.

pub(crate) mod interval;
pub(super) mod journal;
pub(crate) mod register_tail;
pub mod tail;

use super::state::{Digest, State};
use bytes::Bytes;
use rondel_proto::{Msg, Schema, Wire, id::Actor, message::BadArchive};

/// A [`State`] whose changes can be expressed as deltas. Register it with `Registry::deltas`.
///
/// Rows store deltas, and core can't migrate them. So the service can never change the schema of its items.
#[doc(hidden)]
pub trait DeltaState: State {
    /// The difference between two versions of an item.
    type Delta: Wire;

    /// Returns the difference from `old` to `new`. It may return `None`, and should beyond about `bytes_max`.
    ///
    /// **Must** return `None` unless `new` contains `old`, which means that their merge is `new`.
    fn diff(old: &Msg<Self::Item>, new: &Msg<Self::Item>, bytes_max: usize) -> Option<Self::Delta>;

    /// Applies deltas in order.
    ///
    /// **Must**: if `held` contains `old`, then applying `diff(old, new)` gives the merge of `held` and `new`.
    fn join(held: &Msg<Self::Item>, deltas: &[Msg<Self::Delta>]) -> Msg<Self::Item>;

    /// Returns the counter to which the delta raises [`State::issued`] of `actor`, or 0.
    fn issued_in(delta: &Msg<Self::Delta>, actor: Actor) -> u64;
}

/// A new version of an item.
pub struct ItemVersion {
    pub(crate) item: Bytes,
    pub(crate) digest: Digest,
    /// It has the index entries of the previous version.
    pub(crate) keeps_entries: bool,
}

/// A [`DeltaState`] with its types erased. Each method validates an item only once, because that takes linear time.
pub trait ErasedDeltas: Send + Sync + std::panic::RefUnwindSafe {
    /// Returns the shape hash of a delta.
    fn shape(&self) -> u64;

    /// Returns the delta from `old` to `new`, and `new` as a version.
    fn diff(&self, key: &[u8], old: &Bytes, new: &Bytes, bytes_max: usize) -> Option<(Bytes, ItemVersion)>;

    /// Applies deltas to an item.
    fn fold(&self, base: &Bytes, deltas: &[Bytes]) -> Result<Bytes, BadArchive>;

    /// As `fold`, with the result's digest and index state.
    fn join(&self, key: &[u8], held: &Bytes, deltas: &[Bytes]) -> Result<ItemVersion, BadArchive>;

    /// Validates a delta, and returns whether it has dots of `actor`.
    fn mentions(&self, delta: &Bytes, actor: Option<Actor>) -> Result<bool, BadArchive>;
}

/// The [`ErasedDeltas`] of `V`.
pub(super) struct DeltasOf<V>(pub(super) std::marker::PhantomData<fn() -> V>);

impl<V: DeltaState> DeltasOf<V> {
    fn apply(held: &Msg<V::Item>, deltas: &[Bytes]) -> Result<Msg<V::Item>, BadArchive> {
        let deltas: Result<Vec<_>, _> = deltas.iter().cloned().map(Msg::from_bytes).collect();
        Ok(V::join(held, &deltas?))
    }

    fn version(key: &[u8], old: &Msg<V::Item>, new: &Msg<V::Item>) -> ItemVersion {
        ItemVersion {
            item: new.bytes().clone(),
            digest: V::digest(key, new),
            keeps_entries: V::has_same_entries(old, new),
        }
    }
}

impl<V: DeltaState> ErasedDeltas for DeltasOf<V> {
    fn shape(&self) -> u64 {
        V::Delta::SHAPE
    }

    fn diff(&self, key: &[u8], old: &Bytes, new: &Bytes, bytes_max: usize) -> Option<(Bytes, ItemVersion)> {
        let old = Msg::from_bytes(old.clone()).ok()?;
        let new = Msg::from_bytes(new.clone()).ok()?;
        Some((V::diff(&old, &new, bytes_max)?.encode(), Self::version(key, &old, &new)))
    }

    fn fold(&self, base: &Bytes, deltas: &[Bytes]) -> Result<Bytes, BadArchive> {
        Ok(Self::apply(&Msg::from_bytes(base.clone())?, deltas)?.bytes().clone())
    }

    fn join(&self, key: &[u8], held: &Bytes, deltas: &[Bytes]) -> Result<ItemVersion, BadArchive> {
        let held = Msg::from_bytes(held.clone())?;
        Ok(Self::version(key, &held, &Self::apply(&held, deltas)?))
    }

    fn mentions(&self, delta: &Bytes, actor: Option<Actor>) -> Result<bool, BadArchive> {
        let delta = Msg::from_bytes(delta.clone())?;
        Ok(actor.is_some_and(|actor| V::issued_in(&delta, actor) > 0))
    }
}
