//! The health of each partition's replicas, and the decisions that rest on it (docs/internals/health.md).

pub(super) mod disk;
pub(super) mod readiness;
pub(super) mod replacement;
pub(super) mod replicas;
pub(super) mod safe_stop;
mod state_files;
pub(super) mod survey;
