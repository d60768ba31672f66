//! Reads the objects of a large bucket in storage order, through a [stage's scan](rondel_core::pipe::StageScan).
//!
//! Like prefetching, the scan never fails. It stops instead, and the caller lists and gets the remaining keys.
//!
//! A caller must not return from the listing to the scan, which would repeat the listed keys. Its last scanned key and its
//! last listed key then describe its progress to any node.

use crate::{
    client::Client,
    get::Fetched,
    object::Object,
    prefetch::{Prefetched, is_read_by_majority},
    vnode::KvVnode,
};
use bytes::Bytes;
use rondel_buckets::{Bucket, NameError, Placement, Props, parts};
use rondel_core::{
    message,
    pipe::{Loaded, Stage, StageScan},
    proto::Msg,
    vnode::{Refusal, Vnode as _},
};
use std::{sync::Arc, time::Duration};

/// The largest stored object that a scan returns. It bounds the size of a batch.
const OBJECT_BYTES_MAX: usize = 1 << 20;
/// The scan stops if a batch takes longer. Stages run at low priority, so gets are faster on a saturated CPU.
const BATCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Stage that returns a row key, with its stored object unless that is too large.
#[message(id = 3, reply = (Vec<u8>, Option<Vec<u8>>), released = none)]
pub(crate) struct ReadScanned {}

impl Stage<KvVnode> for ReadScanned {
    fn run(_: &Msg<Self>, input: &Loaded<Object>) -> Result<Self::Reply, Refusal> {
        let stored = input.item.as_ref().map(Msg::bytes).filter(|stored| stored.len() <= OBJECT_BYTES_MAX);
        Ok((input.key.to_vec(), stored.map(|stored| stored.to_vec())))
    }
}

impl Client {
    /// Returns the prefix of a bucket's row keys, if reading all rows in storage order costs less than looking its
    /// objects up.
    pub async fn prefix_to_scan(&self, bucket: &Bucket) -> Option<Bytes> {
        // One node's rows say nothing about the share of a bucket that lies in one partition.
        if self.is_consistent_type(bucket.kind())
            || self.buckets.placement(bucket.kind()) == Placement::Bucket
        {
            return None;
        }

        let prefix = self.buckets.place_bytes(&bucket.prefix().into());
        self.env.timeout(BATCH_TIMEOUT, self.scan.is_scan_cheaper(&prefix)).await.ok()?.then_some(prefix)
    }

    /// Starts reading the objects that [follow](Self::follows_in_storage) the key `after`. Returns `None` if lookups
    /// cost less, or if the bucket's properties rule out a [prefetch](Self::prefetch).
    pub async fn scan_objects(&self, bucket: &Bucket, after: Option<&[u8]>) -> Option<ObjectScan> {
        let n_val = self.props_to_scan(bucket)?.n_val;
        let prefix = self.prefix_to_scan(bucket).await?;
        let after = after.map(|key| self.buckets.row(bucket, key)).transpose().ok()?;

        let scan = self.scan.scan_after(after.as_deref(), prefix, n_val, &ReadScanned {});
        Some(ObjectScan { client: self.clone(), bucket: bucket.clone(), n_val, scan })
    }

    /// Returns whether `key` comes after `other` in storage order, which is the same on all nodes.
    ///
    /// # Errors
    /// [`NameError`] if the bucket or a key is invalid.
    pub fn follows_in_storage(&self, bucket: &Bucket, key: &[u8], other: &[u8]) -> Result<bool, NameError> {
        let place = |key| self.buckets.row(bucket, key).map(|row| (KvVnode::position(&row), row));
        Ok(place(key)? > place(other)?)
    }

    fn props_to_scan(&self, bucket: &Bucket) -> Option<Arc<Props>> {
        let (props, least_n_val) = self.buckets.props_to_read(bucket).ok()?;
        (least_n_val == props.n_val && is_read_by_majority(&props)).then_some(props)
    }
}

/// A running [`Client::scan_objects`].
pub struct ObjectScan {
    client: Client,
    bucket: Bucket,
    n_val: u8,
    scan: StageScan<ReadScanned>,
}

impl ObjectScan {
    /// Returns the next keys, perhaps none, or `None` once the scan has stopped. Get the keys that have no object.
    pub async fn next(&mut self) -> Option<Vec<Prefetched>> {
        let props = self.client.props_to_scan(&self.bucket).filter(|props| props.n_val == self.n_val)?;
        let batch = self.client.env.timeout(BATCH_TIMEOUT, self.scan.next()).await.ok()?;
        let batch =
            batch.inspect_err(|error| tracing::debug!(%error, "a scan of objects has failed")).ok()??;

        let now_ms = self.client.now_ms();
        let live = |(row, stored): (Vec<u8>, Option<Vec<u8>>)| {
            let [_, _, key] = parts(&row)?;
            let key = Bytes::copy_from_slice(key);
            let Some(object) = stored.and_then(|stored| Msg::from_bytes(stored.into()).ok()) else {
                return Some((key, None));
            };

            let fetched = Fetched::from_object(&object, now_ms, props.keeps_siblings())?;
            (!fetched.is_deleted()).then_some((key, Some(fetched)))
        };
        Some(batch.into_iter().filter_map(live).collect())
    }

    /// Ends the scan, and returns whether it was complete. If not, the keys that follow its last one are left.
    #[must_use]
    pub fn finish(self) -> bool {
        self.scan.into_unscanned().is_none()
    }
}
