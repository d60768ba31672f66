//! The transport between the nodes of a Rondel cluster: requests, replies and streams over QUIC.
//!
//! Applications depend on `rondel-core`. This crate is not part of its documented API, and knows nothing of the ring or of rows.
//!
//! # Invariants
//!
//! * A peer is trusted only if the fingerprint of its certificate is that of a member. Other callers may only ask to join or
//!   link.
//! * Every request has a deadline, and ends with one reply or one failure.
//! * Frames, queues, dials and detours are bounded, and a frame is validated once, where it enters.
//!
//! # Reading order
//!
//! 1. `reply/`: outcomes, failure codes, and the channel that carries one reply.
//! 2. `transport/mod.rs`: the interface for sending and receiving.
//! 3. `transport/dial.rs`, `tls.rs` and `identify.rs`: connections, and how nodes recognise each other.
//! 4. `transport/link.rs` and `caller.rs`: an outbound and an inbound connection.
//! 5. `transport/tunnel.rs` and `relay.rs`: the routes around a cut link.

#[doc(hidden)]
pub mod meters;
#[doc(hidden)]
pub mod reply;
#[doc(hidden)]
pub mod score;
#[doc(hidden)]
pub mod transport;
#[doc(hidden)]
pub mod window;

use rondel_env as env;
#[cfg(test)]
use rondel_membership::membership;
use rondel_ring::caspaxos;
#[cfg(test)]
use rondel_sim as testing;
