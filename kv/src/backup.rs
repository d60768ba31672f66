//! Backup scans: every object written since a given time, including tombstones.

use crate::{
    client::Client,
    object::{Object, latest},
    vnode::KvVnode,
};
use bytes::Bytes;
use rondel_core::{
    message,
    proto::Msg,
    request::{EncodedRows, RequestError, Rows, ScanPlan},
    vnode::Scan,
};

/// Scan message that selects objects written since a given time.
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

/// A running backup scan. Each object comes with its row key: see [`Bucket::row`](crate::Bucket::row).
#[derive(Debug)]
pub struct WholeObjects(Rows<Object>);

impl WholeObjects {
    /// Returns the next batch of encoded objects, or `None` at the end. An error ends the scan and leaves it
    /// incomplete.
    ///
    /// # Errors
    /// [`RequestError`]: too few replicas of a partition are available.
    pub async fn next(&mut self) -> Option<Result<Vec<(Bytes, Bytes)>, RequestError>> {
        let page = self.0.next().await?;
        Some(page.map(|page| page.into_iter().map(|(row, object)| (row, object.bytes().clone())).collect()))
    }
}

impl Client {
    /// Scans objects with at least `n` replicas that were written since `since_ms` (milliseconds since 1970), including
    /// tombstones. The scan sees every write acknowledged before the call.
    ///
    /// # Errors
    /// [`RequestError`]: this node can't start the scan.
    pub fn whole_objects(&self, n: u8, since_ms: u64) -> Result<WholeObjects, RequestError> {
        Ok(WholeObjects(self.service.scan_of(n, &Whole { since_ms })?))
    }

    /// As [`Client::whole_objects`], for the objects that `plan` covers.
    ///
    /// # Errors
    /// As [`ScanPlan::start`].
    pub fn whole_objects_in(&self, plan: ScanPlan, since_ms: u64) -> Result<EncodedRows, RequestError> {
        plan.start(&self.service, &Whole { since_ms })
    }
}
