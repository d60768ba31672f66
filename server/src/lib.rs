//! A node's client interfaces: Riak's Protocol Buffers API ([`pbc`]) and Riak's HTTP API ([`http`]).
//!
//! Each has a listener with resource limits, and translates its messages to a common layer of operations. That layer is
//! the only path to the node's [`services`]: `rondel-kv`, `rondel-dt` and any that the node registers. Nothing here
//! prints, reads the environment or parses the configuration.
//!
//! Every request passes `admission/`, and then runs as one of the `operations/`. The other modules serve absent users
//! (`feeds/`, `webhooks/`, `s3_delivery/`, `delegation/`) and operators (`backup/`, `links/`, `cleanup/`, `audit/`).
//! `http/openapi.json` and `proto/schema/` describe the two APIs.
//!
//! # Where to add
//!
//! * An operation: an `Operation` in `operations/`, which each API translates into.
//! * A permission: a `Permission` in `rondel-access`, which an operation or an admin route then requires.
//! * A protocol: a directory here, and an entry in `interfaces.rs`. `rondel-node` opens it in `starting.rs`, and has the key
//!   of its address in `config/keys.rs`.
//! * A kind of data: a crate on `rondel-buckets` with a `BucketService`, both registered in `services.rs` of `rondel-node`.
//!   `xtask/scenarios/tests/server/notes.rs` is an example.
//! * Work for an absent user: a `WorkKind` in `delegation/`, and its row in
//!   `cli/tests/acceptance/withdrawn_access/delegated_work.rs`.
//!
//! A new admin route that changes something, or a new bucket property, also needs a row among the simulator's actions, in
//! `xtask/sim/src/sim/combined/swarm/actions.rs`.

#[doc(hidden)]
pub mod accept;
pub mod admission;
pub mod audit;
pub mod backup;
mod batch;
pub mod cleanup;
#[doc(hidden)]
pub mod confirmation;
mod connection_limit;
mod data_types;
pub mod delegation;
pub mod feeds;
pub mod gateway;
mod guard;
pub mod http;
#[doc(hidden)]
pub mod http_client;
mod impairment;
pub mod interfaces;
mod ledger;
mod limits;
pub mod links;
mod node_services;
mod operations;
pub mod pbc;
mod quotas;
mod rates;
mod riak;
#[doc(hidden)]
pub mod riak_json;
#[cfg(test)]
mod rt;
pub mod s3_delivery;
#[doc(hidden)]
pub mod s3_error;
pub mod services;
mod shares;
mod shutdown;
#[doc(hidden)]
pub mod sigv4;
pub mod snapshot;
mod target_files;
#[cfg(test)]
mod tests;
mod timeouts;
pub mod tls;
pub mod usage;
pub mod webhooks;

pub use delegation::targets::DeliveryTargets;
pub use guard::Guard;
pub use node_services::{BoundListeners, NodeServices};
pub use operations::{browse, copies};
pub use rondel_access::Principal;
#[expect(deprecated, reason = "a released name")]
pub use rondel_access::Who;

use interfaces::Interface;

/// The Protocol Buffers and HTTP interfaces. This array cannot grow: [`interfaces::all`] is the complete list.
#[deprecated(
    since = "0.1.3",
    note = "use `interfaces::all`, which also has the interfaces of later releases"
)]
pub const INTERFACES: [Interface; 2] = [interfaces::all()[0], interfaces::all()[1]];
