//! CRDTs on simulated clusters.

#![expect(clippy::unwrap_used, reason = "a failed step fails the test")]

mod counter;
mod deltas;
mod faults;
mod removals;
mod schedules;
