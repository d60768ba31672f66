//! Reads the counters of the default bucket type, which share their keys with objects and which a plain get does not show.

use super::names::ObjectNames;
use rondel_client::{Client, Error};
use rondel_proto::riak::messages::{RpbCounterGetReq, RpbCounterGetResp};

/// Returns the counter under a key, or `None` if it has none or the bucket is of another type.
pub(super) async fn untyped_counter(
    client: &Client,
    bucket_type: Option<&str>,
    object: &ObjectNames,
) -> Result<Option<i64>, Error> {
    if bucket_type.is_some_and(|name| name.as_bytes() != rondel_kv::DEFAULT_TYPE) {
        return Ok(None);
    }
    let ObjectNames { bucket, key } = object.clone();
    match client.call(&RpbCounterGetReq { bucket, key, ..RpbCounterGetReq::default() }).await {
        Ok(RpbCounterGetResp { value }) => Ok(value),
        // The server or the bucket has no counters.
        Err(error) if error.cause.is_final() => Ok(None),
        Err(error) => Err(error),
    }
}
