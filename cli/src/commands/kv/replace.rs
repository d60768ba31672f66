//! Overwriting a key: a read, then a write with its causal context.

use rondel_client::{Connection, ConnectionError};
use rondel_proto::riak::messages::{RpbGetReq, RpbPutReq, RpbPutResp};

/// Overwrites an object's current values. Only concurrent writes remain as siblings.
///
/// # Errors
/// The get or the put fails. Retrying is safe.
pub(super) async fn put_over_what_is_there(
    connection: &mut Connection,
    put: &RpbPutReq,
) -> Result<RpbPutResp, ConnectionError> {
    let read = RpbGetReq {
        bucket: put.bucket.clone(),
        key: put.key.clone().unwrap_or_default(),
        r#type: put.r#type.clone(),
        timeout: put.timeout,
        head: Some(true),
        deletedvclock: Some(true),
        ..RpbGetReq::default()
    };
    let vclock = connection.get(&read).await?.vclock;
    connection.put(&RpbPutReq { vclock, ..put.clone() }).await
}
