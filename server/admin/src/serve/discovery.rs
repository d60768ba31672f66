//! Listener discovery: `GET /listeners`, which answers as it does on the HTTP listener.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse},
};
use axum::{Json, Router, extract::State, http::StatusCode, routing::get};
use std::{collections::BTreeMap, net::SocketAddr};

/// Returns the route.
pub(super) fn router(authorizer: &Authorizer) -> Router {
    Resources::new(authorizer)
        .route_for_everybody("/listeners", get(listeners))
        .with_state(authorizer.clone())
}

async fn listeners(State(authorizer): State<Authorizer>) -> Answer<BTreeMap<String, SocketAddr>> {
    let guard = authorizer.guard().ok_or_else(|| ErrorResponse {
        status: StatusCode::SERVICE_UNAVAILABLE,
        message: "the node is starting".into(),
        advice: "wait, or ask another node",
    })?;
    Ok(Json(guard.listeners()))
}
