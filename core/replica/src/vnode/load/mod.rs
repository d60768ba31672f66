//! Measurement of the load that clients cause.

pub(super) mod demand;
pub mod hot_keys;
pub mod waits;
