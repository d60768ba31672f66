//! Admin routes for the full merges of this node's store.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, running},
    methods::{get, post},
    node::NodeAdmin,
};
use crate::api::store::FullMerge;
use axum::{Json, extract::State, http::StatusCode};
use rondel_access::Permission::{Operate, View};
use std::sync::Arc;

/// Returns the routes.
pub(super) fn router(authorizer: &Authorizer) -> Resources<Arc<NodeAdmin>> {
    Resources::new(authorizer).route(View, "/v1/store/merge", get(progress)).route(
        Operate,
        "/v1/store/merge",
        post(start),
    )
}

async fn start(State(node): State<Arc<NodeAdmin>>) -> Answer<FullMerge> {
    running(&node)?.operator().start_full_merge();
    progress(State(node)).await
}

async fn progress(State(node): State<Arc<NodeAdmin>>) -> Answer<FullMerge> {
    let cluster = running(&node)?;
    let stats = cluster.operator().full_merge_stats().ok_or_else(|| ErrorResponse {
        status: StatusCode::CONFLICT,
        message: format!(
            "the store of {} has no merges, because its `store.backend` is redb",
            cluster.name()
        ),
        advice: "replace the node with one that has the default backend",
    })?;

    Ok(Json(FullMerge {
        node: cluster.name().to_owned(),
        running: stats.is_running,
        left_bytes: stats.left_bytes,
        lacking_bytes: stats.lacking_bytes,
        completed: stats.completed,
        retained_files: stats.retained_files,
    }))
}
