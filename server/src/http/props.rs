//! Bucket and bucket type properties over HTTP. Reference: riak_kv_wm_props.erl, riak_kv_wm_bucket_type.erl.

use super::{
    asked::{ParsedRequest, bucket, done, json},
    body::Upload,
    refusal::Refusal,
};
use crate::{
    confirmation::{self, CONFIRM_HEADER, IfDown},
    limits::PROPS_BYTES_MAX,
    operations::{BucketProps, ResetBucketProps, SetBucketProps, SetTypeProps, TypeProps},
    riak_json,
};
use axum::{
    http::{HeaderValue, Method, StatusCode, header},
    response::Response,
};
use bytes::Bytes;
use rondel_kv::{InvalidProp, Props, PropsChange};
use rondel_proto::riak::{ErrorCode, http::BucketPath};
use serde_json::{Map, Value, json};

/// The most properties in one request, and the longest name. The search for a misspelt name takes time for each letter.
const PROPS_MAX: usize = 128;
const PROP_NAME_BYTES_MAX: usize = 128;
/// The deepest nesting of a property's value. The stored form is JSON too, and must stay within its parser's 128 levels.
const PROP_DEPTH_MAX: usize = 32;

/// Gets, sets or resets the properties of a bucket.
pub(super) async fn bucket_props(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    match asked.method {
        Method::PUT => {
            let mut set = SetBucketProps { bucket: bucket(path)?, change: PropsChange::default() };
            asked.check(&set)?;
            let (change, has_backend) = change(asked, body, "bucket").await?;
            set.change = change;
            asked.call(set).await?;
            Ok(warn_of_backend(confirmed(asked).await?, has_backend))
        }
        Method::DELETE => {
            asked.call(ResetBucketProps { bucket: bucket(path)? }).await?;
            confirmed(asked).await
        }
        _ => of_bucket(asked, path).await,
    }
}

/// Returns the response to a committed change. Only a client that asks for it waits for all members, since Riak's
/// clients set properties when they start, and must be able to do so during an outage.
async fn confirmed(asked: &ParsedRequest<'_>) -> Result<Response, Refusal> {
    if asked.headers.get(CONFIRM_HEADER).is_some_and(|value| value == "all") {
        confirmation::confirm(&asked.http.cluster, IfDown::Fail).await.map_err(|error| {
            Refusal::new(StatusCode::GATEWAY_TIMEOUT, format!("{error}\n")).with_code(ErrorCode::Timeout)
        })?;
    }
    Ok(done(asked))
}

/// Gets or sets the properties of a bucket type.
pub(super) async fn type_props(
    asked: &ParsedRequest<'_>,
    kind: Bytes,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    if asked.is_read() {
        let is_default = kind == rondel_kv::DEFAULT_TYPE;
        let mut props = asked.call(TypeProps { kind }).await?.to_json();
        // Scripts for Riak wait for this. Clients see only active types.
        props.extend((!is_default).then(|| ("active".into(), true.into())));
        return Ok(json(&json!({ "props": props })));
    }
    let mut set = SetTypeProps { kind, change: PropsChange::default() };
    asked.check(&set)?;
    let (change, has_backend) = change(asked, body, "bucket type").await?;
    set.change = change;
    asked.call(set).await?;
    Ok(warn_of_backend(done(asked), has_backend))
}

/// In Riak, a backend is how a bucket gets expiry.
fn warn_of_backend(mut response: Response, has_backend: bool) -> Response {
    const WARNING: &str =
        "299 rondel \"the property backend has no effect; keys expire by the property ttl\"";
    if has_backend {
        response.headers_mut().append(header::WARNING, HeaderValue::from_static(WARNING));
    }
    response
}

/// Returns the response with a bucket's properties.
pub(super) async fn of_bucket(asked: &ParsedRequest<'_>, path: &BucketPath) -> Result<Response, Refusal> {
    told(asked, path).await.map(|props| json(&props))
}

/// Returns a bucket's properties and name as JSON, under `props`.
pub(super) async fn told(asked: &ParsedRequest<'_>, path: &BucketPath) -> Result<Value, Refusal> {
    let props = asked.call(BucketProps { bucket: bucket(path)? }).await?;
    Ok(json!({ "props": with_name(&props, &path.name) }))
}

fn with_name(props: &Props, name: &[u8]) -> Map<String, Value> {
    let mut told = Map::from_iter([("name".to_owned(), riak_json::text(name))]);
    told.extend(props.to_json());
    told
}

/// Parses a change of properties from the request body, and returns whether it names a backend.
async fn change(
    asked: &ParsedRequest<'_>,
    body: &mut Upload,
    what: &str,
) -> Result<(PropsChange, bool), Refusal> {
    if !asked.sends_json() {
        let text = "properties are sent as JSON: add the header Content-Type: application/json\n";
        return Err(Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    let received = body.receive_up_to(asked, PROPS_BYTES_MAX).await?;
    let json = serde_json::from_slice::<Value>(&received).ok().filter(Value::is_object);
    let json = json.ok_or_else(|| {
        let form = "{\"props\":{...bucket properties...}}\n";
        Refusal::bad_request(format!("{what} PUT must be a JSON object of the form:\n{form}"))
    })?;
    let props = json.get("props").unwrap_or(&json);
    if let Some(props) = props.as_object() {
        check_limits(props).map_err(Refusal::bad_request)?;
    }

    let change = PropsChange::from_json(&json).map_err(|wrong| invalid(&wrong))?;
    Ok((change, props.get("backend").is_some()))
}

fn check_limits(props: &Map<String, Value>) -> Result<(), String> {
    if props.len() > PROPS_MAX {
        return Err(format!("a request sets at most {PROPS_MAX} properties: send several requests\n"));
    }
    if props.keys().any(|name| name.len() > PROP_NAME_BYTES_MAX) {
        return Err(format!("the name of a property has at most {PROP_NAME_BYTES_MAX} bytes\n"));
    }
    if props.values().any(|value| depth(value) > PROP_DEPTH_MAX) {
        return Err(format!("the value of a property is nested at most {PROP_DEPTH_MAX} levels deep\n"));
    }
    Ok(())
}

/// The levels of arrays and objects in a value.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Returns the error response for invalid properties: a JSON object with the reason for each.
pub(super) fn invalid(wrong: &[InvalidProp]) -> Refusal {
    let why = |prop: &InvalidProp| match &*prop.name {
        "placement" if !prop.why.contains("chash_keyfun") => {
            format!("{}; chash_keyfun sets the same", prop.why)
        }
        _ => prop.why.clone(),
    };
    let reasons: Map<String, Value> =
        wrong.iter().map(|prop| (prop.name.clone(), why(prop).into())).collect();
    Refusal::bad_request(Value::Object(reasons).to_string()).in_json()
}
