//! A framework for Dynamo-style distributed applications that stay available while nodes fail.
//!
//! You define the value of a key, how two replicas of it merge, and the operations on it. Core provides consistent
//! hashing, replication with sloppy quorums, hinted handoff, read repair and anti-entropy, and a deterministic
//! simulator for your tests.
//!
//! ```
//! use rondel_core::prelude::*;
//!
//! #[wire]
//! #[derive(Default, Mergeable)]
//! struct Count {
//!     total: Counter,
//! }
//!
//! #[table("count")]
//! impl Count {
//!     #[update(1)]
//!     fn add(&mut self, amount: u64, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
//!         self.total.add(amount, ctx)
//!     }
//!
//!     #[read]
//!     fn total(&self) -> u64 {
//!         self.total.get()
//!     }
//! }
//!
//! async fn count(node: &Cluster) -> Result<u64, RequestError> {
//!     let counts = node.table::<Count>();
//!     counts.add("visits", 1).await?;
//!     counts.total("visits").await
//! }
//! ```
//!
//! The crate `rondel-app` turns this into a program with flags, logs, metrics and graceful shutdown, and `rondel new
//! NAME` generates a starter project. To run a node without that crate, start with [`Cluster::builder`].
//!
//! | topic | see |
//! |---|---|
//! | common imports | [`prelude`] |
//! | tables, CRDTs and version vectors | [`table`](mod@table), [`merge`], [`causal`] |
//! | compare-and-set | [`register`] |
//! | locks, leader election and scheduled work | [`lease`], [`task`] |
//! | backup and restore | [`backup`] |
//! | reacting to changes | [`feed`] |
//! | functions that run where the data is | [`pipe`] |
//! | indexes that each node derives from its rows | [`local`] |
//! | services with a custom item format or key placement, and stateless services | [`vnode`](mod@vnode) |
//! | quorums, durability, deadlines and errors | [`request`] |
//! | starting a node, membership changes and node status | [`node`], [`Cluster`] |
//! | tests with fault injection, in virtual time | [`testing`](testing/index.html) |
//!
//! # Testing in the simulator
//!
//! The module [`testing`](testing/index.html) runs a whole cluster of your application in one thread, with simulated
//! clocks, networks and disks. A test can kill nodes, cut links and skip hours, and its seed reproduces any failure.
//! Enable the feature `testing` only for tests, so that production builds leave the simulator out:
//!
//! ```toml
//! [dev-dependencies]
//! rondel-core = { version = "0.1", features = ["testing"] }
//! ```
//!
//! # Other features
//!
//! The default feature `riak` adds the messages of Riak's client protocol to [`proto`]. Disable it to compile faster if
//! you don't need them.

mod anti_entropy;
pub mod backup;
mod caspaxos;
pub mod causal;
#[doc(hidden)]
pub mod cause;
mod cluster_time;
mod dispatch;
pub mod feed;
mod gc;
mod handler;
mod handoff;
// Hidden modules stay public because existing programs import them. The documented modules re-export what builders
// need.
#[doc(hidden)]
pub mod consensus;
pub mod lease;
#[doc(hidden)]
pub mod liveness;
pub mod local;
mod maintenance;
#[doc(hidden)]
pub mod membership;
pub mod merge;
#[doc(hidden)]
pub mod metrics;
#[doc(hidden)]
pub mod mutant;
pub mod node;
pub mod pipe;
pub mod prelude;
#[doc(hidden)]
pub mod quorum;
pub mod register;
mod replication;
#[doc(hidden)]
pub mod reply;
pub mod request;
pub mod ring;
pub mod staleness;
pub mod table;
pub mod task;
#[cfg(feature = "testing")]
pub mod testing;
mod thread_safe;
#[doc(hidden)]
pub mod topology;
pub mod transaction;
#[doc(hidden)]
pub mod transport;
pub mod vnode;
mod worker_names;

/// The earlier name of [`consensus`], for programs that use it.
#[doc(hidden)]
pub use consensus as sequence;
pub use node::Cluster;
pub use rondel_env as env;
pub use rondel_proto::{self as proto, Mergeable, message, table, vnode, wire};
pub use rondel_store::{self as store, durable};
