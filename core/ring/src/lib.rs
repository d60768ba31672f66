//! The pure algorithms of Rondel: where a key belongs, when enough replicas have answered, and which version is newer.
//!
//! Applications depend on `rondel-core`, which re-exports these modules. Hidden items serve only its other layers, and may change
//! in any release.
//!
//! # Invariants
//!
//! * Nothing here does I/O, reads a clock or draws a random number. Time and randomness are arguments.
//! * Every node computes the same partition, claim and preference list from the same inputs.
//! * A merge of versions is commutative, associative and idempotent.
//! * A register's value is chosen by a majority of its replicas, and every later ballot builds on it.
//!
//! # Reading order
//!
//! 1. `ring/partition.rs` and `ring/placement.rs`: the partitions, and the owners of their replica slots.
//! 2. `ring/preference_list.rs`: the owners and fallbacks that a request uses.
//! 3. `quorum/`: the counting of replies for N, R and W. `routing/`: the choice of a coordinator.
//! 4. `causal/`: version vectors, siblings and the hybrid logical clock.
//! 5. `ring/claim/`: which slots move when members change.
//! 6. `caspaxos/`: the acceptor and proposer of linearizable registers.
//! 7. `missed/`: the writes that an owner may have missed. `staleness/`: the prediction of stale reads.

#![expect(rustdoc::private_intra_doc_links, reason = "hidden modules are documented for contributors")]

#[doc(hidden)]
pub mod caspaxos;
pub mod causal;
#[doc(hidden)]
pub mod missed;
#[doc(hidden)]
pub mod quorum;
pub mod ring;
#[doc(hidden)]
pub mod routing;
pub mod staleness;

use rondel_env as env;
