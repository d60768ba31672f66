//! Whole objects for backups: every one that has changed since some time, deleted ones included.

use crate::{
    client::Client,
    object::{Object, latest},
    vnode::KvVnode,
};
use bytes::Bytes;
use rondel_core::{
    message,
    proto::Msg,
    request::{RequestError, Rows},
    vnode::Scan,
};

/// Asks for whole objects that were written since a time. Scanned.
#[message(id = 3, reply = Object, released = none)]
pub struct Whole {
    /// Milliseconds since 1970; 0 for all.
    pub(crate) since_ms: u64,
}

impl Scan<KvVnode> for Whole {
    fn row(query: &Msg<Self>, _: &[u8], item: &Msg<Object>) -> Option<Object> {
        (latest(item).0 >> 16 >= query.since_ms.to_native()).then(|| item.to_owned())
    }
}

/// Whole objects under way, each with its row: see [`Bucket::row`](crate::Bucket::row).
#[derive(Debug)]
pub struct WholeObjects(Rows<Object>);

impl WholeObjects {
    /// The next objects, as archives; `None` after the last. An error is the last: what has come is not all then.
    ///
    /// # Errors
    /// [`RequestError`]: a part of the ring can't be answered for.
    pub async fn next(&mut self) -> Option<Result<Vec<(Bytes, Bytes)>, RequestError>> {
        let page = self.0.next().await?;
        Some(page.map(|page| page.into_iter().map(|(row, object)| (row, object.bytes().clone())).collect()))
    }
}

impl Client {
    /// All objects that so many slots hold at least and that were written since a time, in milliseconds since 1970, deleted
    /// ones included. Every write that was acknowledged before is among them.
    ///
    /// # Errors
    /// [`RequestError`]: this node can't ask.
    pub fn whole_objects(&self, n: u8, since_ms: u64) -> Result<WholeObjects, RequestError> {
        Ok(WholeObjects(self.service.scan_of(n, &Whole { since_ms })?))
    }
}
