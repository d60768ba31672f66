//! The state that lanes keep for garbage collection.

pub mod expiry;
pub(super) mod histories;
pub(super) mod settled;
