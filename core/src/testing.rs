//! Deterministic simulation testing of whole clusters, for core and for applications.
//!
//! [`Sim`] runs the production code in virtual time, from one seed. A [`TestCluster`] runs nodes of your application, a
//! [`nemesis::Schedule`] injects faults, and [`check_state_laws`] and [`check_entry_laws`] check your merge function.
//!
//! This module needs the Cargo feature `testing`. For example, to test that the counter of the [front page](crate) keeps
//! a write that one node has missed:
//!
//! ```
//! use rondel_core::{
//!     prelude::*,
//!     testing::{Shape, Sim, TestCluster},
//! };
//! # #[wire]
//! # #[derive(Default, Mergeable)]
//! # struct Count {
//! #     total: Counter,
//! # }
//! # #[table("count")]
//! # impl Count {
//! #     #[update(1)]
//! #     fn add(&mut self, amount: u64, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
//! #         self.total.add(amount, ctx)
//! #     }
//! #     #[read]
//! #     fn total(&self) -> u64 {
//! #         self.total.get()
//! #     }
//! # }
//!
//! let seed = 1;
//! let sim = Sim::new(seed);
//! let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.table::<Count>(Durable));
//!
//! sim.run_until(async {
//!     cluster.form().await;
//!     cluster.kill(0);
//!     let counts = cluster.node(1).await.table::<Count>();
//!     counts.add("visits", 1).await.unwrap();
//!
//!     cluster.start(0);
//!     cluster.settle().await.unwrap();
//!     let counts = cluster.node(0).await.table::<Count>();
//!     assert_eq!(counts.total("visits").await.unwrap(), 1);
//! });
//! ```

pub mod breakpoints;
mod cluster;
mod damage;
mod data_dir;
mod earlier_releases;
mod handoff;
mod laws;
pub mod nemesis;
mod rows;
mod schemas;

pub use cluster::{DATA_DIR, Shape, StartRefusedError, TestCluster, Unsettled};
pub use handoff::{check_handoff, check_handoff_against};
pub use laws::{check_entry_laws, check_state_laws, check_state_upgrade_laws, check_upgrade_laws};
pub use rondel_sim::*;
pub use rows::{RowKind, StoredRow};
pub use schemas::{schemas_of, schemas_of_core, schemas_of_register, schemas_of_table};
