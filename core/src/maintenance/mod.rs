//! Background maintenance of the rows that this node holds.
//!
//! * [`expired`] counts the expired items that are still stored.
//! * [`migrate`] rewrites rows of earlier schema versions (layouts).
//! * [`timers`] sends a key an update when its timer is due.

pub(crate) mod due;
pub(crate) mod expired;
mod late_expiry;
pub(crate) mod leases;
pub(crate) mod migrate;
pub(crate) mod migrate_values;
pub(crate) mod timers;
