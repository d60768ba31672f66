//! CRDTs over HTTP: `/types/T/buckets/B/datatypes[/K]`, and legacy counters in default-type buckets:
//! `/buckets/B/counters/K`.
//!
//! References: riak_kv_wm_crdt.erl, riak_kv_wm_counter.erl.

use super::{
    asked::{ParsedRequest, answer, bucket, done},
    body::Upload,
    conditions::Conditions,
    content,
    object::IF_NOT_MODIFIED,
    refusal::Refusal,
};
use crate::{
    data_types,
    operations::{Fetch, Holds, Update},
    riak_json,
};
use axum::{
    http::{StatusCode, header},
    response::Response,
};
use bytes::Bytes;
use rondel_dt::Change;
use rondel_kv::{Bucket, DEFAULT_TYPE, DataType};
use rondel_proto::riak::{
    RiakError,
    http::{BucketPath, encoded},
    messages::{DtFetchResp, DtUpdateResp, DtValue},
};
use serde_json::{Value, json};

/// Fetches or updates a CRDT. Without a key, the server generates one.
pub(super) async fn serve(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    key: Option<Bytes>,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    if !asked.is_read() && !asked.sends_json() {
        let text = "changes are sent as JSON: add the header Content-Type: application/json\n";
        return Err(Refusal::new(StatusCode::NOT_ACCEPTABLE, text));
    }
    let bucket = bucket(path)?;
    if bucket.kind() == DEFAULT_TYPE {
        return Err(moved(path, key.as_ref()));
    }
    let to = if asked.is_read() { Holds::READ } else { Holds::CHANGE };
    let datatype = asked.call(Holds { bucket: bucket.clone(), to }).await?;
    match key {
        Some(key) if asked.is_read() => get(asked, bucket, key, datatype).await,
        key => update(asked, path, bucket, key, datatype, body).await,
    }
}

/// Default-type buckets hold no CRDTs but legacy counters, which have their own path.
fn moved(path: &BucketPath, key: Option<&Bytes>) -> Refusal {
    let Some(key) = key else {
        return RiakError::NoDataType.into();
    };
    let to = format!("/buckets/{}/counters/{}", encoded(&path.name), encoded(key));
    let text = "Counters in the default bucket-type should use the legacy URL\n";
    Refusal::new(StatusCode::MOVED_PERMANENTLY, text).with(header::LOCATION, content::value(to.as_bytes()))
}

async fn get(
    asked: &ParsedRequest<'_>,
    bucket: Bucket,
    key: Bytes,
    datatype: DataType,
) -> Result<Response, Refusal> {
    let with_context = asked.query.truth("include_context")? != Some(false);
    let (kind, fetched) = asked.call(Fetch { bucket, key, reads: asked.query.reads()? }).await?;
    let DtFetchResp { context, value, .. } = data_types::fetched(kind, fetched, with_context);
    let Some(value) = value else {
        let text = json!({ "type": datatype.word(), "error": "notfound" }).to_string();
        return Err(Refusal::new(StatusCode::NOT_FOUND, text).in_json());
    };
    Ok(told(datatype, &value, context))
}

async fn update(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    bucket: Bucket,
    key: Option<Bytes>,
    datatype: DataType,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    refuse_object_options(asked)?;
    let query = &asked.query;
    let (writes, return_value) = (query.writes()?, query.truth("returnbody")? == Some(true));
    let with_context = query.truth("include_context")? != Some(false);
    let received = body.receive(asked).await?;
    let change = riak_json::change(datatype, &received);
    let (op, context) = change.map_err(|bad| Refusal::bad_request(format!("{bad}\n")))?;
    let update = Update {
        bucket,
        key,
        change: data_types::change(op)?,
        context: data_types::context_of(context.as_deref())?,
        return_value,
        writes,
    };
    let updated = data_types::updated(asked.call(update).await?, with_context);
    let DtUpdateResp { key, context, counter_value, set_value, map_value, hll_value, gset_value } = updated;
    let mut response = if return_value {
        let value = DtValue { counter_value, set_value, map_value, hll_value, gset_value };
        told(datatype, &value, context)
    } else {
        done(asked)
    };
    if let Some(key) = key {
        *response.status_mut() = StatusCode::CREATED;
        let location = content::value(path.of_key(&key).as_bytes());
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

/// Refuses object write options that a CRDT does not support.
fn refuse_object_options(asked: &ParsedRequest<'_>) -> Result<(), Refusal> {
    if asked.query.get("ttl").is_some() {
        return Err(Refusal::bad_request("data types do not expire: leave out ttl\n"));
    }
    if Conditions::read(&asked.headers).concern_a_write() || asked.headers.contains_key(IF_NOT_MODIFIED) {
        return Err(Refusal::bad_request(
            "changes of data types have no conditions: leave out the If- headers\n",
        ));
    }
    Ok(())
}

/// Builds the response with a CRDT's value.
fn told(datatype: DataType, value: &DtValue, context: Option<Bytes>) -> Response {
    let mut told = json!({ "type": datatype.word(), "value": riak_json::value(datatype, value) });
    if let (Some(context), Value::Object(told)) = (context, &mut told) {
        told.insert("context".to_owned(), riak_json::base64(&context));
    }
    answer("application/json", told.to_string())
}

/// Reads or increments a legacy counter.
pub(super) async fn counter(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    key: Bytes,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    let (query, bucket) = (&asked.query, bucket(path)?);
    if asked.is_read() {
        let (_, fetched) = asked.call(Fetch { bucket, key, reads: query.reads()? }).await?;
        let value = data_types::counter(fetched.as_ref()).ok_or_else(Refusal::not_found)?;
        return Ok(answer("text/plain", value.to_string()));
    }
    refuse_object_options(asked)?;
    let writes = query.writes()?;
    let received = body.receive(asked).await?;
    let amount = std::str::from_utf8(&received).ok().and_then(|text| text.trim().parse().ok());
    let amount =
        amount.ok_or_else(|| Refusal::bad_request("the body must be the increment, such as 1 or -1\n"))?;
    let update = Update {
        bucket,
        key: Some(key),
        change: Change::Counter(amount),
        context: None,
        return_value: query.is_true("returnvalue"),
        writes,
    };
    let counted = asked.call(update).await?;
    Ok(match data_types::counter(counted.value.as_ref()) {
        Some(value) => answer("text/plain", value.to_string()),
        None => done(asked),
    })
}
