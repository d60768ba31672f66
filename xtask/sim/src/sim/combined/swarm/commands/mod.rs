//! The commands of the [table of actions](super::actions). They go through the admin routes or the code of `rondel backup`.
//!
//! A command may meet any fault and any other command, so the cluster may refuse it.

pub(super) mod backups;
pub(super) mod busy_rewinds;
pub(super) mod links;
pub(super) mod members;
mod overwrite;
pub(super) mod properties;
pub(super) mod upkeep;
