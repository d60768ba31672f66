//! Brings one record to a server, or compares it with what is there.

use crate::commands::kv::{get::distinct, replace::put_over_what_is_there};
use rondel_client::{Connection, ConnectionError};
use rondel_proto::riak::messages::{RpbContent, RpbGetReq, RpbPutReq};

/// From this attempt on a record is written though nobody can say whether an earlier one did it.
const READ_ATTEMPTS_MAX: u32 = 8;

/// Writes once, and sees to it that the same value written twice stays one value: by an attempt whose answer was lost,
/// or by an earlier import. Gives back how many different values the object has then.
pub(super) async fn write(
    connection: &mut Connection,
    put: &RpbPutReq,
    attempt: u32,
    replace: bool,
) -> Result<usize, ConnectionError> {
    if replace {
        return Ok(distinct(&put_over_what_is_there(connection, put).await?.content).len());
    }
    if attempt == 1 {
        let heads = connection.put(put).await?.content;
        if heads.len() < 2 {
            return Ok(heads.len());
        }
    }
    let found = match connection.get(&read_of(put, None)).await {
        // Who knows may be away for long. At worst the value is there twice when that one is back, as equal siblings.
        Err(ConnectionError::Server(_)) if attempt >= READ_ATTEMPTS_MAX => {
            return Ok(distinct(&connection.put(put).await?.content).len());
        }
        found => found?,
    };
    if found.content.iter().all(|content| says_the_same(content, &put.content)) {
        // Another write than the first: under its id, the server would take it for done.
        let merged = RpbPutReq { vclock: found.vclock, request_id: None, ..put.clone() };
        return connection.put(&merged).await.map(|_| 1);
    }
    // What somebody else wrote is not ours to replace, and what the first attempt wrote is there beside it.
    if attempt > 1 && !found.content.iter().any(|content| says_the_same(content, &put.content)) {
        connection.put(put).await?;
        return Ok(distinct(&found.content).len() + 1);
    }
    Ok(distinct(&found.content).len())
}

/// The read of the object that a put writes.
pub(super) fn read_of(put: &RpbPutReq, r: Option<u32>) -> RpbGetReq {
    RpbGetReq {
        bucket: put.bucket.clone(),
        key: put.key.clone().unwrap_or_default(),
        r#type: put.r#type.clone(),
        timeout: put.timeout,
        r,
        ..RpbGetReq::default()
    }
}

/// Whether the record was found, and beside how many values, itself included; if not, what is there.
pub(super) fn compare(put: &RpbPutReq, found: &[RpbContent]) -> Result<usize, String> {
    let key = String::from_utf8_lossy(put.key.as_deref().unwrap_or_default()).into_owned();
    match found {
        [] => Err(format!("`{key}` is not found")),
        found if found.iter().any(|content| says_the_same(content, &put.content)) => {
            Ok(distinct(found).len())
        }
        [found] if found.value == put.content.value && found.content_type == put.content.content_type => {
            Err(format!("`{key}` has this value, but different metadata"))
        }
        [found] if found.value == put.content.value => {
            Err(format!("`{key}` has this value, but a different content type"))
        }
        [_] => Err(format!("`{key}` has another value")),
        found => Err(format!("`{key}` has {} siblings, and none of them is this record", found.len())),
    }
}

fn says_the_same(found: &RpbContent, written: &RpbContent) -> bool {
    // The bucket says when a value expires that does not say it itself.
    let expires_at_ms = written.expires_at_ms.or(found.expires_at_ms);
    let written = RpbContent { expires_at_ms, ..written.clone() };
    distinct(&[found.clone(), written]).len() == 1
}
