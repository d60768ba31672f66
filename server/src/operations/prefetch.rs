//! The bulk reads of a bucket fold: the objects of a page of keys, or all objects in storage order.

use super::{
    Needs, Operation,
    Permission::{Get, Index},
    error::Error,
    queries::has_other_keys,
    services::Services,
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use rondel_kv::{Bucket, ObjectScan, Prefetched};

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

/// Starts [`rondel_kv::Client::scan_objects`], unless it would miss keys of the bucket. The caller counts each object
/// as one request.
pub(crate) struct ScanObjects {
    pub(crate) bucket: Bucket,
    pub(crate) after: Option<Bytes>,
}

impl Operation for ScanObjects {
    type Answer = Option<ObjectScan>;

    const IS_REQUEST: bool = false;

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(&[Index, Get], &self.bucket)
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        let scan = on.kv.scan_objects(&self.bucket, self.after.as_deref()).await;
        if scan.is_some() && has_other_keys(on, &self.bucket).await? {
            return Ok(None);
        }
        Ok(scan)
    }
}
