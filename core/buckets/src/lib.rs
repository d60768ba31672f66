//! Buckets, bucket types and their properties, shared by `rondel-kv`, `rondel-dt` and your own services.
//!
//! A key belongs to a [`Bucket`], which has a type. [`Buckets::row`] encodes the row key for the type's [`Placement`],
//! and [`position`] hashes it onto the ring in the same way for all services, so their data for a key moves together.
//! [`Buckets`] provides the [properties](Props) of types and buckets from the cluster state. [`Reads`] and [`Writes`]
//! combine a request's quorums with those properties into core's request options.
//!
//! ```no_run
//! # use rondel_core::{Cluster, vnode::Vnode};
//! # async fn run<V: Vnode>(cluster: Cluster) -> Result<(), Box<dyn std::error::Error>> {
//! use rondel_buckets::{Bucket, Buckets, Props, Reads};
//!
//! let buckets = Buckets::new(&cluster, Props::default(), |_, _| Vec::new());
//! let people = Bucket::new("people")?;
//! let props = buckets.props(&people)?;
//! let options = Reads::default().of_core(&props)?;
//! let found = cluster.service::<V>().read(buckets.row(&people, b"ada")?).options(options).await?;
//! # Ok(()) }
//! ```

mod bucket;
mod error;
mod known;
mod props;
mod quorums;
mod rewind;
mod types;

pub use bucket::{
    Bucket, DEFAULT_TYPE, NAME_BYTES_MAX, bucket_bytes, key_term, keys_field, parts, placement_of, position,
};
#[doc(hidden)]
pub use bucket::{put_part, take_part, take_type, type_prefix, with_placement};
pub use error::{NameError, PropsError};
#[doc(hidden)]
pub use known::Known;
#[doc(hidden)]
pub use props::placement_word;
pub use props::{DataType, HookName, InvalidProp, Props, PropsChange, Repl, SyncOnWrite};
pub use quorums::{Reads, Writes};
pub use rewind::RewindVerdict;
pub use rondel_core::proto::position::Placement;
pub use types::{
    BucketType, Buckets, HookOwner, Located, ResetMarker, ShortOfCopies, StoredHooks, SurplusCopies,
};
#[doc(hidden)]
pub use types::{
    SERVICE, SiblingRules, data_type_of, escaped, is_active, is_consistent, is_default_type, marks_removal,
    placement_of_set, reopened_type, type_of_set, unescaped, without_hook_owners,
};
