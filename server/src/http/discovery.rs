//! What a client needs to find its way: `/listeners`, `/members` and `/openapi.json`. Not in Riak, and open to guests.

use super::{
    asked::{ParsedRequest, answer, json},
    refusal::Refusal,
    route::check_method,
};
use axum::{http::StatusCode, response::Response};
use rondel_proto::riak::ErrorCode;
use serde_json::{Value, json};

/// The name under which a node [advertises](rondel_core::Cluster::advertise) this listener's address.
pub const LISTENER: &str = "http";

/// The OpenAPI description of this API.
pub(super) const OPENAPI: &str = include_str!("openapi.json");

/// A resource that describes the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiscoveryResource {
    Listeners,
    Members,
    OpenApi,
}

impl DiscoveryResource {
    pub(super) fn of(path: &str) -> Option<Self> {
        match path.trim_matches('/') {
            "listeners" => Some(Self::Listeners),
            "members" => Some(Self::Members),
            "openapi.json" => Some(Self::OpenApi),
            _ => None,
        }
    }

    pub(super) fn serve(self, asked: &ParsedRequest<'_>) -> Result<Response, Refusal> {
        check_method(asked, "GET, HEAD")?;

        Ok(match self {
            Self::Listeners => json(&json!(asked.http.server.node().listeners.get())),
            Self::Members => members(asked)?,
            Self::OpenApi => answer("application/json", OPENAPI),
        })
    }
}

/// Lists the members. A stranger learns only the cluster's identity, by which a client checks an address before it sends
/// credentials there.
fn members(asked: &ParsedRequest<'_>) -> Result<Response, Refusal> {
    let cluster = &asked.http.cluster;
    let not_serving = || {
        Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "the node does not serve\n")
            .with_code(ErrorCode::Unavailable)
    };
    let lineage = cluster.serving_lineage().ok_or_else(not_serving)?;

    let members =
        asked.http.guard.knows(&asked.who).map(|()| cluster.route_members(LISTENER)).unwrap_or_default();
    let members = members.into_iter().filter_map(|member| {
        Some(json!({ "name": member.name, "zone": member.zone, "address": member.address?, "available": member.is_available }))
    });
    Ok(json(&json!({ "cluster": format!("{:032x}", lineage.0), "members": Value::from_iter(members) })))
}
