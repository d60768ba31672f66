//! CRDTs (conflict-free replicated data types) on `rondel-core`: counters, sets, maps, registers, flags and
//! HyperLogLogs. Concurrent updates merge automatically, without siblings.
//!
//! Applications use [`Client`], which has a handle for each type, and [`DtVnode`] serves a partition. All types share
//! one stored form: see the `facts` module in the source.
//!
//! ```no_run
//! # async fn run(env: rondel_core::env::Env) -> Result<(), Box<dyn std::error::Error>> {
//! use rondel_core::{Cluster, node::NodeConfig};
//! use rondel_dt::{Client, Config, DtVnode, Key, MapChange};
//!
//! let config = NodeConfig::new("data", "alpha");
//! let cluster = Cluster::builder(env, config).service::<DtVnode>(()).start().await?;
//! cluster.serving().await?;
//! let client = Client::new(&cluster, Config::default());
//!
//! let visits = client.counter(Key::new("counters", "pages", "home")?);
//! visits.add(1).await?;
//!
//! let cart = client.set(Key::new("sets", "carts", "ada")?);
//! cart.add(["book", "pen"]).await?;
//! let (_, seen) = cart.elements().await?;
//! cart.remove(["pen"], &seen).await?;
//!
//! let ada = client.map(Key::new("maps", "people", "ada")?);
//! ada.update(MapChange::new().assign("name", "Ada").count("logins", 1), None).await?;
//! # Ok(()) }
//! ```
//!
//! To embed a CRDT in your own table, give its entry a [`Facts`] field, as `examples/leaderboard.rs` does.
//!
//! The module [`counter`] is deprecated. Use [`Client::counter`], or [`rondel_core::merge::Counter`] in a table of your
//! own.
//!
//! Each value is one item. Replicas exchange a small change as a delta, but its coordinator still copies and hashes the whole
//! value. Unlike in Riak, CRDTs are a service apart from objects, so a plain get does not return their bytes.

#![cfg_attr(test, expect(deprecated, reason = "the test harness names the tests of the deprecated counter"))]

mod client;
mod command;
mod context;
#[deprecated(
    since = "0.1.3",
    note = "use `Client::counter`, or `rondel_core::merge::Counter` in a table of your own"
)]
pub mod counter;
mod entry;
mod facts;
mod key;
mod kinds;
mod limits;
mod vnode;

pub use client::{
    Client, Config, CounterKey, Fetched, GsetKey, HllKey, ListError, MapKey, Names, SetKey, UpdateError,
    UpdateOptions, VALUE_BYTES_MAX, WholeValues,
};
pub use context::{BadContext, Context};
#[expect(deprecated, reason = "released paths stay")]
pub use counter::{CountError, Counter, Counters};
pub use facts::Facts;
pub use key::{BadKey, KEY_PARTS_BYTES_MAX, Key};
pub use kinds::{Change, Field, Kind, MapChange, PRECISION_DEFAULT, PRECISION_MAX, PRECISION_MIN, Value};
pub use vnode::DtVnode;
