//! Tests of the simulator: determinism, fault injection, and running unmodified QUIC and redb.

#![expect(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod determinism;
mod disk;
mod executor;
mod network;
mod quic;
mod redb_crash;
