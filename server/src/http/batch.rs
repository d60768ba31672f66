//! Batches over HTTP: `POST …/buckets/B/batch/` with `get`, `put`, `delete` or `touch`. Each item is an ordinary
//! operation, and its result has the status that a single request would get. Not in Riak.

mod keyed;

use super::{
    asked::{ParsedRequest, answer, bucket},
    body::Upload,
    error_code,
    metrics::Operation,
    object::REQUEST_ID,
    refusal::Refusal,
    route::check_method,
};
use crate::{
    admission::{self, Metered as _},
    batch::{Outcome, ResponseBudget, read_all, write_all},
    operations::{Conditional, FoundValue, Get, Put},
    riak,
    riak_json::{
        base64,
        batch::{self as json, BatchError, ContentJson, PutItem},
    },
};
use axum::{http::StatusCode, response::Response};
use bytes::Bytes;
use rondel_kv::{Content, Fetched, PutOptions};
use rondel_proto::riak::{
    ErrorCode,
    batch::REQUEST_BYTES_MAX,
    http::{BucketPath, Form, decoded},
};
use serde::Serialize;
use serde_json::{Map, Value};
use std::{collections::BTreeMap, time::Instant};

/// A batch resource. It is no variant of [`Resource`](rondel_proto::riak::http::Resource), since that enum is released
/// and can't grow.
pub(super) struct BatchResource {
    pub(super) path: BucketPath,
    pub(super) verb: BatchVerb,
}

/// The operation of all items of a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchVerb {
    Get,
    Put,
    Delete,
    Touch,
}

/// The result of an item that has run.
pub(super) struct ItemResult {
    status: StatusCode,
    /// The object that a get has found. With `head=true` it has no siblings.
    object: Option<Fetched>,
    /// The fencing token of a consistent key's value.
    token: Option<u64>,
}

impl ItemResult {
    pub(super) fn new(status: StatusCode, object: Option<Fetched>) -> Self {
        Self { status, token: object.as_ref().and_then(|object| object.context.token()), object }
    }
}

type ItemOutcome = Outcome<ItemResult, Refusal>;

impl BatchResource {
    /// Parses a path without its query string, skipping empty segments.
    pub(super) fn of(path: &str) -> Option<Self> {
        let (path, rest) = split_bucket_path(path)?;
        let verb = match rest[..] {
            ["batch", "get"] => BatchVerb::Get,
            ["batch", "put"] => BatchVerb::Put,
            ["batch", "delete"] => BatchVerb::Delete,
            ["batch", "touch"] => BatchVerb::Touch,
            _ => return None,
        };
        Some(Self { path, verb })
    }
}

/// Returns the bucket that a path starts with, and its further segments.
pub(super) fn split_bucket_path(path: &str) -> Option<(BucketPath, Vec<&str>)> {
    let pieces: Vec<&str> = path.split('/').filter(|piece| !piece.is_empty()).collect();
    let (form, kind, rest) = match &pieces[..] {
        ["types", kind, rest @ ..] => (Form::Typed, Some(decoded(kind)), rest),
        rest => (Form::Plain, None, rest),
    };
    let ["buckets", name, rest @ ..] = rest else { return None };
    Some((BucketPath { form, kind, name: decoded(name) }, rest.to_vec()))
}

/// Runs a batch.
pub(super) async fn serve(
    asked: &ParsedRequest<'_>,
    resource: BatchResource,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    require_json_post(asked, "a batch")?;
    match resource.verb {
        BatchVerb::Put => put_all(asked, &resource.path, body).await,
        BatchVerb::Delete => keyed::delete_all(asked, &resource.path, body).await,
        BatchVerb::Touch => keyed::touch_all(asked, &resource.path, body).await,
        BatchVerb::Get => get_all(asked, &resource.path, body).await,
    }
}

/// Refuses all but a `POST` of JSON. `what` names the request in the error.
pub(super) fn require_json_post(asked: &ParsedRequest<'_>, what: &str) -> Result<(), Refusal> {
    check_method(asked, "POST")?;
    if !asked.sends_json() {
        let text = format!("{what} needs Content-Type: application/json\n");
        return Err(Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    Ok(())
}

async fn get_all(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    let began = asked.http.env.now();
    let head = asked.query.truth("head")? == Some(true);
    let template = Get { bucket: bucket(path)?, key: Bytes::new(), reads: asked.query.reads()?, head };
    asked.check(&template)?;
    let received = body.receive_up_to(asked, REQUEST_BYTES_MAX).await?;
    let keys = json::keys(&received).map_err(invalid)?;
    let budget = &asked.http.server.response_budget(&asked.who);
    let read = |key| get(asked, Get { key, ..template.clone() }, budget);
    let straggler_clock = asked.query.is_true("merged").then_some(&asked.http.env);
    let outcomes = read_all(keys.clone(), budget, straggler_clock, read).await;
    Ok(respond(results(asked, Operation::Get, began, &keys, outcomes)))
}

async fn get(asked: &ParsedRequest<'_>, get: Get, budget: &ResponseBudget) -> ItemOutcome {
    let is_head = get.head;
    let (found, meter) = asked.ask(get).await?;
    let mut object = match found {
        None => return Ok(Some(ItemResult::new(StatusCode::NOT_FOUND, None))),
        Some(FoundValue::Object(object)) => object,
        Some(FoundValue::DataType(_)) => {
            let refusal = Refusal::new(StatusCode::FORBIDDEN, "this bucket holds data types, not objects\n");
            return Err(refusal.with_code(ErrorCode::WrongDataType));
        }
    };

    let status = match object.siblings.len() {
        _ if object.is_deleted() => StatusCode::NOT_FOUND,
        1 => StatusCode::OK,
        _ => StatusCode::MULTIPLE_CHOICES,
    };
    if is_head || object.is_deleted() {
        object.siblings.clear();
    } else if !budget.admit(&object) {
        meter.forget();
        return Ok(None);
    }
    Ok(Some(ItemResult::new(status, Some(object.metered(meter)))))
}

async fn put_all(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    let began = asked.http.env.now();
    refuse_unsupported(asked, "a batch")?;
    let template = Put {
        bucket: bucket(path)?,
        key: None,
        content: Content::default(),
        writes: asked.query.writes()?,
        options: PutOptions { ttl: asked.query.ttl()?, ..PutOptions::default() },
        bulk: asked.query.truth("bulk")? == Some(true),
    };
    asked.check(&template)?;
    let received = body.receive_up_to(asked, REQUEST_BYTES_MAX).await?;
    let items = json::items(&received).map_err(invalid)?;
    let keys: Vec<_> = items.iter().map(|item| item.key.clone()).collect();
    let items = items.into_iter().map(|item| (Some(item.key.clone()), item)).collect();
    let outcomes = write_all(items, |item| put(asked, &template, item)).await;
    Ok(respond(results(asked, Operation::Put, began, &keys, outcomes)))
}

/// Refuses options of a single put that `what` would ignore. An ignored condition could overwrite a value.
pub(super) fn refuse_unsupported(asked: &ParsedRequest<'_>, what: &str) -> Result<(), Refusal> {
    let headers = [
        "if-match",
        "if-none-match",
        "if-unmodified-since",
        "x-riak-if-not-modified",
        "x-riak-vclock",
        REQUEST_ID,
    ];
    let header = headers.into_iter().find(|name| asked.headers.contains_key(*name));
    match header
        .or_else(|| ["returnbody", "asis", "replace"].into_iter().find(|name| asked.query.is_true(name)))
    {
        Some(name) => Err(Refusal::bad_request(format!("{name} is not supported in {what}\n"))
            .with_code(ErrorCode::Unsupported)),
        None => Ok(()),
    }
}

async fn put(asked: &ParsedRequest<'_>, template: &Put, item: PutItem) -> Result<ItemResult, Refusal> {
    let context = riak::context(item.vclock.as_deref())?;
    let put = Put {
        bucket: template.bucket.clone(),
        key: Some(item.key),
        content: item.content,
        writes: template.writes,
        options: PutOptions { context, request_id: item.request_id, ..template.options.clone() },
        bulk: template.bulk,
    };

    let token = if asked.http.server.is_consistent(&put.bucket) {
        let ((_, token), _) = Box::pin(asked.ask(Conditional::on_context(put))).await?;
        token
    } else {
        asked.ask(put).await?;
        None
    };
    Ok(ItemResult { status: StatusCode::NO_CONTENT, object: None, token })
}

/// Encodes the outcomes. Each item counts in the metrics as a request that took as long as the batch.
fn results(
    asked: &ParsedRequest<'_>,
    operation: Operation,
    began: Instant,
    keys: &[Bytes],
    outcomes: Vec<ItemOutcome>,
) -> Vec<u8> {
    let took = asked.http.env.now().saturating_duration_since(began);
    let results = keys.iter().zip(&outcomes).map(|(key, outcome)| {
        if let Some(status) = status(outcome) {
            asked.http.metrics.answered(operation, status, took);
            let class = outcome.as_ref().map_or_else(Refusal::outcome, |_| admission::Outcome::Ok);
            asked.http.metrics.clients.record(operation.kind(), class, took);
        }
        ResultJson::new(key, outcome)
    });
    let results: Vec<_> = results.collect();
    encode(&BTreeMap::from([("results", &results)]), &results)
}

fn status(outcome: &ItemOutcome) -> Option<StatusCode> {
    match outcome {
        Ok(answer) => answer.as_ref().map(|result| result.status),
        Err(refusal) => Some(refusal.status()),
    }
}

/// The outcome of one item. It borrows the values.
#[derive(Serialize)]
pub(super) struct ResultJson<'a> {
    #[serde(flatten)]
    leading: Map<String, Value>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    values: Vec<ContentJson<'a>>,
    #[serde(flatten)]
    trailing: Map<String, Value>,
    #[serde(skip)]
    value_bytes: usize,
}

impl<'a> ResultJson<'a> {
    pub(super) fn new(key: &[u8], outcome: &'a ItemOutcome) -> Self {
        let result = outcome.as_ref().ok().and_then(Option::as_ref);
        let mut json = Self::of_key(key, status(outcome), result.and_then(|result| result.object.as_ref()));
        if matches!(outcome, Ok(None)) {
            json.set("ask_again", true.into());
        }
        if let Some(token) = result.and_then(|result| result.token) {
            json.set("token", token.into());
        }
        if let Err(refusal) = outcome {
            json.trailing.extend(error_code::fields(refusal.code(), refusal.reason()));
        }
        json
    }

    pub(super) fn of_key(key: &[u8], status: Option<StatusCode>, object: Option<&'a Fetched>) -> Self {
        let leading = [
            ("key", Some(json::text(key))),
            ("status", status.map(|status| status.as_u16().into())),
            ("vclock", object.map(|object| base64(&object.context.to_bytes()))),
        ];
        let siblings = object.map_or(&[][..], |object| &object.siblings);
        let mut json = Self {
            leading: leading
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value?)))
                .collect(),
            values: siblings.iter().map(|sibling| ContentJson::new(&sibling.content)).collect(),
            trailing: Map::new(),
            value_bytes: siblings.iter().map(|sibling| sibling.content.value.len()).sum(),
        };

        // The times stand apart, since clients write a value's fields back, and compare them.
        if !siblings.is_empty() {
            json.set("modified_at_us", siblings.iter().map(rondel_kv::Sibling::last_modified_us).collect());
        }
        json
    }

    pub(super) fn set(&mut self, name: &str, value: Value) {
        self.trailing.insert(name.to_owned(), value);
    }
}

/// Encodes a response with these results. Its buffer has room for values in Base64, since growing would copy them.
pub(super) fn encode(response: &impl Serialize, results: &[ResultJson<'_>]) -> Vec<u8> {
    /// Holds the other fields of most results.
    const RESULT_BYTES: usize = 512;

    let capacity = results.iter().map(|result| result.value_bytes / 3 * 4 + RESULT_BYTES).sum();
    let mut out = Vec::with_capacity(capacity);
    serde_json::to_writer(&mut out, response).expect("all keys are strings");
    out
}

pub(super) fn respond(results: Vec<u8>) -> Response {
    answer("application/json", results)
}

fn invalid(error: BatchError) -> Refusal {
    Refusal::bad_request(format!("{error}\n"))
}
