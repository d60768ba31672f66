//! Garbage collection of tombstones and causal history, without resurrecting deleted items.
//!
//! * [`tombstones`] removes tombstones and expired items once no node has an older replica.
//! * [`pruning`] removes version vector entries that no older replica needs.
//! * [`stale_replica`] keeps an old data directory from resurrecting items whose tombstones are gone.

pub mod horizon;
pub mod pruning;
pub mod registers;
pub mod stale_replica;
pub mod tombstones;
