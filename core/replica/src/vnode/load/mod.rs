//! Measurement of the load that clients cause.

pub mod hot_keys;
pub use crate::env::waits;
