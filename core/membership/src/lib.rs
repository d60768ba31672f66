//! The membership of a Rondel cluster: which nodes belong to it, what each owns, and which are up.
//!
//! Applications depend on `rondel-core`, which drives these state machines over the network. They are not part of its documented
//! API.
//!
//! # Invariants
//!
//! * Members and owners change only by consensus, so two sides of a network partition never change the ring in different ways.
//! * Reads and writes of data never wait for consensus. They use the node's latest `Topology`.
//! * Gossip and the failure detector only advise: a wrong suspicion redirects requests, and changes no owner.
//! * Consensus, gossip, the failure detector and cluster time do no I/O, apart from `consensus/file.rs`.
//!
//! # Reading order
//!
//! 1. `consensus/state.rs`: the cluster state, on which the members agree.
//! 2. `topology.rs`: the view of that state that requests use.
//! 3. `liveness/`: failure detection with SWIM.
//! 4. `membership/gossip.rs`: what each node tells the others about itself.
//! 5. `consensus/replica.rs`: the Paxos log of changes.
//! 6. `membership/planning.rs`, `token.rs` and `forming.rs`: rebalancing plans, join tokens and bootstrap.
//! 7. `cluster_time/`: the time that the members agree on.
//! 8. `missed/`: the writes that a node may have missed while it, or a peer, was down.

#[doc(hidden)]
pub mod cluster_time;
#[doc(hidden)]
pub mod consensus;
#[doc(hidden)]
pub mod liveness;
#[doc(hidden)]
pub mod membership;
#[doc(hidden)]
pub mod missed;
#[doc(hidden)]
pub mod topology;

use rondel_env as env;
use rondel_ring::ring;
#[cfg(test)]
use rondel_sim as testing;
use rondel_store::{self as store, durable};
