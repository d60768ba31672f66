//! A framework for distributed applications that go on while nodes fail.
//!
//! You write what one key holds, how two copies of it merge, and what can be done to it. Core places the keys on a ring of
//! nodes, replicates them, replaces nodes that are down, repairs what differs, and runs all of it in a simulator for your
//! tests.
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
//! The crate `rondel-app` makes a program of it, with flags, logs, metrics and an orderly end, and `rondel new NAME` writes
//! one to go on from. Without it, a node begins with [`Cluster::builder`].
//!
//! | you need | look at |
//! |---|---|
//! | what most programs use | [`prelude`] |
//! | entries that merge, changes, questions | [`table`](mod@table), [`merge`], [`causal`] |
//! | services with a layout or an order of their own, or without data | [`vnode`](mod@vnode) |
//! | who must answer, how durably, until when; what an error means | [`request`] |
//! | nodes: how one starts, joins and leaves, and what it says of itself | [`node`], [`Cluster`] |
//! | tests with nodes that fail, in virtual time | `testing`, a feature |
//!
//! The feature `riak`, which is on by default, adds the messages of Riak's clients to [`proto`]. Programs that don't need
//! them compile faster without.

mod anti_entropy;
pub mod causal;
mod dispatch;
mod gc;
mod handoff;
// What is hidden here works, and stays: earlier programs name it. Whatever a builder needs of it stands in the others, too.
#[doc(hidden)]
pub mod liveness;
mod maintenance;
#[doc(hidden)]
pub mod membership;
pub mod merge;
#[doc(hidden)]
pub mod metrics;
#[doc(hidden)]
pub mod mutant;
pub mod node;
pub mod prelude;
#[doc(hidden)]
pub mod quorum;
mod replication;
#[doc(hidden)]
pub mod reply;
pub mod request;
pub mod ring;
#[doc(hidden)]
pub mod sequence;
pub mod table;
#[cfg(feature = "testing")]
pub mod testing;
#[doc(hidden)]
pub mod topology;
#[doc(hidden)]
pub mod transport;
pub mod vnode;

pub use node::Cluster;
pub use rondel_env as env;
pub use rondel_proto as proto;
pub use rondel_proto::{Mergeable, message, table, vnode, wire};
pub use rondel_store::{self as store, durable};
