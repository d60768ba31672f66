//! An eventually consistent key-value store on `rondel-core`, with Riak KV's semantics: objects with siblings,
//! addressed by bucket type, bucket and key.
//!
//! Applications and protocol front ends use [`Client`], and [`KvVnode`] serves a partition. Both rely only on core's
//! public API.
//!
//! A put replaces the values that its causal context covers, so a put without a context replaces only tombstones. A
//! merge never drops concurrent siblings. A delete is a put of a tombstone. Last-write-wins is opt-in
//! ([`Props::allow_mult`]) and can lose writes.
//!
//! In a [consistent](Props::is_consistent) bucket each key is linearizable instead, and has no siblings. A put without
//! a context creates the key, and one with a context is a compare-and-set. See [`ConsistentObject`].
//! [`Client::transact`] changes several such keys atomically.
//!
//! ```no_run
//! # async fn run(env: rondel_core::env::Env) -> Result<(), Box<dyn std::error::Error>> {
//! use rondel_core::{Cluster, node::NodeConfig};
//! use rondel_kv::{Bucket, Client, Config, Content, GetOptions, KvVnode, PutOptions, VnodeConfig};
//!
//! let config = NodeConfig::new("data", "alpha");
//! let cluster = Cluster::builder(env, config).service::<KvVnode>(VnodeConfig::default()).start().await?;
//! cluster.serving().await?;
//! let client = Client::new(&cluster, Config::default());
//! let bucket = Bucket::new("people")?;
//! client.put(&bucket, Some(b"ada"), Content::text("countess"), PutOptions::default()).await?;
//! let fetched = client.get(&bucket, b"ada", GetOptions::default()).await?.expect("just written");
//! let newer = PutOptions { context: fetched.context.clone(), ..PutOptions::default() };
//! client.put(&bucket, Some(b"ada"), Content::text("mathematician"), newer).await?;
//! # Ok(()) }
//! ```

mod backup;
mod base62;
mod client;
mod command;
mod consistent;
mod content;
mod context;
mod copies;
mod delete;
mod echo;
mod error;
mod fence;
mod get;
mod hooks;
mod index;
mod integer;
mod list;
mod losers;
mod object;
mod outline;
mod pattern;
mod prefetch;
mod properties;
mod put;
mod restore;
mod rewind;
mod scan;
mod touch;
mod view;
mod vnode;
mod waves;

pub use backup::{Whole, WholeObjects};
pub use client::{Client, Config, Limits, OBJECT_BYTES_MAX};
pub use command::{Condition, List, Put, PutRefusal, PutReply};
pub use consistent::{
    AddFailure, Addition, ConditionFailure, ConsistentObject, KeyCondition, Preconditions, TransactError,
    Transacted, TransactionItem, TransactionOptions, VtagMatch,
};
pub use content::{Content, Link};
pub use context::{BadContext, Context};
pub use copies::{CopyAt, HeldCopy, LookAt};
pub use delete::{DeleteOptions, Deleted};
pub use error::{DeleteError, GetError, ListError, PutError, QueryError};
pub use get::{Fetched, GetOptions};
#[expect(deprecated, reason = "a released name")]
pub use hooks::ScriptHooks;
pub use hooks::{HookedWrite, Hooks, SCRIPT_PREFIX, ScriptRunner};
pub use index::{
    BUCKET_INDEX, Indexed, KEY_INDEX, Match, Matches, QueryOptions, RangePage, RangeScan, RangeSpec,
    TermBounds, Terms,
};
pub use list::ListOptions;
pub use object::{Object, Sibling};
pub use prefetch::Prefetched;
pub use put::{PutOptions, Stored};
pub use restore::Restored;
pub use rewind::KeyRewind;
pub use rondel_buckets::{
    Bucket, BucketType, Buckets, DEFAULT_TYPE, DataType, HookName, InvalidProp, NAME_BYTES_MAX, NameError,
    Placement, Props, PropsChange, PropsError, Reads, Repl, ShortOfCopies, SurplusCopies, SyncOnWrite,
    Writes,
};
pub use rondel_core::request::{Direction, Need, RequestError, Requirement};
pub use scan::ObjectScan;
pub use view::view;
pub use vnode::{KvVnode, VnodeConfig};
#[doc(hidden)]
pub use waves::read_in_waves;

/// Compiles the example of the manual.
#[cfg(doctest)]
#[doc = include_str!("../../docs/using/hooks.md")]
mod commit_hooks {}
