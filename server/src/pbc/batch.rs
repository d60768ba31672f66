//! Batches of gets and puts over Protocol Buffers. Each item runs through the handler of a single request.

use super::{KvService, PbService, Shared, bounds, kv::request_id, metrics::request_kind};
use crate::{
    admission::Outcome,
    batch::{ResponseBudget, read_all, write_all},
    operations::Principal,
    riak::default_type,
};
use bytes::Bytes;
use rondel_core::request::RequestOrigin;
use rondel_proto::riak::{
    Code, Coded, ErrorCode, RiakError, attempt,
    batch::{REQUEST_BYTES_MAX, RondelBatchReq, RondelBatchResp, RondelBatchResult},
    messages::{RpbPutReq, RpbPutResp},
    pbc,
};

/// Decodes and runs a batch. Each item counts in the metrics as a request that took as long as the batch.
pub(super) async fn answer<S: PbService>(
    shared: &Shared<S>,
    who: &Principal,
    payload: Bytes,
) -> Result<RondelBatchResp, RiakError> {
    let began = shared.env.now();
    let cause =
        if payload.len() > REQUEST_BYTES_MAX { ErrorCode::TooLarge } else { ErrorCode::InvalidRequest };
    let request = RondelBatchReq::read(payload.clone()).map_err(|error| RiakError::coded(cause, error))?;
    bounds::check_batch(&payload)?;
    let code = if request.gets.is_empty() { Code::RpbPutReq } else { Code::RpbGetReq };
    let response = shared.service.batch(who, request).await?;
    let took = shared.env.now().saturating_duration_since(began);
    for result in response.results.iter().filter(|result| !result.ask_again) {
        shared.metrics.answered(code.number(), result.error.is_none(), took);
        shared.metrics.clients.record(request_kind(code.number()), outcome(result), took);
    }
    Ok(response)
}

fn outcome(result: &RondelBatchResult) -> Outcome {
    match (&result.error, &result.detail) {
        (None, _) => Outcome::Ok,
        (Some(text), Some(detail)) => Outcome::of_code(detail.code(), text),
        (Some(_), None) => Outcome::Failed,
    }
}

/// Runs the items of a batch.
pub(super) async fn run(service: &KvService, who: &Principal, request: RondelBatchReq) -> RondelBatchResp {
    let budget = &service.server.response_budget(who);
    let get = |item: Bytes| async move { service.get_within(who, decode(item)?, Some(budget)).await };
    let gets = read_all(request.gets, budget, None, get).await;
    let puts = request.puts.into_iter().map(keyed).collect();
    let puts = write_all(puts, |(item, number)| put(service, who, item, number, budget, request.bulk)).await;
    let mut response = RondelBatchResp::default();
    response.results.extend(gets.into_iter().map(RondelBatchResult::coded));
    response.results.extend(puts.into_iter().map(RondelBatchResult::coded));
    response
}

/// A put, and the number of its attempt.
type NumberedPut = (Result<RpbPutReq, RiakError>, u32);

/// Decodes a put, and returns it with its bucket type, bucket and key.
fn keyed(item: Bytes) -> (Option<[Bytes; 3]>, NumberedPut) {
    let number = attempt::of_put(&item);
    let put = decode::<RpbPutReq>(item);
    let key = put.as_ref().ok().and_then(|put| {
        Some([put.r#type.clone().unwrap_or_else(default_type), put.bucket.clone(), put.key.clone()?])
    });
    (key, (put, number))
}

async fn put(
    service: &KvService,
    who: &Principal,
    request: Result<RpbPutReq, RiakError>,
    number: u32,
    budget: &ResponseBudget,
    bulk: bool,
) -> Result<RpbPutResp, RiakError> {
    let request = request?;
    if request.return_body == Some(true) {
        // The values might not fit into the response, and a write that has taken effect can't be deferred.
        return Err(RiakError::coded(
            ErrorCode::Unsupported,
            "return_body in a batch is not supported by this server",
        ));
    }

    let id = request.request_id.clone().and_then(|id| request_id(id).ok());
    let origin = RequestOrigin::current().with_id(id).with_attempt(number);
    origin.scope(std::pin::pin!(service.put_within(who, request, Some(budget), bulk))).await
}

fn decode<M: Coded>(item: Bytes) -> Result<M, RiakError> {
    pbc::decode(item).map_err(|error| RiakError::invalid(format!("invalid batch: {error}")))
}
