//! The health of each partition's replicas, and the decisions that rest on it (docs/internals/membership.md).

pub(super) mod automation;
pub(super) mod disk;
mod downtime;
pub(super) mod history;
pub(super) mod policy;
pub(super) mod readiness;
pub(super) mod replicas;
mod state_files;
pub(super) mod survey;
