//! Measurement of the load that clients cause.

pub(super) mod demand;
pub(crate) mod hot_keys;
pub(crate) mod waits;
