//! The strongly consistent objects of `rondel-kv` as a [`BucketService`].

use super::{BackupMode, BucketService, NameStream, RestoreOptions, RowStream};
use crate::backup::RestoreError;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use rondel_core::{
    Cluster,
    register::{Register as _, Registers},
    request::{IndexPage, IndexQuery, RequestError, Total},
};
use rondel_kv::{Bucket, Client, ConsistentObject, Indexed as _, ListOptions, Props, Reads, Restored};
use std::future::ready;

/// Serves the buckets of strongly consistent types.
pub(super) struct ConsistentObjects {
    kv: Client,
    registers: Registers<ConsistentObject>,
}

impl ConsistentObjects {
    /// Returns `None` if the cluster's builder was not given [`ConsistentObject`].
    pub(super) fn of(cluster: &Cluster, kv: &Client) -> Option<Self> {
        let is_registered = cluster.has_registers::<ConsistentObject>();
        is_registered.then(|| Self { kv: kv.clone(), registers: cluster.registers() })
    }
}

impl BucketService for ConsistentObjects {
    fn name(&self) -> &'static str {
        ConsistentObject::NAME
    }

    fn serves(&self, _kind: &[u8], props: &Props) -> bool {
        props.is_consistent()
    }

    fn list_keys(&self, bucket: &Bucket, options: ListOptions) -> NameStream {
        Box::pin(self.kv.list_keys(bucket, options))
    }

    fn list_buckets(&self, kind: &[u8], options: ListOptions) -> NameStream {
        Box::pin(self.kv.list_buckets(kind, options))
    }

    fn query_keys<'a>(&'a self, query: &'a IndexQuery) -> BoxFuture<'a, Result<IndexPage, RequestError>> {
        Box::pin(self.kv.page(query))
    }

    fn query_keys_descending<'a>(
        &'a self,
        query: &'a IndexQuery,
    ) -> BoxFuture<'a, Result<IndexPage, RequestError>> {
        Box::pin(self.kv.page_descending(query))
    }

    fn totals<'a>(&'a self, prefixes: &'a [Vec<u8>]) -> BoxFuture<'a, Result<Vec<Total>, RequestError>> {
        Box::pin(
            async move { self.registers.totals_within(&self.kv.buckets().place_prefixes(prefixes)).await },
        )
    }

    /// The tombstones of registers last for minutes, so only a complete list of keys shows what was deleted.
    fn backup_mode(&self) -> BackupMode {
        BackupMode::Full
    }

    fn back_up(&self, n: u8, _since_ms: u64) -> Result<RowStream, RequestError> {
        Ok(Box::pin(self.kv.back_up_consistent(n)))
    }

    fn restore(
        &self,
        row: Bytes,
        item: Bytes,
        RestoreOptions { replace, dry_run, .. }: RestoreOptions,
    ) -> BoxFuture<'_, Result<Restored, RestoreError>> {
        Box::pin(async move { Ok(self.kv.restore_consistent(&row, item, replace, dry_run).await?) })
    }

    /// A consistent type never changes its `n_val`, so no key lacks a replica.
    fn contains<'a>(&'a self, _: &'a Bucket, _: &'a [u8], _: Reads) -> BoxFuture<'a, bool> {
        Box::pin(ready(true))
    }

    /// A consistent type never changes its `n_val`, so no key has a surplus replica.
    fn remove_surplus<'a>(&'a self, _: &'a Bucket, _: &'a [u8]) -> BoxFuture<'a, bool> {
        Box::pin(ready(true))
    }

    fn replicates_across_clusters(&self) -> bool {
        false
    }
}
