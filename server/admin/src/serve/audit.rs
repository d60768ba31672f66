//! Auditing of admin requests, which every route gets with its authorization.
//!
//! A route needs no code of its own to be recorded. The log shows a request's value only if [`SHOWN_FIELDS`] names its
//! field, so a new field is hidden until someone decides that it is no secret. Responses and error messages, which may
//! have or quote a secret, are never recorded.

use axum::{
    body::Body,
    extract::{Query, Request},
    http::StatusCode,
    response::Response,
};
use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use rondel_access::{JournalEntry, Permission};
use rondel_server::{Guard, Principal, audit::Event};
use serde_json::{Map, Value, json};
use std::sync::Arc;

/// The fields that name the subject of a change, from the outermost inwards.
const SUBJECT_FIELDS: &[&str] = &["type", "bucket", "index", "name", "user", "node"];
/// The other fields that hold no secret in any route. Booleans are always shown.
#[rustfmt::skip]
const SHOWN_FIELDS: &[&str] = &[
    // Security and quotas
    "bandwidth", "bytes", "do", "groups", "id", "network", "objects", "owner", "permissions", "proof", "requests", "step",
    "to", "whose",
    // Logs
    "level",
    // Delegated work
    "from", "kind", "on",
    // Membership and repair
    "bytes_per_s", "capacity", "change", "directories", "fallbacks", "keep", "new", "old", "partition", "partitions",
    "after_s", "plan", "replicas", "seconds", "unix_ms", "zone",
    // Buckets and links
    "days", "direction", "only", "prefix", "props", "schema", "since_ms",
    // Backups
    "backup_id", "began_ms", "cluster", "dry_run", "keep_history", "lineage", "replace", "revive_access", "rows",
    "targets", "types", "unnamed",
];
const HIDDEN: &str = "(hidden)";

/// The largest body that is described. It is also the largest that axum parses as JSON.
const BODY_BYTES_MAX: usize = 2 << 20;
/// A longer value is truncated.
const VALUE_BYTES_MAX: usize = 8 << 10;
/// Bounds on the unlisted fields that a line names.
const UNLISTED_FIELDS_MAX: usize = 32;
const FIELD_NAME_BYTES_MAX: usize = 64;

/// Serves an authorized request with `handle`, and records it if it is a change, or a read that only administrators may make.
pub(super) async fn record<F: Future<Output = Response>>(
    guard: &Guard,
    who: &Principal,
    permission: Option<Permission>,
    request: Request,
    handle: impl FnOnce(Request) -> F,
) -> Response {
    let uri = request.uri().clone();
    if request.method().is_safe() {
        let response = handle(request).await;
        if permission == Some(Permission::Administer) {
            let result = result_of(response.status());
            guard.audit(&Event { who, what: "read", on: Some(uri.path().to_owned()), result, more: None });
        }
        return response;
    }

    let body = Arc::default();
    let request = request.map(|original| copying(original, Arc::clone(&body)));
    let response = JournalEntry::observe(access_observer(guard.clone(), who.clone()), handle(request)).await;

    let body = serde_json::from_slice(&body.lock());
    let body = redact(body.unwrap_or_default());
    let query = redact(Query::try_from_uri(&uri).map(|Query(fields)| fields).unwrap_or_default());
    let on = subject(&body).or_else(|| subject(&query));

    let result = result_of(response.status());
    let mut more = json!({ "status": response.status().as_u16() });
    for (name, fields) in [("request", body), ("query", query)] {
        // The log keeps refusals in memory, to count them.
        if !fields.is_empty() && result != "denied" {
            more[name] = fields.into();
        }
    }
    guard.audit(&Event { who, what: uri.path(), on, result, more: Some(more) });
    response
}

fn access_observer(guard: Guard, who: Principal) -> impl Fn(JournalEntry) {
    move |entry| {
        let result = if entry.is_confirmed { "ok" } else { "failed" };
        guard.audit(&Event {
            who: &who,
            what: entry.action,
            on: Some(entry.subject),
            result,
            more: Some(entry.content),
        });
    }
}

fn result_of(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::TOO_MANY_REQUESTS => "denied",
        _ if status.is_success() => "ok",
        _ => "failed",
    }
}

/// Returns a body that copies its first bytes while the handler reads them.
fn copying(body: Body, copy: Arc<Mutex<Vec<u8>>>) -> Body {
    Body::from_stream(body.into_data_stream().inspect_ok(move |chunk| {
        let mut copy = copy.lock();
        let room = BODY_BYTES_MAX - copy.len();
        copy.extend_from_slice(&chunk[..chunk.len().min(room)]);
    }))
}

fn redact(fields: Map<String, Value>) -> Map<String, Value> {
    let mut redacted = Map::new();
    let mut unlisted = 0;

    for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
        if SUBJECT_FIELDS.contains(&&*name) || SHOWN_FIELDS.contains(&&*name) {
            redacted.insert(name, truncate(value));
        } else if let Some(sets) = value.as_array().filter(|_| name == "sets") {
            redacted.insert(name, truncate(sets.iter().map(describe_setting).collect()));
        } else if unlisted < UNLISTED_FIELDS_MAX && name.len() <= FIELD_NAME_BYTES_MAX {
            unlisted += 1;
            let is_shown = value.is_boolean() || value.as_object().is_some_and(Map::is_empty);
            redacted.insert(name, if is_shown { value } else { HIDDEN.into() });
        }
    }
    redacted
}

/// Describes a restored setting. Only the properties of buckets and types are known to hold no secret.
fn describe_setting(set: &Value) -> Value {
    let properties = if set["service"] == "kv" { set["properties"].clone() } else { HIDDEN.into() };
    json!({ "service": set["service"], "name": set["name"], "properties": properties })
}

fn truncate(value: Value) -> Value {
    let text = value.to_string();
    if text.len() <= VALUE_BYTES_MAX {
        return value;
    }
    format!("{}…", String::from_utf8_lossy(&text.as_bytes()[..VALUE_BYTES_MAX])).into()
}

fn subject(fields: &Map<String, Value>) -> Option<String> {
    let names: Vec<&str> = SUBJECT_FIELDS.iter().filter_map(|name| fields.get(*name)?.as_str()).collect();
    (!names.is_empty()).then(|| names.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_field_is_named_without_its_value() {
        let request = r#"{"name":"ann","anyway":true,"pin":1234,"options":{"name":"secret"},"token":null}"#;
        let redacted = Value::from(redact(serde_json::from_str(request).unwrap()));

        assert_eq!(redacted, json!({ "name": "ann", "anyway": true, "pin": HIDDEN, "options": HIDDEN }));
    }

    #[test]
    fn padding_neither_hides_the_subject_nor_makes_a_long_line() {
        let mut request: Map<_, _> = (0..10_000).map(|number| (number.to_string(), true.into())).collect();
        request.insert("props".into(), "é".repeat(100_000).into());
        request.insert("name".into(), "maps".into());
        let redacted = redact(request);

        assert_eq!(subject(&redacted).unwrap(), "maps");
        assert!(Value::from(redacted).to_string().len() < 2 * VALUE_BYTES_MAX);
    }
}
