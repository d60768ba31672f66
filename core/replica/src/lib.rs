//! The replicas of Rondel: vnodes, the coordinators of requests, and the handoff and repair that make replicas converge.
//!
//! Applications depend on `rondel-core`, which assembles a node from these parts and re-exports the documented modules. Hidden
//! items serve only `rondel-core`, and may change in any release.
//!
//! # Invariants
//!
//! * Only one thread at a time changes a vnode.
//! * Every transfer of a row between replicas ends in the same merge. Ballots order the rows of registers instead, and a vnode
//!   that owns its state exports and imports it.
//! * A reply that reports a durable write follows the sync that makes it durable.
//! * A node removes a hint or a moved row only after its owner has stored it durably.
//! * Every queue, batch and retry has a named bound.
//!
//! # Reading order
//!
//! 1. `vnode/handle.rs`: what an application implements.
//! 2. `vnode/master.rs` and `vnode/lane/`: how a request reaches its vnode, and its writes the store.
//! 3. `dispatch/mod.rs`: the state that a node's requests share.
//! 4. `request/read.rs` and `request/write.rs`: Dynamo's coordinators, with read repair and sloppy quorums.
//! 5. `handoff/hinted.rs` and `handoff/ownership.rs`: hinted handoff, and the transfer of slots.
//! 6. `anti_entropy/`: the comparison of hash trees.
//! 7. `request/register/` and `reindex.rs`: CASPaxos rounds, and index upkeep.
//!
//! `table/` is the simpler interface for services that only merge entries. `origin.rs` and `arrival/` stop late attempts of
//! writes, and `overload/` bounds the reactions to slowness.
//!
//! # Where to add
//!
//! * An operation on a key's rows: an `Op` in `vnode/lane/job.rs`, and its function in `vnode/work/`.
//! * A reason to fetch remote rows: a `TransferKind` in `handoff/transfer.rs`.
//! * The state of a subsystem: a struct in `dispatch/subsystems.rs`.
//!
//! The tests that need whole nodes are in `rondel-core`, in `src/replica_tests/`.

#![expect(rustdoc::private_intra_doc_links, reason = "hidden modules are documented for contributors")]

#[doc(hidden)]
pub mod anti_entropy;
mod arrival;
#[doc(hidden)]
pub mod dispatch;
#[doc(hidden)]
pub mod handoff;
mod limits;
pub mod local;
#[doc(hidden)]
pub mod mergeable;
#[doc(hidden)]
pub mod metrics;
#[doc(hidden)]
pub mod origin;
#[doc(hidden)]
pub mod overload;
pub mod pipe;
#[doc(hidden)]
pub mod reindex;
pub mod request;
pub mod table;
#[doc(hidden)]
pub mod table_pages;
mod thread_safe;
pub mod vnode;
#[doc(hidden)]
pub mod worker_names;

use rondel_env as env;
use rondel_membership::{consensus, membership, topology};
use rondel_ring::{caspaxos, causal, quorum, ring, routing, staleness};
#[cfg(test)]
use rondel_sim as testing;
use rondel_store::{self as store, durable};
use rondel_transport::{reply, transport};
