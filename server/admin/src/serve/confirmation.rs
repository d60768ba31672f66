//! Confirms that a change has taken effect on all members, before its route reports success.
//!
//! A member that is up without the change makes the request fail. So does one that is down, unless the change only permits
//! or creates something, or is a remedy for an outage.

use super::{cluster::ErrorResponse, node::NodeAdmin, quotas::unable};
use crate::client::WARNING_HEADER;
use axum::{
    Extension, Json,
    body::{Body, to_bytes},
    extract::{Request, State},
    http::{HeaderValue, StatusCode},
    middleware::Next,
    response::{IntoResponse, Response},
};
use rondel_server::confirmation::{
    self,
    IfDown::{self, Fail, Warn},
    UnconfirmedError,
};
use serde::Deserialize;
use serde_json::json;
use std::{sync::Arc, time::Duration};

/// The routes that change what each member enforces from its own copy of the cluster state. A handler can replace its
/// route's [`IfDown`] for one request, with a [`Confirmation`].
///
/// No route that returns a secret belongs here, since the error would lose it. Changes of members and of automatic
/// replacement need no confirmation, because consensus enforces them. A link confirms its own pause and limit.
const CONFIRMED_ROUTES: &[(&str, IfDown)] = &[
    ("/v1/bucket-types/activate", Warn),
    ("/v1/bucket-types/delete", Fail),
    ("/v1/bucket-types/update", Fail),
    ("/v1/cluster/confirm-copy", Warn),
    ("/v1/cluster/confirm-move", Warn),
    ("/v1/cluster/finalize", Warn),
    ("/v1/cluster/forget", Warn),
    ("/v1/dynamodb/enable", Warn),
    ("/v1/links/remove", Fail),
    ("/v1/quotas", Fail),
    ("/v1/s3/enable", Warn),
    ("/v1/s3/retention-limit", Fail),
    ("/v1/search/attach", Warn),
    ("/v1/search/delete", Fail),
    ("/v1/search/detach", Fail),
    // No index uses the schema, and a member that is cut off can't create one.
    ("/v1/search/schema/delete", Warn),
    ("/v1/security/confirm-targets", Warn),
    ("/v1/security/del-key", Fail),
    ("/v1/security/grant", Fail),
    ("/v1/security/reassign", Warn),
    ("/v1/security/revoke-certificate", Fail),
    ("/v1/security/role", Fail),
    // A step that needs all members is refused unless it is forced, and an error would lose the CAs for the clients.
    ("/v1/security/rotate-ca", Warn),
    ("/v1/security/source", Fail),
    ("/v1/security/switch", Fail),
];

/// How to confirm one request.
#[derive(Clone)]
pub(super) struct Confirmation {
    if_down: IfDown,
    /// What the operator must learn from an error, which replaces the response. Its field `warnings` is kept anyway.
    caveats: Vec<String>,
}

/// The response of a handler that decides how its request is confirmed.
pub(super) type ConfirmedAnswer<T> = Result<(Extension<Confirmation>, Json<T>), ErrorResponse>;

impl Confirmation {
    /// With `restricts`, a member that is down makes the request fail.
    pub(super) fn new(restricts: bool) -> Self {
        Self { if_down: IfDown::fail_if(restricts), caveats: Vec::new() }
    }

    pub(super) fn with_caveats(self, caveats: impl IntoIterator<Item = String>) -> Self {
        Self { caveats: caveats.into_iter().collect(), ..self }
    }

    pub(super) fn of<T>(self, body: T) -> (Extension<Self>, Json<T>) {
        (Extension(self), Json(body))
    }
}

/// The part of a route's response that must reach the operator even if the confirmation fails.
#[derive(Default, Deserialize)]
struct RouteWarnings {
    warnings: Vec<String>,
}

/// Serves a request, and then waits for the members if its route is one of [`CONFIRMED_ROUTES`].
pub(super) async fn confirm(State(node): State<Arc<NodeAdmin>>, request: Request, next: Next) -> Response {
    let route = CONFIRMED_ROUTES.iter().find(|(path, _)| *path == request.uri().path());
    let route = route.filter(|_| !request.method().is_safe());
    let Some((cluster, &(_, if_down))) = node.cluster().zip(route) else { return next.run(request).await };

    let mut response = next.run(request).await;
    // An outdated state lacks what the others have created since.
    if response.status() == StatusCode::NOT_FOUND && !cluster.refresh_state(Duration::ZERO).await {
        return unable("this node reaches no majority of the voters, and can't tell whether that exists")
            .into_response();
    }
    if !response.status().is_success() {
        return response;
    }

    let Confirmation { if_down, caveats } =
        response.extensions_mut().remove().unwrap_or(Confirmation { if_down, caveats: Vec::new() });
    match confirmation::confirm(cluster, if_down).await {
        Ok(warning) => {
            if let Some(warning) = warning.and_then(|text| HeaderValue::try_from(text).ok()) {
                response.headers_mut().append(WARNING_HEADER, warning);
            }
            response
        }
        Err(error) => unconfirmed(&error, caveats, response.into_body()).await,
    }
}

/// Returns the error that replaces a response with this `body`.
async fn unconfirmed(error: &UnconfirmedError, caveats: Vec<String>, body: Body) -> Response {
    let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let RouteWarnings { warnings } = serde_json::from_slice(&body).unwrap_or_default();
    let error = json!({
        "message": ([vec![error.to_string()], caveats, warnings].concat().join("; ")),
        "advice": UnconfirmedError::ADVICE,
        "lagging": error.lagging,
        "down": error.down,
    });

    // After a 503 the client would repeat the change at another node, and report that as the error.
    (StatusCode::GATEWAY_TIMEOUT, Json(json!({ "error": error }))).into_response()
}
