//! CRDTs on simulated clusters, and the example as a real process.

#![expect(clippy::unwrap_used, reason = "a failed step fails the test")]

mod counter;
mod faults;
mod leaderboard;
mod schedules;
