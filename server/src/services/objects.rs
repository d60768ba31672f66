//! The objects of `rondel-kv` as a [`BucketService`].

use super::{BackupMode, BucketService, NameStream, RestoreOptions, RowStream};
use crate::backup::RestoreError;
use bytes::Bytes;
use futures_util::{future::BoxFuture, stream};
use rondel_core::{
    causal::VersionVector,
    request::{IndexPage, IndexQuery, RequestError, Total},
    vnode::Vnode as _,
};
use rondel_kv::{
    Bucket, Client, GetOptions, Indexed as _, KvVnode, ListOptions, Object, Props, Reads, Restored,
};

/// Serves the buckets that have no data type and are not strongly consistent.
pub(super) struct Objects(pub(super) Client);

impl BucketService for Objects {
    fn name(&self) -> &'static str {
        KvVnode::NAME
    }

    fn serves(&self, _kind: &[u8], props: &Props) -> bool {
        props.datatype.is_none() && !props.is_consistent()
    }

    fn list_keys(&self, bucket: &Bucket, options: ListOptions) -> NameStream {
        Box::pin(self.0.list_keys(bucket, options))
    }

    fn list_buckets(&self, kind: &[u8], options: ListOptions) -> NameStream {
        Box::pin(self.0.list_buckets(kind, options))
    }

    fn query_keys<'a>(&'a self, query: &'a IndexQuery) -> BoxFuture<'a, Result<IndexPage, RequestError>> {
        Box::pin(self.0.page(query))
    }

    fn query_keys_descending<'a>(
        &'a self,
        query: &'a IndexQuery,
    ) -> BoxFuture<'a, Result<IndexPage, RequestError>> {
        Box::pin(self.0.page_descending(query))
    }

    fn totals<'a>(&'a self, prefixes: &'a [Vec<u8>]) -> BoxFuture<'a, Result<Vec<Total>, RequestError>> {
        Box::pin(self.0.totals(prefixes))
    }

    fn backup_mode(&self) -> BackupMode {
        BackupMode::Incremental
    }

    fn back_up(&self, n: u8, since_ms: u64) -> Result<RowStream, RequestError> {
        let scan = self.0.whole_objects(n, since_ms)?;
        Ok(Box::pin(stream::unfold(scan, async |mut scan| Some((scan.next().await?, scan)))))
    }

    fn restore(
        &self,
        row: Bytes,
        item: Bytes,
        options: RestoreOptions,
    ) -> BoxFuture<'_, Result<Restored, RestoreError>> {
        let RestoreOptions { replace, dry_run, keep_history, .. } = options;
        Box::pin(async move {
            Ok(match keep_history {
                true => self.0.restore_with_history(&row, item, replace, dry_run).await?,
                false => self.0.restore(&row, item, replace, dry_run).await?,
            })
        })
    }

    fn restore_absent<'a>(&'a self, rows: &'a [(Bytes, Bytes)]) -> BoxFuture<'a, Vec<Option<Restored>>> {
        Box::pin(self.0.restore_absent(rows))
    }

    fn rewritten_by_restore(&self, item: &Bytes) -> Option<VersionVector> {
        Object::rewritten_by_restore(item)
    }

    fn version_vector<'a>(
        &'a self,
        row: &'a [u8],
    ) -> BoxFuture<'a, Result<Option<VersionVector>, RequestError>> {
        Box::pin(self.0.version_vector(row))
    }

    fn contains<'a>(&'a self, bucket: &'a Bucket, key: &'a [u8], reads: Reads) -> BoxFuture<'a, bool> {
        let options = GetOptions { head: true, ..reads.into() };
        Box::pin(async move { self.0.get(bucket, key, options).await.is_ok_and(|found| found.is_some()) })
    }

    fn remove_surplus<'a>(&'a self, bucket: &'a Bucket, key: &'a [u8]) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.0.remove_surplus(bucket, key).await == Ok(true) })
    }
}
