//! The batches that write no values: deletes and touches.

use super::{ItemResult, invalid, refuse_unsupported, respond, results};
use crate::{
    batch::write_all,
    http::{
        asked::{ParsedRequest, bucket},
        body::Upload,
        metrics::Operation,
        refusal::Refusal,
    },
    operations::{Delete, Touch},
    riak_json::batch::{self as json, PutItem},
};
use axum::{http::StatusCode, response::Response};
use bytes::Bytes;
use rondel_kv::Deleted;
use rondel_proto::riak::{batch::REQUEST_BYTES_MAX, http::BucketPath};
use tokio::sync::Semaphore;

/// Each item reads its object, whose size the request does not show.
const READS_MAX: usize = 32;

pub(super) async fn delete_all(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    let began = asked.http.env.now();
    refuse_unsupported(asked, "a batch")?;
    let template = &Delete {
        bucket: bucket(path)?,
        key: Bytes::new(),
        vclock: None,
        rw: None,
        reads: asked.query.reads()?,
        writes: asked.query.writes()?,
    };
    asked.check(template)?;

    let received = body.receive_up_to(asked, REQUEST_BYTES_MAX).await?;
    let items = json::deletes(&received).map_err(invalid)?;
    let keys: Vec<_> = items.iter().map(|item| item.key.clone()).collect();

    let reads = &Semaphore::new(READS_MAX);
    let delete = |PutItem { key, vclock, .. }| async move {
        let _permit = reads.acquire().await;
        let deleted = asked.call(Delete { key, vclock: vclock.map(Bytes::from), ..template.clone() }).await?;
        Ok(result(deleted == Deleted::Done))
    };
    let outcomes =
        write_all(items.into_iter().map(|item| (Some(item.key.clone()), item)).collect(), delete).await;
    Ok(respond(results(asked, Operation::Delete, began, &keys, outcomes)))
}

pub(super) async fn touch_all(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    let began = asked.http.env.now();
    refuse_unsupported(asked, "a batch")?;
    let ttl = asked
        .query
        .ttl()?
        .ok_or_else(|| Refusal::bad_request("a touch needs the query parameter ttl, in seconds\n"))?;
    let template = &Touch { bucket: bucket(path)?, key: Bytes::new(), ttl, writes: asked.query.writes()? };
    asked.check(template)?;

    let received = body.receive_up_to(asked, REQUEST_BYTES_MAX).await?;
    let keys = json::keys(&received).map_err(invalid)?;

    let reads = &Semaphore::new(READS_MAX);
    let touch = |key| async move {
        let _permit = reads.acquire().await;
        let (was_found, _) = asked.ask(Touch { key, ..template.clone() }).await?;
        Ok(result(was_found))
    };
    let items = keys.iter().map(|key| (Some(key.clone()), key.clone())).collect();
    let outcomes = write_all(items, touch).await;
    Ok(respond(results(asked, Operation::Put, began, &keys, outcomes)))
}

fn result(was_found: bool) -> ItemResult {
    ItemResult::new(if was_found { StatusCode::NO_CONTENT } else { StatusCode::NOT_FOUND }, None)
}
