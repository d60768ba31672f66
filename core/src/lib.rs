//! A framework for distributed applications that keep their data, and keep working, while nodes fail.
//!
//! Core hashes each key to a position on a *ring*, and divides the ring into partitions, which its nodes own. You plug in a
//! *vnode*: the code and state that serve one partition. Core routes commands to it, and moves its state when nodes join or
//! leave. A deterministic simulator runs your tests.
//!
//! ```
//! use rondel_core::prelude::*;
//! use std::collections::BTreeMap;
//!
//! #[derive(Default)]
//! struct Hits(BTreeMap<Vec<u8>, u64>);
//!
//! #[vnode("hits", state = Memory)]
//! impl Hits {
//!     #[ask(1)]
//!     fn hit(&mut self, ctx: &Ctx) -> u64 {
//!         let hits = self.0.entry(ctx.key().to_vec()).or_default();
//!         *hits += 1;
//!         *hits
//!     }
//! }
//!
//! impl Handoff for Hits {
//!     type Value = u64;
//!
//!     fn export(&self, from: &[u8], page: &mut ExportPage<u64>) -> Result<(), BoxError> {
//!         page.fill(self.0.range(from.to_vec()..));
//!         Ok(())
//!     }
//!
//!     fn import(&mut self, key: &[u8], hits: Option<u64>) -> Result<(), BoxError> {
//!         match hits {
//!             Some(hits) => self.0.insert(key.to_vec(), hits),
//!             None => self.0.remove(key),
//!         };
//!         Ok(())
//!     }
//! }
//!
//! async fn visit(node: &Cluster) -> Result<u64, RequestError> {
//!     node.service::<Hits>().hit("/index.html").await
//! }
//! ```
//!
//! # A vnode, a table or an entity
//!
//! Two kinds of vnode are ready made, and core stores their data for you:
//!
//! | choose | if |
//! |---|---|
//! | a [vnode](mod@vnode) | many keys share a structure, or you bring your own storage |
//! | a [table](mod@table) | each key has a small value that must stay writable in a network partition |
//! | an [entity](mod@entity) | each key needs linearizable calls, also when a node fails |
//!
//! An entity is an object with a key, plain fields and methods. Core runs its calls one at a time, and stores each change on a
//! majority of its replicas:
//!
//! ```
//! use rondel_core::prelude::*;
//! use std::time::Duration;
//!
//! #[wire]
//! #[derive(Default)]
//! struct Seat {
//!     holder: Option<String>,
//! }
//!
//! #[entity("seats")]
//! impl Seat {
//!     /// Holds the seat for ten minutes. Returns false if it is taken.
//!     #[call(1)]
//!     fn hold(&mut self, by: String, cx: &mut Turn<Self>) -> bool {
//!         if self.holder.is_some() {
//!             return false;
//!         }
//!         self.holder = Some(by);
//!         cx.wake_in(Duration::from_secs(600));
//!         true
//!     }
//!
//!     #[wake]
//!     fn release(&mut self) {
//!         self.holder = None;
//!     }
//! }
//!
//! async fn book(node: &Cluster) -> Result<bool, EntityError> {
//!     node.entities::<Seat>().hold("14c", "ada".into()).await
//! }
//! ```
//!
//! The crate `rondel-app` turns this into a program with flags, logs, metrics and graceful shutdown, and `rondel new
//! NAME` generates a starter project. To run a node without that crate, start with [`Cluster::builder`].
//!
//! # What most programs need
//!
//! | item | purpose |
//! |---|---|
//! | [`prelude`] | the common imports |
//! | [`#[wire]`](macro@wire) | gives states, arguments and replies an encoding |
//! | [`#[vnode]`](macro@vnode), [`Handoff`](vnode::Handoff) | make a type's methods the commands of a vnode, and move its state |
//! | [`#[entity]`](macro@entity) | makes a type's methods its calls, reads and timer |
//! | [`Turn`](entity::Turn) | inside a call: sets the timer, sends to other entities, deletes |
//! | [`Entities`](entity::Entities) | calls, reads and watches entities from any node |
//! | [`EntityError`](entity::EntityError) | says whether a failed call may have taken effect |
//! | [`#[table]`](macro@table) | for values that must stay writable in a network partition |
//! | [`merge`] | the CRDTs of which a table's values consist |
//! | [`Builder`](node::Builder) | adds your types to a node |
//! | [`Cluster`] | a running node |
//! | [`Env`](env::Env) | time, concurrency and randomness that the simulator controls |
//! | [`TestCluster`](testing/struct.TestCluster.html) | a simulated cluster, with faults |
//!
//! # The rest
//!
//! * **Coordination:** compare-and-set in [`register`] and [`transaction`]; locks and leader election in [`lease`].
//! * **Background work:** [`task`] for long jobs, and [`feed`] to react to changes.
//! * **Queries:** [`pipe`] runs functions where the data is, and [`local`] derives indexes from a node's rows.
//! * **Operations:** [`backup`], and [`node`] for membership and status.
//! * **Lower levels:** [`State`](vnode::State) for custom formats of rows, [`request`] for quorums and deadlines, and
//!   [`causal`] for version vectors.
//!
//! To learn how core works, read the crates below it in this order: `rondel-ring`, `rondel-membership`, `rondel-transport` and
//! `rondel-replica`. Programs need none of them as a dependency.
//!
//! # Testing in the simulator
//!
//! The [module `testing`](testing/index.html) runs a whole cluster of your application in one thread, with simulated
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
//!
//! # The source
//!
//! Contributors find the running node in `node/`. There, `lifecycle/` starts and stops it, `membership/` joins and leaves,
//! `consensus/` drives the Paxos log, `planner/` and `availability/` judge changes of members, `peers/` talks to the other
//! members, and `reports/` has the views for operators. `gc/` collects tombstones, and `maintenance/` runs timers and
//! migrations.
//!
//! A new message between nodes gets a handler in `node/peers/handlers.rs`. A new background worker runs under `Env::worker`,
//! and starts in `node/lifecycle/workers.rs`.

pub mod backup;
#[doc(hidden)]
pub mod cause;
#[doc(hidden)]
pub mod courier;
pub mod entity;
pub mod feed;
mod gc;
mod handler;
mod later;
pub mod lease;
mod maintenance;
pub mod merge;
#[doc(hidden)]
pub mod mutant;
pub mod node;
pub mod prelude;
pub mod register;
#[cfg(test)]
mod replica_tests;
pub mod task;
#[cfg(feature = "testing")]
pub mod testing;
pub mod transaction;
pub mod vnode;

// Hidden modules stay public because existing programs import them. The documented modules re-export what builders
// need.
/// The earlier name of [`consensus`], for programs that use it.
#[doc(hidden)]
pub use consensus as sequence;
pub use node::Cluster;
pub use rondel_env as env;
use rondel_membership::cluster_time;
#[doc(hidden)]
pub use rondel_membership::{consensus, liveness, membership, topology};
pub use rondel_proto::{self as proto, Mergeable, entity, message, table, vnode, wire};
#[doc(hidden)]
pub use rondel_replica::metrics;
use rondel_replica::{
    anti_entropy, dispatch, handoff, origin, overload, reindex, table_pages, thread_safe, worker_names,
};
#[doc(inline)]
pub use rondel_replica::{local, pipe, request, table};
use rondel_replication as replication;
use rondel_ring::caspaxos;
#[doc(hidden)]
pub use rondel_ring::quorum;
#[doc(inline)]
pub use rondel_ring::{causal, ring, staleness};
pub use rondel_store::{self as store, durable};
#[doc(hidden)]
pub use rondel_transport::{reply, transport};
