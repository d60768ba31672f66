//! The services behind the operations: objects (`rondel-kv`) and CRDTs (`rondel-dt`), which share buckets and their
//! properties.
//!
//! References: riak_kv_pb_crdt.erl, riak_kv_pb_counter.erl. Difference from Riak: legacy counters are not objects, so
//! an object read does not find them.

use super::{
    error::{Error, Side},
    ring::RingCache,
};
use crate::{
    data_types,
    services::{DataTypes, ServiceRegistry, kind_of},
};
use rondel_core::request::{RequestError, RequestOrigin};
use rondel_dt::{BadKey, Fetched, Key, Kind, UpdateError, UpdateOptions};
use rondel_kv::{Bucket, Client, DataType, Deleted, NameError, Props, Reads, Writes};
use rondel_proto::riak::RiakError;
use std::sync::Arc;

/// Operations on one key call `kv` and `dt` directly. Listings and key queries go through the registry.
#[derive(Clone)]
pub(crate) struct Services {
    /// Also provides the bucket properties.
    pub(super) kv: Client,
    /// The client for the puts of a bulk load.
    pub(super) bulk_kv: Client,
    pub(super) dt: DataTypes,
    pub(super) registry: ServiceRegistry,
    pub(super) ring: RingCache,
}

impl Services {
    pub(super) fn new(kv: Client, registry: ServiceRegistry) -> Self {
        let dt = DataTypes::new(registry.cluster(), kv.buckets().clone());
        Self { dt, bulk_kv: kv.clone().with_bulk_puts(), kv, registry, ring: RingCache::default() }
    }

    /// The properties of a bucket.
    pub(super) fn props(&self, bucket: &Bucket) -> Result<Arc<Props>, NameError> {
        self.kv.buckets().props(bucket)
    }

    /// Reads a CRDT.
    pub(super) async fn fetch(
        &self,
        bucket: &Bucket,
        key: &[u8],
        kind: Kind,
        props: &Props,
        reads: &Reads,
    ) -> Result<Option<Fetched>, Error> {
        Ok(self.dt.fetch(bucket, &row(bucket, key)?, kind, props, reads).await?)
    }

    /// Deletes a CRDT: the state in the client's causal context or, without one, the state that a read finds.
    pub(super) async fn delete(
        &self,
        bucket: &Bucket,
        key: &[u8],
        vclock: Option<&[u8]>,
        props: &Props,
        reads: Reads,
        writes: Writes,
    ) -> Result<Deleted, Error> {
        let row = row(bucket, key)?;
        let options = writes.of_core(props).map_err(write_error)?;
        let remove = async |seen| {
            let asked = UpdateOptions { context: Some(seen), options: options.clone(), ..Default::default() };
            self.dt.client.delete(&row, asked).await.map(|()| Deleted::Done).map_err(update_error)
        };
        if let Some(seen) = data_types::context_of(vclock)? {
            return remove(seen).await;
        }

        let origin = RequestOrigin::current();
        let kind = kind_of(props.datatype.unwrap_or(DataType::Counter));
        let deleted = match self.fetch(bucket, key, kind, props, &reads).await? {
            Some(found) if found.context.has_fence_of(&origin) => return Ok(Deleted::Done),
            Some(found) => remove(found.context).await?,
            None => Deleted::Absent,
        };

        Box::pin(self.dt.client.fence_retry(&origin, &row, options)).await.map_err(write_error)?;
        Ok(deleted)
    }
}

pub(super) fn row(bucket: &Bucket, key: &[u8]) -> Result<Key, Error> {
    Key::new(bucket.kind(), bucket.name(), key).map_err(key_error)
}

fn key_error(error: BadKey) -> Error {
    match error {
        BadKey::Empty(_) => RiakError::EmptyKey.into(),
        BadKey::TooLong { .. } => Error::Bad(error.to_string()),
    }
}

pub(super) fn update_error(error: UpdateError) -> Error {
    match error {
        UpdateError::NoElement(element) => RiakError::NoElement(element.to_vec()).into(),
        UpdateError::NoField { name, kind } => {
            RiakError::NoField { name: name.to_vec(), module: data_types::module(kind) }.into()
        }
        UpdateError::TooLarge { .. } => Error::ValueTooLarge(error),
        UpdateError::Request(RequestError::Refused(why)) => Error::Bad(why),
        UpdateError::Request(request) => write_error(request),
        UpdateError::Context(_) | UpdateError::Full => Error::Bad(error.to_string()),
    }
}

fn write_error(error: RequestError) -> Error {
    Error::Request(error, Side::Write)
}
