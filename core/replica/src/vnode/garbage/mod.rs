//! The state that lanes keep for [garbage collection](crate::gc).

pub mod expiry;
pub(super) mod histories;
pub(super) mod settled;
