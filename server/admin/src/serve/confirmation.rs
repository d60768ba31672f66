//! Confirms that a pause, limit, switch or removal has taken effect on all members, before its route reports success.
//!
//! A member that is up without the change makes the request fail. One that is down only causes a warning: it learns the
//! change when it starts, and an outage must not block a revocation.

use super::{cluster::ErrorResponse, node::NodeAdmin};
use crate::client::WARNING_HEADER;
use axum::{
    body::{Body, to_bytes},
    extract::{Request, State},
    http::{HeaderValue, StatusCode},
    middleware::Next,
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use std::sync::Arc;

/// The routes that change what each member enforces from its own copy of the cluster state.
///
/// No route that returns a secret belongs here, since the error would lose it. Changes of members and of automatic
/// replacement need no confirmation, because consensus enforces them. A link confirms its own pause and limit.
const CONFIRMED_ROUTES: &[&str] = &[
    "/v1/bucket-types/activate",
    "/v1/bucket-types/delete",
    "/v1/bucket-types/update",
    "/v1/cluster/confirm-copy",
    "/v1/cluster/confirm-move",
    "/v1/cluster/finalize",
    "/v1/cluster/forget",
    "/v1/dynamodb/enable",
    "/v1/links/remove",
    "/v1/quotas",
    "/v1/s3/enable",
    "/v1/s3/retention-limit",
    "/v1/search/attach",
    "/v1/search/delete",
    "/v1/search/detach",
    "/v1/search/schema/delete",
    "/v1/security/confirm-targets",
    "/v1/security/del-key",
    "/v1/security/grant",
    "/v1/security/reassign",
    "/v1/security/revoke-certificate",
    "/v1/security/role",
    "/v1/security/rotate-ca",
    "/v1/security/source",
    "/v1/security/switch",
];

/// The part of a route's response that must reach the operator even if the confirmation fails.
#[derive(Default, Deserialize)]
struct RouteWarnings {
    warnings: Vec<String>,
}

/// Serves a request, and then waits for the members if its route is one of [`CONFIRMED_ROUTES`].
pub(super) async fn confirm(State(node): State<Arc<NodeAdmin>>, request: Request, next: Next) -> Response {
    let is_confirmed = !request.method().is_safe() && CONFIRMED_ROUTES.contains(&request.uri().path());
    let response = next.run(request).await;
    let Some(cluster) = node.cluster().filter(|_| is_confirmed && response.status().is_success()) else {
        return response;
    };

    let spread = cluster.operator().spread_state().await;
    let (mut parts, body) = response.into_parts();
    let Ok(body) = to_bytes(body, usize::MAX).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    let RouteWarnings { mut warnings } = serde_json::from_slice(&body).unwrap_or_default();
    let down = members_down_warning(&spread.down).filter(|warning| !warnings.contains(warning));

    if !spread.lagging.is_empty() {
        warnings.extend(down);
        return not_applied(&spread.lagging, warnings).into_response();
    }
    if let Some(warning) = down.and_then(|text| HeaderValue::try_from(text).ok()) {
        parts.headers.append(WARNING_HEADER, warning);
    }
    Response::from_parts(parts, Body::from(body))
}

/// Returns the warning that a change has not reached the members that are `down`, if there are any.
pub(super) fn members_down_warning(down: &[String]) -> Option<String> {
    let names = down.join(", ");
    (!down.is_empty()).then(|| {
        format!("these members are down or cut off, and apply this only once they reconnect: {names}")
    })
}

fn not_applied(lagging: &[String], warnings: Vec<String>) -> ErrorResponse {
    let names = lagging.join(", ");
    let problem =
        format!("the change is committed, but these members are up and have not applied it: {names}");
    ErrorResponse {
        // After a 503 the client would repeat the change at another node, and report that as the error.
        status: StatusCode::GATEWAY_TIMEOUT,
        message: [vec![problem], warnings].concat().join("; "),
        advice: "they apply it once they recover: see `rondel doctor`. If the change is urgent, stop them",
    }
}
