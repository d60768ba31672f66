//! Health check and resource discovery: `/ping` and `/`. Clients detect features from the latter. Reference:
//! riak_api_wm_urlmap.erl.

use super::{
    asked::{ParsedRequest, answer},
    refusal::Refusal,
};
use crate::accept;
use axum::{
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use rondel_proto::riak::ErrorCode;
use serde_json::{Map, Value};

/// Riak's names of the served resources, with their path prefixes.
const RESOURCES: [(&str, &str); 17] = [
    ("riak_kv_wm_bucket_type", "/types"),
    ("riak_kv_wm_buckets", "/buckets"),
    ("riak_kv_wm_counter", "/buckets"),
    ("riak_kv_wm_crdt", "/types"),
    ("riak_kv_wm_index", "/buckets"),
    ("riak_kv_wm_keylist", "/buckets"),
    ("riak_kv_wm_link_walker", "/buckets"),
    ("riak_kv_wm_mapred", "/mapred"),
    ("riak_kv_wm_object", "/buckets"),
    ("riak_kv_wm_ping", "/ping"),
    ("riak_kv_wm_preflist", "/buckets"),
    ("riak_kv_wm_props", "/buckets"),
    ("riak_kv_wm_raw", "/riak"),
    ("riak_kv_wm_stats", "/stats"),
    ("yz_wm_index", "/search"),
    ("yz_wm_schema", "/search"),
    ("yz_wm_search", "/search"),
];

/// Reports whether the node is ready, for load balancers.
pub(super) fn ping(asked: &ParsedRequest<'_>) -> Result<Response, Refusal> {
    let cluster = &asked.http.cluster;
    let is_stopping = *asked.http.stop.borrow();
    let reason =
        if is_stopping { Some("it is stopping".to_owned()) } else { cluster.state().borrow().reason() };
    match reason.or_else(|| cluster.operator().has_stepped_aside().then(|| "its disk hangs".to_owned())) {
        None => Ok(answer("text/html", "OK")),
        Some(why) => {
            Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, format!("the node does not serve: {why}\n"))
                .with_code(ErrorCode::Unavailable))
        }
    }
}

/// Lists the resources, as HTML or, on request, as JSON.
pub(super) fn get(asked: &ParsedRequest<'_>) -> Response {
    let of_each = |write: fn(&str, &str) -> String, between: &str| {
        RESOURCES.map(|(name, path)| write(name, path)).join(between)
    };
    let mut response = if accept::prefers(&asked.headers, "application/json", "text/html") {
        let map: Map<String, Value> =
            RESOURCES.map(|(name, path)| (name.to_owned(), path.into())).into_iter().collect();
        answer("application/json", Value::Object(map).to_string())
    } else {
        let items = of_each(|name, path| format!("<li><a href=\"{path}\">{name}</a></li>"), "");
        answer("text/html", format!("<html><body><ul>{items}</ul></body></html>"))
    };
    let links = of_each(|name, path| format!("<{path}>; rel=\"{name}\""), ",");
    let links = HeaderValue::from_str(&links).expect("the names are plain text");
    response.headers_mut().insert(header::LINK, links);
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept"));
    response
}
