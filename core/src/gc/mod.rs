//! Garbage collection of tombstones and causal history, without resurrecting deleted items.
//!
//! * [`tombstones`] removes tombstones and expired items once no node can bring an older copy back.
//! * [`pruning`] removes version vector entries that no older copy needs.
//! * [`stale_replica`] keeps an old data directory from bringing back items whose tombstones are gone.

pub(crate) mod horizon;
mod pruning;
pub(crate) mod stale_replica;
pub(crate) mod tombstones;
