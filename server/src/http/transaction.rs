//! Transactions over HTTP: `POST /transaction`. Not in Riak.

use super::{
    asked::{ParsedRequest, json},
    batch::{self, ItemResult},
    body::{self, Upload},
    refusal::Refusal,
};
use crate::{
    operations::{ItemOp, Transact, TransactOutcome},
    riak_json::{self, batch::text},
};
use axum::{http::StatusCode, response::Response};
use bytes::Bytes;
use hyper::body::Body as _;
use rondel_core::transaction::{TransactionError, TurnTicket};
use rondel_kv::{Fetched, TransactError};
use rondel_proto::riak::{ErrorCode, batch::REQUEST_BYTES_MAX, transaction::TransactionFailureReason};
use serde_json::{Value, json};

/// The bucket type, bucket and key of an item.
type ItemName = [Bytes; 3];

/// Marks the response to a request for a turn. Like a long poll's, its duration is no latency.
#[derive(Clone)]
pub(super) struct AwaitedTurn;

/// Runs a transaction.
pub(super) async fn serve(asked: &ParsedRequest<'_>, upload: &mut Upload) -> Result<Response, Refusal> {
    let transaction = receive(asked, upload).await?;
    if !transaction.is_read() {
        return run(asked, transaction).await;
    }

    // Only the body shows that this is a read, so the router has not entered the read window.
    let slot = asked.http.reads.enter(&asked.who, b"", b"").await;
    let response = run(asked, transaction).await?;
    slot.observe(usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX));
    Ok(body::park(&asked.memory, response).await?)
}

/// Returns the status of a transaction that has failed with this error and code.
pub(super) fn status(error: &TransactError, code: ErrorCode) -> StatusCode {
    match error {
        TransactError::Transaction(TransactionError::TokenMismatch) => StatusCode::UNPROCESSABLE_ENTITY,
        _ if code == ErrorCode::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        _ if code.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::BAD_REQUEST,
    }
}

async fn receive(asked: &ParsedRequest<'_>, upload: &mut Upload) -> Result<Transact, Refusal> {
    batch::require_json_post(asked, "a transaction")?;
    batch::refuse_unsupported(asked, "a transaction")?;
    // `dots` applies to the path of any request.
    if let Some((name, _)) = asked.query.pairs().find(|(name, _)| !["timeout", "ttl", "dots"].contains(name))
    {
        return Err(Refusal::bad_request(format!(
            "a transaction takes the parameters timeout and ttl, not {name:?}\n"
        )));
    }

    let timeout = asked.query.timeout()?;
    let default_ttl = asked.query.ttl()?;
    let idempotency_key =
        asked.headers.get("idempotency-key").map(|key| Bytes::copy_from_slice(key.as_bytes()));

    let body = upload.receive_up_to(asked, REQUEST_BYTES_MAX).await?;
    let mut request = riak_json::transaction::request(&body)
        .map_err(|why| Refusal::bad_request(format!("invalid transaction: {why}\n")))?;
    for item in request.items.iter_mut().filter(|item| matches!(item.op, ItemOp::Put | ItemOp::Add)) {
        item.ttl = item.ttl.or(default_ttl);
    }
    Ok(Transact { idempotency_key, timeout, ..request })
}

async fn run(asked: &ParsedRequest<'_>, transaction: Transact) -> Result<Response, Refusal> {
    let names: Vec<ItemName> = transaction
        .items
        .iter()
        .map(|item| [&item.kind, &item.bucket, &item.key].map(Bytes::clone))
        .collect();
    let outcome = asked.http.server.transact(&asked.who, transaction).await?;

    let is_repeated = matches!(outcome, TransactOutcome::Repeated);
    let results: Vec<(ItemResult, Option<i64>)> = match outcome {
        TransactOutcome::Cancelled(failures) => return Err(cancellation(&names, &failures)),
        TransactOutcome::Turn { ticket, is_granted } => return Ok(turn_response(ticket, is_granted)),
        TransactOutcome::Repeated | TransactOutcome::TurnEnded => Vec::new(),
        TransactOutcome::Read(objects) => {
            objects.into_iter().map(|object| (read_result(object), None)).collect()
        }
        TransactOutcome::Committed { contexts, sums } => contexts
            .into_iter()
            .map(|context| context.map(|context| Fetched { siblings: Vec::new(), context }))
            .map(|head| ItemResult::new(StatusCode::NO_CONTENT, head))
            .zip(sums)
            .collect(),
    };

    let results = names.iter().zip(results).map(|([.., key], (result, sum))| {
        let mut result = json!(batch::ResultJson::new(key, &Ok(Some(result))));
        if let Some(sum) = sum {
            result["sum"] = sum.to_string().into();
        }
        result
    });
    Ok(json(&Value::from_iter([("repeated", Value::from(is_repeated)), ("results", results.collect())])))
}

fn turn_response(ticket: TurnTicket, is_granted: bool) -> Response {
    let ticket = format!("{:032x}", u128::from_be_bytes(ticket.to_bytes()));
    let mut response =
        json(&json!({ "repeated": false, "results": [], "ticket": ticket, "granted": is_granted }));
    response.extensions_mut().insert(AwaitedTurn);
    response
}

fn read_result(object: Option<Fetched>) -> ItemResult {
    ItemResult::new(if object.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND }, object)
}

fn cancellation(names: &[ItemName], failures: &[(usize, TransactionFailureReason)]) -> Refusal {
    let mut error = None;
    let mut failed = Vec::new();
    for &(index, failure) in failures {
        let [kind, bucket, key] = names[index].each_ref().map(|name| text(name));
        let (reason, state) = riak_json::transaction::reason(failure);

        error.get_or_insert_with(|| {
            format!(
                "the transaction was cancelled: the key {key} in the bucket {bucket} {state} (items[{index}])"
            )
        });
        failed.push(json!({ "index": index, "type": kind, "bucket": bucket, "key": key, "reason": reason }));
    }

    let body = json!({ "error": error, "failed": failed }).to_string();
    Refusal::new(StatusCode::PRECONDITION_FAILED, body).in_json().with_code(ErrorCode::Conflict)
}
