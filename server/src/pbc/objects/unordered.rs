//! Unordered bucket folds: objects in storage order as far as a scan gets, and then the others in key order.
//!
//! Two keys describe the progress, so any node can resume a fold. The last scanned key follows
//! [`RpbCSBucketReq::UNORDERED`] in `cover_context`, and the last listed key is `start_key`. Once the listing has
//! begun, the scan never resumes: it would repeat listed keys.

use super::{Entry, Reader, ResponseParts, metered};
use crate::operations::{Error, ScanObjects};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future::ready, stream};
use rondel_kv::Prefetched;
use rondel_proto::riak::{
    RiakError,
    messages::{RpbCSBucketReq, RpbCSBucketResp},
};
use std::time::Duration;

/// After this long without an object, an empty part keeps the client from timing out. A fold may have to pass over
/// millions of rows of other buckets, or of keys that it has already scanned.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the last scanned key of an unordered fold, which is empty at first, or `None` for any other request.
pub(super) fn last_scanned(request: &RpbCSBucketReq) -> Option<Bytes> {
    request.cover_context.as_ref()?.strip_prefix(RpbCSBucketReq::UNORDERED).map(Bytes::copy_from_slice)
}

pub(super) fn fold(reader: Reader, request: RpbCSBucketReq) -> ResponseParts {
    let env = reader.server.guard().env().clone();
    let parts = stream::once(start(reader, request)).try_flatten().boxed();

    let kept_alive = stream::try_unfold((env, parts), |(env, mut parts)| async move {
        let part = env.timeout(KEEPALIVE_INTERVAL, parts.try_next()).await;
        let part = part.unwrap_or_else(|_| Ok(Some(RpbCSBucketResp::default())))?;
        Ok(part.map(|part| (part, (env, parts))))
    });
    kept_alive.boxed()
}

async fn start(reader: Reader, request: RpbCSBucketReq) -> Result<ResponseParts, RiakError> {
    let has_key_range =
        !request.start_key.is_empty() || request.end_key.is_some() || request.continuation.is_some();
    if has_key_range || !reader.reads_in_bulk() {
        return Ok(reader.in_key_order(&request));
    }

    let asked = ScanObjects { bucket: reader.bucket.clone(), after: reader.last_scanned.clone() };
    let (Some(scan), meter) = reader.server.ask(&reader.who, asked).await? else {
        return Ok(reader.in_key_order(&request));
    };

    let batches = stream::try_unfold(Some((reader, request, scan, meter)), |state| async move {
        let Some((mut reader, request, mut scan, meter)) = state else { return Ok::<_, RiakError>(None) };
        if reader.reads_in_bulk()
            && let Some(batch) = scan.next().await
        {
            let parts = reader.scanned_parts(metered(batch, &meter)?);
            return Ok(Some((parts, Some((reader, request, scan, meter)))));
        }

        let done = RpbCSBucketResp { done: Some(true), ..RpbCSBucketResp::default() };
        let rest =
            if scan.finish() { stream::iter([Ok(done)]).boxed() } else { reader.in_key_order(&request) };
        Ok(Some((rest, None)))
    });
    Ok(batches.try_flatten().boxed())
}

impl Reader {
    /// Returns the parts for a batch of the scan, each with the `cover_context` that resumes behind it.
    fn scanned_parts(&mut self, batch: Vec<Prefetched>) -> ResponseParts {
        if let Some((key, _)) = batch.last() {
            self.last_scanned = Some(key.clone());
        }

        let entries = stream::iter(batch).map(|(key, fetched)| match fetched {
            Some(fetched) => Ok(Entry::Prefetched(key, fetched)),
            None => Ok(Entry::Unread(key)),
        });
        let resumable = |part: RpbCSBucketResp| {
            let context = [RpbCSBucketReq::UNORDERED, &part.objects.last()?.key[..]].concat();
            Some(RpbCSBucketResp { continuation: Some(context.into()), ..part })
        };
        self.clone()
            .parts(entries.boxed(), None)
            .try_filter_map(move |part| ready(Ok(resumable(part))))
            .boxed()
    }

    /// Removes the keys that a scan has delivered from a page of the listing.
    pub(super) fn without_scanned(&self, keys: Vec<Bytes>) -> Result<Vec<Bytes>, Error> {
        let Some(last) = &self.last_scanned else { return Ok(keys) };

        let mut left = Vec::new();
        for key in keys {
            if self.server.node().client.follows_in_storage(&self.bucket, &key, last)? {
                left.push(key);
            }
        }
        Ok(left)
    }
}
