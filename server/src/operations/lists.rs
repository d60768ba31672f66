//! Listing operations: buckets, keys, and a key's preference list.

use super::{
    Needs, Operation, Parts,
    Permission::{GetPreflist, ListBuckets, ListKeys},
    error::Error,
    services::Services,
};
use bytes::Bytes;
use futures_util::StreamExt as _;
use rondel_core::node::ServedSlot;
use rondel_kv::{Bucket, ListOptions};
use std::time::Duration;

/// Lists the keys of a bucket. A key with both an object and a legacy counter appears twice.
pub(crate) struct Keys {
    pub(crate) bucket: Bucket,
    pub(crate) timeout: Option<Duration>,
}

impl Operation for Keys {
    type Answer = Parts<Vec<Bytes>>;

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(&[ListKeys], &self.bucket)
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        let keys = on.registry.list_keys(&self.bucket, ListOptions { timeout: self.timeout });
        Ok(Box::pin(keys.map(|batch| batch.map_err(Error::from))))
    }
}

/// Lists the non-empty buckets of a type.
pub(crate) struct Buckets {
    pub(crate) kind: Bytes,
    pub(crate) timeout: Option<Duration>,
}

impl Operation for Buckets {
    type Answer = Parts<Vec<Bytes>>;

    fn needs(&self) -> Needs<'_> {
        Needs::on_type(&[ListBuckets], &self.kind)
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        let names = on.registry.list_buckets(&self.kind, ListOptions { timeout: self.timeout });
        Ok(Box::pin(names.map(|batch| batch.map_err(Error::from))))
    }
}

/// Returns the active preference list of a key.
pub(crate) struct Preflist {
    pub(crate) bucket: Bucket,
    pub(crate) key: Bytes,
}

impl Operation for Preflist {
    type Answer = Vec<ServedSlot>;

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(&[GetPreflist], &self.bucket)
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        Ok(on.kv.preference_list(&self.bucket, &self.key)?)
    }
}
