//! The extension point for services that keep keys in buckets.
//!
//! A service implements [`BucketService`] and is added to the node's [`ServiceRegistry`]. Listings, totals, quotas,
//! backups, cross-cluster replication and `n_val` changes iterate over the registry, so they include the service from
//! then on. Objects (`rondel-kv`) and CRDTs (`rondel-dt`) are always registered, and so are strongly consistent objects
//! if the node has their register type. Reads and writes of single keys do not pass through the registry.

mod consistent;
mod data_types;
mod objects;
mod registry;

pub(crate) use data_types::{DataTypes, kind_of};
pub use registry::ServiceRegistry;
pub(crate) use registry::{KV_RANK, RegistryEntry};

use crate::backup::RestoreError;
use bytes::Bytes;
use futures_util::{future::BoxFuture, stream::BoxStream};
use rondel_core::{
    causal::VersionVector,
    request::{IndexPage, IndexQuery, RequestError, Total},
};
use rondel_kv::{Bucket, ListError, ListOptions, Props, Reads, Restored};
use std::future::ready;

/// Names of keys or buckets, in batches. After an error the listing is incomplete.
pub type NameStream = BoxStream<'static, Result<Vec<Bytes>, ListError>>;

/// Pairs of a row key ([`Bucket::row`]) and its encoded item, in batches. After an error the scan is incomplete.
/// It **must** continue after an error that names a [corrupt key](RequestError::corrupt_key).
pub type RowStream = BoxStream<'static, Result<Vec<(Bytes, Bytes)>, RequestError>>;

/// What a service offers to the server: listing, totals, backup and restore.
///
/// The service's vnode **must** key its rows by [`Bucket::row`], and take its [`position`](rondel_buckets::position) and
/// its [`family`](rondel_core::vnode::State::family) ([`bucket_bytes`](rondel_buckets::bucket_bytes)) from
/// `rondel-buckets`. To honor the placement of bucket types, it uses [`Buckets::row`](rondel_buckets::Buckets::row)
/// instead, and passes the prefixes of `totals` and the rows of a restore through
/// [`Buckets::place`](rondel_buckets::Buckets::place).
///
/// # Registering a service
///
/// The code that assembles a node (`rondel-node`) gives the service's vnode to the cluster's builder, adds the service to
/// the registry, and builds the other parts of the server from that registry:
///
/// ```
/// # use rondel_core::Cluster;
/// # use rondel_server::{NodeServices, backup::Backups, copies, links::CarriesBuckets, usage::Usage};
/// # use rondel_server::services::{BucketService, ServiceRegistry};
/// # fn assemble(cluster: &Cluster, kv: rondel_kv::Client, mut node: NodeServices, search: impl BucketService) {
/// let registry = ServiceRegistry::new(cluster, kv).with(search);
///
/// node.registry = registry.clone(); // Client interfaces, quotas and billing.
/// let usage = Usage::from_registry(&registry);
/// let backups = Backups::from_registry(&registry);
/// cluster.keep_links(std::sync::Arc::new(CarriesBuckets::from_registry(&registry)));
/// cluster.env().worker("n-val-change").spawn(registry, copies::run_with_registry);
/// # }
/// ```
pub trait BucketService: Send + Sync + 'static {
    /// Returns the [`NAME`](rondel_core::vnode::Vnode::NAME) of the service's vnode.
    ///
    /// Backups tag the service's rows with this name, and include the property sets that the cluster keeps under it.
    fn name(&self) -> &'static str;

    /// Returns whether the service may have keys in a bucket of the type `kind`. Listings skip it otherwise.
    ///
    /// `props` are those of the bucket or of its type. The answer **must** be the same for both.
    fn serves(&self, kind: &[u8], props: &Props) -> bool;

    /// Lists the keys of a bucket, in any order. **Must** leave out deleted keys.
    fn list_keys(&self, bucket: &Bucket, options: ListOptions) -> NameStream;

    /// Lists the buckets of the type `kind` in which the service has keys. **Must** name each bucket once.
    fn list_buckets(&self, kind: &[u8], options: ListOptions) -> NameStream;

    /// Returns a page of the ordered key index, for `$bucket` and `$key` queries.
    ///
    /// Entries **must** have the field [`keys_field`](rondel_buckets::keys_field), the term
    /// [`key_term`](rondel_buckets::key_term), and the row key as their key. By default the service has no such index,
    /// and these queries do not find its keys.
    fn query_keys<'a>(&'a self, query: &'a IndexQuery) -> BoxFuture<'a, Result<IndexPage, RequestError>> {
        let _ = query;
        Box::pin(ready(Ok(IndexPage::default())))
    }

    /// As `query_keys`, from the highest term to the lowest. The default refuses a range in which the service has keys.
    fn query_keys_descending<'a>(
        &'a self,
        query: &'a IndexQuery,
    ) -> BoxFuture<'a, Result<IndexPage, RequestError>> {
        Box::pin(async move {
            let page = self.query_keys(query).await?;
            let refusal =
                || RequestError::Refused(format!("the keys of `{}` can't be read in reverse", self.name()));
            page.entries.is_empty().then_some(page).ok_or_else(refusal)
        })
    }

    /// Counts the items and bytes under each prefix of row keys. **Must** return one total per prefix, in their order.
    fn totals<'a>(&'a self, prefixes: &'a [Vec<u8>]) -> BoxFuture<'a, Result<Vec<Total>, RequestError>>;

    /// Returns which rows [`back_up`](Self::back_up) yields. **Must** never change once backups exist.
    fn backup_mode(&self) -> BackupMode;

    /// Scans the rows that at least `n` replicas hold, for a backup. `since_ms` is in milliseconds since 1970; see
    /// [`BackupMode`].
    ///
    /// The scan **must** include every write that was acknowledged before it began.
    ///
    /// # Errors
    /// [`RequestError`]: this node cannot start a scan.
    fn back_up(&self, n: u8, since_ms: u64) -> Result<RowStream, RequestError>;

    /// Writes back a row that [`back_up`](Self::back_up) has yielded, possibly in another cluster.
    ///
    /// **Must** be idempotent, and **must** validate `row` and `item`, which come from a file. A dry run **must** accept a
    /// bucket type that does not exist yet, because the real restore creates it first.
    fn restore(
        &self,
        row: Bytes,
        item: Bytes,
        options: RestoreOptions,
    ) -> BoxFuture<'_, Result<Restored, RestoreError>>;

    /// Restores, with their history and in batches, those of the rows whose keys the cluster has never known. **Must**
    /// return one entry per row: its outcome, or `None` to leave it to [`restore`](Self::restore), as the default does.
    fn restore_absent<'a>(&'a self, rows: &'a [(Bytes, Bytes)]) -> BoxFuture<'a, Vec<Option<Restored>>> {
        Box::pin(ready(vec![None; rows.len()]))
    }

    /// Returns the version vector of an item if a restore has written it under new dots. Two clusters are not linked if the
    /// other one has the same key with an unrelated [`version_vector`](Self::version_vector).
    fn rewritten_by_restore(&self, item: &Bytes) -> Option<VersionVector> {
        let _ = item;
        None
    }

    /// Reads the version vector of a row, deleted or not. `None` if there is no such row, or the service has no vectors.
    fn version_vector<'a>(
        &'a self,
        row: &'a [u8],
    ) -> BoxFuture<'a, Result<Option<VersionVector>, RequestError>> {
        let _ = row;
        Box::pin(ready(Ok(None)))
    }

    /// Returns whether a read with the quorums `reads` finds the key; false if the read fails.
    ///
    /// After a bucket's `n_val` was raised, the server calls this for each key. The read **must** cause read repair.
    fn contains<'a>(&'a self, bucket: &'a Bucket, key: &'a [u8], reads: Reads) -> BoxFuture<'a, bool>;

    /// Removes the replicas of a key beyond its bucket's `n_val`, after that was lowered. Returns false if the server must
    /// try again. See [`reduce_replicas`](rondel_core::request::Service::reduce_replicas).
    fn remove_surplus<'a>(&'a self, bucket: &'a Bucket, key: &'a [u8]) -> BoxFuture<'a, bool>;

    /// Returns whether cross-cluster replication carries the service's rows. By default it does.
    fn replicates_across_clusters(&self) -> bool {
        true
    }
}

/// Which rows a service yields for a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BackupMode {
    /// The rows written since the given time, tombstones included. `rondel backup` asks for all of them, and stores those
    /// that have changed.
    Incremental,
    /// All rows, whatever the given time. `rondel backup` stores those that have changed.
    Full,
}

/// How to restore a row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// Overwrite the key's current value. By default that value stays.
    pub replace: bool,
    /// Report the outcome without writing anything.
    pub dry_run: bool,
    /// The backup comes from another cluster. A row of which this cluster knows nothing newer should keep its causal
    /// history and timestamps, so that it merges correctly with clusters that share that history.
    pub keep_history: bool,
}
