//! The CRDTs of `rondel-dt` as a [`BucketService`].
//!
//! `rondel-dt` knows no bucket properties, so this module derives replica counts and quorums from them.

use super::{BackupMode, BucketService, NameStream, RestoreOptions, RowStream};
use crate::backup::RestoreError;
use bytes::Bytes;
use futures_util::{future::BoxFuture, stream};
use rondel_buckets::{Buckets, RewindVerdict, parts};
use rondel_core::{
    Cluster,
    causal::VersionVector,
    request::{IndexPage, IndexQuery, RequestError, Total},
    vnode::Vnode as _,
};
use rondel_dt::{BadKey, Client, Config, DtVnode, Fetched, Key, Kind, Names};
use rondel_kv::{
    Bucket, DEFAULT_TYPE, DataType, GetError, KeyRewind, ListError, ListOptions, NameError, Props,
    PropsError, Reads, Restored, Writes,
};
use std::sync::Arc;

/// Serves the buckets that have a data type, and the counters of the default bucket type.
#[derive(Clone)]
pub(crate) struct DataTypes {
    pub(crate) client: Client,
    buckets: Buckets,
}

impl DataTypes {
    pub(crate) fn new(cluster: &Cluster, buckets: Buckets) -> Self {
        Self { client: Client::new(cluster, Config::default()), buckets }
    }

    /// Reads a value. If the bucket's `n_val` was raised and the read finds nothing, asks the former replicas again.
    pub(crate) async fn fetch(
        &self,
        bucket: &Bucket,
        key: &Key,
        kind: Kind,
        props: &Props,
        reads: &Reads,
    ) -> Result<Option<Fetched>, GetError> {
        let found = self.client.fetch(key, kind, reads.of_core(props)?).await;
        let least = self.buckets.least_n_val(bucket)?;
        match (found?, reads.of_core_before(props, least)) {
            (None, Some(before)) => Ok(self.client.fetch(key, kind, before).await?),
            (found, _) => Ok(found),
        }
    }

    /// The key of a row and its bucket's properties; `None` if the row is malformed, or its bucket type is unknown.
    fn key_of(&self, row: &[u8]) -> Option<(Key, Arc<Props>)> {
        let [kind, name, key] = parts(row)?;
        let bucket = Bucket::typed(Bytes::copy_from_slice(kind), Bytes::copy_from_slice(name)).ok()?;
        Some((Key::new(kind, name, key).ok()?, self.buckets.props(&bucket).ok()?))
    }

    /// See [`Client::rewind`].
    pub(crate) async fn rewind(&self, row: &[u8], rewind: &KeyRewind) -> Result<bool, RestoreError> {
        let (key, props) = self
            .key_of(row)
            .ok_or_else(|| RestoreError::Bad("the cluster lacks its bucket type".to_owned()))?;
        let quorums = (Reads::default().of_core(&props)?, Writes::default().of_core(&props)?);

        let values = [rewind.from.clone(), rewind.to.clone()];
        Ok(self.client.rewind(&key, values, (rewind.at_ms, rewind.undoes_ms), quorums).await?)
    }

    /// See [`Client::check_rewind`].
    pub(crate) async fn check_rewind(
        &self,
        row: &[u8],
        rewind: &KeyRewind,
    ) -> Result<RewindVerdict, RestoreError> {
        let (key, props) = self
            .key_of(row)
            .ok_or_else(|| RestoreError::Bad("the cluster lacks its bucket type".to_owned()))?;

        let values = [rewind.from.clone(), rewind.to.clone()];
        Ok(self.client.check_rewind(&key, values, Reads::default().of_core(&props)?).await?)
    }

    async fn restore_row(
        &self,
        row: Bytes,
        item: Bytes,
        RestoreOptions { replace, dry_run, keep_history }: RestoreOptions,
    ) -> Result<Restored, RestoreError> {
        let bad = || RestoreError::Bad("its bucket type, bucket or key can't be read".to_owned());
        let [kind, name, key] = parts(&row).ok_or_else(bad)?;
        let bucket = Bucket::typed(Bytes::copy_from_slice(kind), Bytes::copy_from_slice(name));
        let props = match self.buckets.props(&bucket.map_err(PropsError::from)?) {
            // The real restore creates the bucket type first.
            Err(NameError::UnknownType(_)) if dry_run => return Ok(Restored::Done),
            props => props.map_err(PropsError::from)?,
        };
        let quorums = (Reads::default().of_core(&props)?, Writes::default().of_core(&props)?);
        let key = Key::new(kind, name, key).map_err(|_| bad())?;
        let restored = match keep_history {
            true => self.client.restore_with_history(&key, item, (replace, dry_run), quorums).await?,
            false => self.client.restore(&key, item, (replace, dry_run), quorums).await?,
        };
        Ok(match restored {
            None => Restored::Nothing,
            Some(true) => Restored::Done,
            Some(false) => Restored::Stays,
        })
    }
}

impl BucketService for DataTypes {
    fn name(&self) -> &'static str {
        DtVnode::NAME
    }

    fn serves(&self, kind: &[u8], props: &Props) -> bool {
        props.datatype.is_some() || kind == DEFAULT_TYPE
    }

    fn list_keys(&self, bucket: &Bucket, options: ListOptions) -> NameStream {
        let least = self.buckets.least_n_val(bucket).map_err(ListError::from);
        let list = |n| self.client.keys(bucket.kind(), bucket.name(), n, options.timeout).map_err(list_error);
        name_stream(least.and_then(list))
    }

    fn list_buckets(&self, kind: &[u8], options: ListOptions) -> NameStream {
        let least = self.buckets.loosest_of_type(kind).map_err(ListError::from);
        let list = |(n, _)| self.client.buckets(kind, n, options.timeout).map_err(list_error);
        name_stream(least.and_then(list))
    }

    fn query_keys<'a>(&'a self, query: &'a IndexQuery) -> BoxFuture<'a, Result<IndexPage, RequestError>> {
        Box::pin(self.client.find_keys(query))
    }

    fn query_keys_descending<'a>(
        &'a self,
        query: &'a IndexQuery,
    ) -> BoxFuture<'a, Result<IndexPage, RequestError>> {
        Box::pin(self.client.find_keys_descending(query))
    }

    fn totals<'a>(&'a self, prefixes: &'a [Vec<u8>]) -> BoxFuture<'a, Result<Vec<Total>, RequestError>> {
        Box::pin(self.client.totals(prefixes))
    }

    fn backup_mode(&self) -> BackupMode {
        BackupMode::Full
    }

    fn back_up(&self, n: u8, _since_ms: u64) -> Result<RowStream, RequestError> {
        let scan = self.client.whole_values(n)?;
        Ok(Box::pin(stream::unfold(scan, async |mut scan| Some((scan.next().await?, scan)))))
    }

    fn restore(
        &self,
        row: Bytes,
        item: Bytes,
        options: RestoreOptions,
    ) -> BoxFuture<'_, Result<Restored, RestoreError>> {
        Box::pin(self.restore_row(row, item, options))
    }

    fn restore_absent<'a>(&'a self, rows: &'a [(Bytes, Bytes)]) -> BoxFuture<'a, Vec<Option<Restored>>> {
        Box::pin(async move {
            // Core loads no item with zero replicas, so the row's own restore reports what is wrong with it.
            let n_val = |row: &Bytes| self.key_of(row).map_or(0, |(_, props)| props.stored_n_val());
            let rows: Vec<_> =
                rows.iter().map(|(row, value)| (row.clone(), n_val(row), value.clone())).collect();
            let outcome = |has_value| if has_value { Restored::Done } else { Restored::Nothing };
            self.client.restore_absent(&rows).await.into_iter().map(|loaded| loaded.map(outcome)).collect()
        })
    }

    fn rewritten_by_restore(&self, item: &Bytes) -> Option<VersionVector> {
        Client::rewritten_by_restore(item)
    }

    fn version_vector<'a>(
        &'a self,
        row: &'a [u8],
    ) -> BoxFuture<'a, Result<Option<VersionVector>, RequestError>> {
        Box::pin(async move {
            let Some((key, props)) = self.key_of(row) else { return Ok(None) };
            self.client.version_vector(&key, Reads::default().of_core(&props)?).await
        })
    }

    fn contains<'a>(&'a self, bucket: &'a Bucket, key: &'a [u8], reads: Reads) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let key = Key::new(bucket.kind(), bucket.name(), key);
            let (Ok(props), Ok(key)) = (self.buckets.props(bucket), key) else { return false };
            let kind = kind_of(props.datatype.unwrap_or(DataType::Counter));
            self.fetch(bucket, &key, kind, &props, &reads).await.is_ok_and(|found| found.is_some())
        })
    }

    fn remove_surplus<'a>(&'a self, bucket: &'a Bucket, key: &'a [u8]) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let key = Key::new(bucket.kind(), bucket.name(), key);
            let (Ok(props), Ok(key)) = (self.buckets.props(bucket), key) else { return false };
            self.client.reduce_replicas(&key, props.stored_n_val()).await == Ok(true)
        })
    }
}

pub(crate) fn kind_of(datatype: DataType) -> Kind {
    match datatype {
        DataType::Counter => Kind::Counter,
        DataType::Set => Kind::Set,
        DataType::GSet => Kind::Gset,
        DataType::Map => Kind::Map,
        DataType::Hll => Kind::Hll,
    }
}

/// Turns a listing into a stream that ends with its first error.
fn name_stream(names: Result<Names, ListError>) -> NameStream {
    let names = match names {
        Ok(names) => names,
        Err(error) => return Box::pin(stream::iter([Err(error)])),
    };
    Box::pin(stream::unfold(Some(names), async |names| {
        let mut names = names?;
        match names.next().await? {
            Ok(batch) => Some((Ok(batch), Some(names))),
            Err(error) => Some((Err(error.into()), None)),
        }
    }))
}

fn list_error(error: rondel_dt::ListError) -> ListError {
    match error {
        rondel_dt::ListError::Key(BadKey::Empty(_)) => NameError::EmptyBucket.into(),
        rondel_dt::ListError::Key(BadKey::TooLong { len, max }) => NameError::TooLong { len, max }.into(),
        rondel_dt::ListError::Request(request) => request.into(),
    }
}
