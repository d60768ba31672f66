//! The prefetch of a bucket fold: a page of objects, read in batches.

use super::{
    Needs, Operation,
    Permission::{Get, Index},
    error::Error,
    services::Services,
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use rondel_kv::{Bucket, Prefetched};

/// Streams keys with those of their objects that can be read in bulk: see [`rondel_kv::Client::prefetch`]. The caller
/// counts each object as one request.
pub(crate) struct Prefetch {
    pub(crate) bucket: Bucket,
    pub(crate) keys: Vec<Bytes>,
}

impl Operation for Prefetch {
    type Answer = BoxStream<'static, Vec<Prefetched>>;

    const IS_REQUEST: bool = false;

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(&[Index, Get], &self.bucket)
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        Ok(on.kv.prefetch(&self.bucket, self.keys).boxed())
    }
}
