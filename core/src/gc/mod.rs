//! Garbage collection of tombstones and causal history, without resurrecting deleted items.
//!
//! * [`tombstones`] removes tombstones and expired items once no node has an older replica.
//! * [`agreeing`] extends that to linked clusters.
//! * [`pruning`] removes version vector entries that no older replica needs.
//! * [`stale_replica`] keeps an old data directory from resurrecting items whose tombstones are gone.

pub(crate) mod agreeing;
pub(crate) mod horizon;
pub(crate) mod pruning;
pub(crate) mod stale_replica;
pub(crate) mod tombstones;
