//! Listener discovery: `GET /listeners`, which answers as it does on the HTTP listener.

use super::{
    authorization::{Authorizer, Resources},
    cluster::Answer,
    methods::get,
    node::NodeAdmin,
};
use axum::{Json, Router, extract::State};
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

/// Returns the route.
pub(super) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer).route_for_everybody("/listeners", get(listeners)).with_state(node)
}

async fn listeners(State(node): State<Arc<NodeAdmin>>) -> Answer<BTreeMap<String, SocketAddr>> {
    Ok(Json(node.require_services()?.listeners.get()))
}
