//! Idempotent writing and verification of one imported record.

use crate::commands::kv::{get::distinct, put::read_of, replace::current_context, token_of};
use rondel_client::{Connection, ConnectionError};
use rondel_proto::riak::messages::{RpbContent, RpbPutReq};

/// From this attempt on, a record is written even if the read that checks for an earlier write fails.
const READ_ATTEMPTS_MAX: u32 = 8;

/// What became of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It is stored, in an object with this many distinct values.
    Stored(usize),
    /// Its key already has a value in a consistent bucket, where an import never replaces one.
    KeyExists,
}

/// Continues a record after its write in a batch, and collapses a duplicate left by an earlier attempt or import.
/// `attempt` is 1 if that write has succeeded and nothing has failed since.
pub(super) async fn write(
    connection: &mut Connection,
    put: &RpbPutReq,
    attempt: u32,
    replace: bool,
) -> Result<Outcome, ConnectionError> {
    let written = match replace {
        true => overwrite(connection, put).await,
        false => add(connection, put, attempt).await,
    };
    match written {
        Err(error) if error.is_conflict() => Ok(Outcome::KeyExists),
        written => written,
    }
}

async fn overwrite(connection: &mut Connection, put: &RpbPutReq) -> Result<Outcome, ConnectionError> {
    // Without its context, a write to a consistent bucket can only create the key.
    let vclock = current_context(connection, put).await?.filter(|context| token_of(Some(context)).is_none());
    let answer = connection.put(&RpbPutReq { vclock, ..put.clone() }).await?;
    Ok(Outcome::Stored(distinct(&answer.content).len()))
}

async fn add(connection: &mut Connection, put: &RpbPutReq, attempt: u32) -> Result<Outcome, ConnectionError> {
    let found = match connection.get(&read_of(put, None)).await {
        // The replica that has the earlier write may be down for long. At worst, it brings an equal sibling back.
        Err(ConnectionError::Server(_)) if attempt >= READ_ATTEMPTS_MAX => {
            return Ok(Outcome::Stored(distinct(&connection.put(put).await?.content).len()));
        }
        found => found?,
    };
    let is_same = found.content.iter().all(|content| says_the_same(content, &put.content));
    if token_of(found.vclock.as_ref()).is_some() && !found.content.is_empty() {
        return Ok(if is_same { Outcome::Stored(1) } else { Outcome::KeyExists });
    }
    // An earlier import of the same file may have had fewer indexes.
    let with_indexes =
        |content: &RpbContent| RpbContent { indexes: put.content.indexes.clone(), ..content.clone() };
    let is_covered = |content: &RpbContent| {
        content.indexes.iter().all(|entry| put.content.indexes.contains(entry))
            && says_the_same(&with_indexes(content), &put.content)
    };
    if found.content.iter().all(is_covered) {
        // A retry keeps its request id, so that readers see it and a delayed first attempt as one value. A write that
        // collapses siblings needs a new id, or the server would skip it as a duplicate.
        let request_id = put.request_id.clone().filter(|_| found.content.len() <= 1);
        let merged = RpbPutReq { vclock: found.vclock, request_id, ..put.clone() };
        return connection.put(&merged).await.map(|_| Outcome::Stored(1));
    }
    // Do not replace another client's value. Write only if no earlier attempt has added the record as a sibling.
    if attempt > 1 && !found.content.iter().any(|content| says_the_same(content, &put.content)) {
        connection.put(put).await?;
        return Ok(Outcome::Stored(distinct(&found.content).len() + 1));
    }
    Ok(Outcome::Stored(distinct(&found.content).len()))
}

/// Returns the number of values if the record is among them, and otherwise describes what is stored.
pub(super) fn compare(put: &RpbPutReq, found: &[RpbContent], now_ms: u64) -> Result<usize, String> {
    let key = String::from_utf8_lossy(put.key.as_deref().unwrap_or_default()).into_owned();
    match found {
        [] => Err(format!("`{key}` is not found")),
        found if found.iter().any(|content| says_the_same(content, &put.content)) => {
            let has_ttl = |ttl_s| {
                found.iter().any(|it| says_the_same(it, &put.content) && expires_after(it, ttl_s, now_ms))
            };
            match put.ttl_s.is_none_or(has_ttl) {
                true => Ok(distinct(found).len()),
                false => Err(format!("`{key}` has this value, but not this time to live")),
            }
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

/// Whether a value has got this TTL, when it was written or by a later touch.
fn expires_after(found: &RpbContent, ttl_s: u64, now_ms: u64) -> bool {
    const CLOCK_MARGIN_MS: u64 = 60_000;
    let written_ms = u64::from(found.last_mod()) * 1000;
    let began_ms = found.expires_at_ms.map(|at_ms| at_ms.saturating_sub(ttl_s.saturating_mul(1000)));
    began_ms.is_some_and(|began_ms| {
        (written_ms.saturating_sub(CLOCK_MARGIN_MS)..now_ms + CLOCK_MARGIN_MS).contains(&began_ms)
    })
}

fn says_the_same(found: &RpbContent, written: &RpbContent) -> bool {
    // A record without an expiry time gets one from the bucket's TTL.
    let expires_at_ms = written.expires_at_ms.or(found.expires_at_ms);
    let written = RpbContent { expires_at_ms, ..written.clone() };
    distinct(&[found.clone(), written]).len() == 1
}
