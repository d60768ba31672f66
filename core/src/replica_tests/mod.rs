//! Tests of the internals of rondel-replica that need whole nodes, which that crate can't start.

mod acceptors;
mod fences;
pub(crate) mod fixture;
mod former_layouts;
mod hinted_handoff;
mod holders;
mod leaf_splits;
mod lease_expiry;
mod orphaned_entries;
mod ownership_handoff;
pub(crate) mod placed;
mod routes;
mod watches;
