//! Admin routes for the slow request log and the log level of all nodes.
//!
//! Entries name keys of all buckets, and so may a verbose log. So only administrators read the one or enable the other.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, running},
    methods::{get, post},
    node::NodeAdmin,
    status_rpc,
};
use crate::api::logs::{LogLevels, SetLogLevel, SlowRequests};
use axum::{
    Json, Router,
    extract::{State, rejection::JsonRejection},
    http::StatusCode,
};
use rondel_access::Permission::{Administer, View};
use rondel_core::{Cluster, message, vnode::BoxError};
use rondel_proto::id::NodeId;
use rondel_server::admission::SlowRequest;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

/// The log filter of the program that runs a node.
pub trait LogFilter: Send + Sync {
    /// Returns the filter that is in effect.
    fn current(&self) -> String;

    /// Validates a filter.
    ///
    /// # Errors
    /// It is malformed.
    fn check(&self, filter: &str) -> Result<(), BoxError>;

    /// Applies a filter, or with `None` the configured one. **Must** ignore a malformed filter.
    fn set(&self, filter: Option<&str>);
}

/// Asks a node for its latest slow requests.
#[message(id = 20, reply = String, released = none)]
pub(crate) struct AskSlowRequests {}

/// Asks a node for its log filter, after a change as in [`SetLogLevel`] if `is_change`.
#[message(id = 21, reply = String, released = none)]
#[derive(Default)]
pub(crate) struct AskLogLevel {
    is_change: bool,
    level: Option<String>,
    node: Option<String>,
}

/// A node's name and log filter, once it has started. Clones share them.
#[derive(Clone, Default)]
pub(super) struct NodeFilter(Arc<OnceLock<(String, Arc<dyn LogFilter>)>>);

impl NodeFilter {
    pub(super) fn attach(&self, name: &str, filter: Arc<dyn LogFilter>) {
        self.0.get_or_init(|| (name.to_owned(), filter));
    }

    pub(super) fn answer(&self, ask: &AskLogLevel) -> Option<String> {
        let (name, filter) = self.0.get()?;
        if ask.is_change && ask.node.as_ref().is_none_or(|node| node == name) {
            filter.set(ask.level.as_deref());
        }
        Some(filter.current())
    }
}

type Context = (Arc<NodeAdmin>, NodeFilter);

/// Returns the routes.
pub(super) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>, filter: NodeFilter) -> Router {
    Resources::new(authorizer)
        .route(Administer, "/v1/log/slow", get(slow_requests))
        .route(View, "/v1/log/level", get(levels))
        .route(Administer, "/v1/log/level/set", post(set_level))
        .with_state((node, filter))
}

async fn slow_requests(State((node, _)): State<Context>) -> Answer<SlowRequests> {
    let cluster = running(&node)?;
    let others = status_rpc::of_others(cluster, AskSlowRequests {}).await;
    let (entries, missing) = by_name(cluster, node.guard().map(|guard| guard.slow_log().latest()), others);

    let mut requests: Vec<SlowRequest> = entries.into_values().flatten().collect();
    requests.sort_by_key(|request| Reverse(request.time_ms));
    requests.truncate(REQUESTS_MAX);
    Ok(Json(SlowRequests { requests, missing }))
}

async fn levels(State((node, filter)): State<Context>) -> Answer<LogLevels> {
    Ok(Json(ask_all(running(&node)?, &filter, AskLogLevel::default()).await))
}

async fn set_level(
    State((node, filter)): State<Context>,
    change: Result<Json<SetLogLevel>, JsonRejection>,
) -> Answer<LogLevels> {
    let cluster = running(&node)?;
    let Json(SetLogLevel { level, node }) = change?;
    let invalid = |message| ErrorResponse {
        status: StatusCode::BAD_REQUEST,
        message,
        advice: "`rondel log level` shows the nodes and their levels",
    };
    if let Some(((_, own), level)) = filter.0.get().zip(level.as_ref()) {
        own.check(level).map_err(|error| invalid(error.to_string()))?;
    }
    if let Some(name) = &node
        && !cluster.members().borrow().members.iter().any(|member| member.name == *name)
    {
        return Err(invalid(format!("there is no member `{name}`")));
    }

    Ok(Json(ask_all(cluster, &filter, AskLogLevel { is_change: true, level, node }).await))
}

async fn ask_all(cluster: &Cluster, filter: &NodeFilter, ask: AskLogLevel) -> LogLevels {
    let own = filter.answer(&ask);
    let (levels, missing) = by_name(cluster, own, status_rpc::of_others(cluster, ask).await);
    LogLevels { levels, missing }
}

/// Returns the members' answers by name, and the names of those without one.
fn by_name<T>(
    cluster: &Cluster,
    own: Option<T>,
    mut answers: BTreeMap<NodeId, T>,
) -> (BTreeMap<String, T>, Vec<String>) {
    answers.extend(own.map(|own| (cluster.node(), own)));

    let mut named = BTreeMap::new();
    let mut missing = Vec::new();
    for member in &cluster.members().borrow().members {
        match answers.remove(&member.node) {
            Some(answer) => _ = named.insert(member.name.clone(), answer),
            None => missing.push(member.name.clone()),
        }
    }
    missing.sort();
    (named, missing)
}

/// Bounds the response of a large cluster.
const REQUESTS_MAX: usize = 200;
