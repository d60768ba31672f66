//! An async client for Rondel, and for any server with Riak's Protocol Buffers API.
//!
//! A [`Client`] balances requests over several servers, shares a connection pool among its tasks, and retries where
//! that is safe. All attempts of a write carry one request id, so that a server can deduplicate them.
//!
//! ```no_run
//! # async fn run() -> Result<(), rondel_client::Error> {
//! use rondel_client::{Client, Terms, Value};
//!
//! let client = Client::new(["127.0.0.1:8087", "127.0.0.1:8187"]);
//! let users = client.bucket("users");
//! users.set("ann", Value::from("Ann").indexed("city_bin", "Bergen")).await?;
//! let ann = users.get("ann").await?.expect("just written");
//! assert_eq!(ann.value().text(), Some("Ann"));
//! // Replaces the value that was read. Concurrent writes become siblings.
//! users.put("ann", "Anna", &ann.context).await?;
//! for found in users.query("city_bin", Terms::Is("Bergen".into())).collect().await? {
//!     println!("{:?}", found.key);
//! }
//! # Ok(()) }
//! ```
//!
//! Buckets whose type has a `datatype` hold CRDTs:
//!
//! ```no_run
//! # async fn run(client: rondel_client::Client) -> Result<(), rondel_client::Error> {
//! client.typed_bucket("counters", "pages").counter("home").add(1).await?;
//! let cart = client.typed_bucket("sets", "carts").set_of("ann");
//! cart.add(["milk", "eggs"]).await?;
//! let (elements, seen) = cart.get().await?;
//! cart.remove(elements, &seen).await?;
//! # Ok(()) }
//! ```
//!
//! In buckets whose type is `consistent`, every write is a compare-and-set: see [`Bucket::put`], [`Bucket::fetch_update`]
//! and [`Context::token`]. [`Client::transact`] reads and writes several of their keys atomically, and [`Bucket::add`]
//! changes an integer within bounds.
//!
//! [`Bucket::get_many`] and [`Bucket::put_many`] send many keys in one message.
//!
//! For full-text search, see [`SearchIndex`]. To follow the changes of a bucket, see [`Feed`].
//!
//! To authenticate to a cluster with security enabled, use [`Client::with_login`].
//!
//! [`Client::with_routing`] sends each request straight to a node that owns its key.
//!
//! [`Client::call`] sends any other message of the API.

mod attempts;
mod backoff;
mod batch;
mod bucket;
mod client;
mod connection;
#[cfg(test)]
mod consistent_tests;
mod data_types;
mod error;
mod feed;
mod health;
mod line;
mod monitor;
mod object;
mod range;
mod rate_limit;
mod refusal;
mod routing;
mod runtime;
mod search;
mod servers;
mod socket;
#[cfg(test)]
mod test_server;
#[doc(hidden)]
pub mod tls;
mod transaction;

pub use attempts::RetryPolicy;
pub use backoff::Backoff;
pub use bucket::{Bucket, Match, Matches, Quorums, Terms};
pub use client::{Client, Options};
pub use connection::{Connection, Found, Listing};
pub use data_types::{Counter, GrowingSet, HyperLogLog, Map, MapChange, MapHandle, Set};
pub use error::{ConnectionError, Error};
pub use feed::{Change, Crdt, Feed, FeedOptions, FeedStatus, FeedUpdate, RetryCounts};
pub use object::{Context, Object, Value};
pub use range::{Page, Range};
pub use rate_limit::RateLimitWaiter;
pub use rondel_proto::riak::{ErrorCode, QuorumArg, messages, transaction::TransactionFailureReason};
pub use routing::{Routing, RoutingStatus};
pub use runtime::Elapsed;
pub use search::{Document, IndexDefinition, SearchIndex, SearchQuery, SearchResults};
pub use socket::Login;
pub use tls::BadCertificate;
pub use transaction::{
    Addition, Committed, Condition, FailedCondition, Transaction, TransactionError, TransactionItem,
};

/// The earlier name of [`RetryPolicy`].
#[deprecated(since = "0.1.4", note = "renamed to `RetryPolicy`")]
pub type Persistence = RetryPolicy;

/// Compiles the examples of the manual.
#[cfg(doctest)]
#[doc = include_str!("../../docs/using/rust.md")]
#[doc = include_str!("../../docs/using/transactions.md")]
struct Manual;
