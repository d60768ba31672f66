//! Admin routes for full-text search: the state of the indexes on all nodes, their definitions, and queries.
//!
//! As in Riak, permissions on an index or a schema are those on a bucket of the type `index` or `schema`.

mod definitions;
mod query;

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, running},
    methods::{get, post},
    node::NodeAdmin,
    status_rpc::{self, AskShards},
};
use crate::api::search::{Index, IndexList, SearchStatus, Shard, Source};
use axum::{Extension, Json, Router, extract::State, http::StatusCode};
use rondel_access::{
    INDEX_TYPE, On,
    Permission::{self, SearchAdmin, SearchQuery},
};
use rondel_kv::Bucket;
use rondel_search::{Attachment, Error, Search};
use rondel_server::{Guard, Principal, admission::RequestContext};
use std::sync::Arc;

/// The state of the routes.
#[derive(Clone)]
struct Context {
    authorizer: Authorizer,
    node: Arc<NodeAdmin>,
}

/// Returns the routes.
pub(super) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route_for_users("/v1/search", get(list))
        .route_for_data("/v1/search/query", get(query::run))
        .route_for_data("/v1/search/create", post(definitions::create))
        .route_for_data("/v1/search/delete", post(definitions::delete))
        .route_for_data("/v1/search/attach", post(definitions::attach))
        .route_for_data("/v1/search/detach", post(definitions::detach))
        .route_for_data("/v1/search/schema", get(definitions::schema).post(definitions::put_schema))
        .route_for_data("/v1/search/schemas", get(definitions::schemas))
        .route_for_data("/v1/search/schema/delete", post(definitions::delete_schema))
        .with_state(Context { authorizer: authorizer.clone(), node })
}

/// Returns a node's report on search, or `None` if there is nothing to report.
pub(super) fn status(node: &str, search: &Search) -> Option<SearchStatus> {
    let status = SearchStatus {
        shards: shards(node, search),
        unknown_indexes: search.definitions().unknown_indexes(),
    };
    (status != SearchStatus::default()).then_some(status)
}

/// Returns a node's part of each index.
pub(super) fn shards(node: &str, search: &Search) -> Vec<Shard> {
    let shards = search.status().into_iter().map(|index| Shard {
        index: index.name,
        node: node.to_owned(),
        documents: index.documents,
        bytes: index.bytes,
        segments: index.segments,
        unverified_cells: index.unverified_cells,
        queued: index.queued,
        lag_ms: index.lag_ms,
        corrupt_segments: index.corrupt_segments,
        error: index.error,
    });
    shards.collect()
}

/// Lists the indexes that a client may search or change, or all if it may view the cluster.
async fn list(State(context): State<Context>, Extension(who): Extension<Principal>) -> Answer<IndexList> {
    let (cluster, search) = (running(&context.node)?, context.search()?);
    let shows_cluster = context.authorizer.shows_cluster(&who);
    let mut definitions = search.definitions().indexes();
    definitions.retain(|index| {
        shows_cluster || [SearchAdmin, SearchQuery].iter().any(|needs| context.has(&who, *needs, &index.name))
    });
    if definitions.is_empty() {
        return Ok(Json(IndexList::default()));
    }
    let others = status_rpc::of_others::<Vec<Shard>, _>(cluster, AskShards {}).await;
    let members = cluster.status().members.into_iter();
    let missing = members.filter(|member| {
        shows_cluster && member.node != cluster.node() && !others.contains_key(&member.node)
    });
    let mut missing: Vec<String> = missing.map(|member| member.name).collect();
    missing.sort();
    let mut all = shards(cluster.name(), search);
    all.extend(others.into_values().flatten());
    all.sort_by(|a, b| a.node.cmp(&b.node));
    let indexes = definitions.into_iter().map(|index| {
        let is_admin = context.has(&who, SearchAdmin, &index.name);
        let mut attached = search.definitions().attachments(&index.name);
        attached
            .retain(|source| is_admin || context.authorizer.shows_names(&who, On::Type(&source.bucket_type)));
        let nodes = all.iter().filter(|shard| (is_admin || shows_cluster) && shard.index == index.name);
        Index {
            attached: attached.iter().map(source).collect(),
            nodes: nodes.cloned().collect(),
            name: index.name,
            schema: index.schema,
        }
    });
    let mut indexes: Vec<Index> = indexes.collect();
    indexes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(Json(IndexList { indexes, missing }))
}

fn source(attachment: &Attachment) -> Source {
    let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    Source { bucket_type: text(&attachment.bucket_type), bucket: attachment.bucket.as_deref().map(text) }
}

impl Context {
    fn guard(&self) -> Result<&Guard, ErrorResponse> {
        self.authorizer.guard().ok_or_else(starting)
    }

    fn search(&self) -> Result<&Search, ErrorResponse> {
        self.node.require_services()?.search.as_ref().ok_or_else(|| ErrorResponse {
            status: StatusCode::NOT_IMPLEMENTED,
            message: "this node does not serve search".into(),
            advice: "ask a node that `rondel start` has started",
        })
    }

    /// Whether a client has a permission on an index. The audit log does not record the question.
    fn has(&self, who: &Principal, needs: Permission, index: &str) -> bool {
        let access = self.authorizer.guard().and_then(Guard::access);
        let resource = Bucket::typed(INDEX_TYPE, index.to_owned());
        access
            .is_none_or(|access| resource.is_ok_and(|on| access.would_allow(who, &[needs], On::Bucket(&on))))
    }
}

impl From<Error> for ErrorResponse {
    fn from(error: Error) -> Self {
        let (status, advice) = match &error {
            Error::Invalid(_) => (StatusCode::BAD_REQUEST, CORRECT),
            Error::NoIndex(_) => (
                StatusCode::NOT_FOUND,
                "`rondel search status` lists the indexes; `rondel search create` makes one",
            ),
            Error::NoSchema(_) => (
                StatusCode::NOT_FOUND,
                "use `_auto` or `_yz_default`, or store a schema with `rondel search schema NAME --file FILE`",
            ),
            Error::Conflict(_) => (StatusCode::CONFLICT, SEE_STATUS),
            _ => (
                StatusCode::SERVICE_UNAVAILABLE,
                "try again; `rondel search status` shows indexes that are being built, and `rondel status` nodes that are down",
            ),
        };
        Self { status, message: error.to_string(), advice }
    }
}

fn invalid(message: String) -> ErrorResponse {
    ErrorResponse { status: StatusCode::BAD_REQUEST, message, advice: CORRECT }
}

/// Authorizes a request for the `index` or `schema` with this name.
fn authorize(
    admitted: &RequestContext,
    needs: &'static [Permission],
    kind: &'static [u8],
    name: &str,
) -> Result<(), ErrorResponse> {
    let resource = Bucket::typed(kind, name.to_owned())
        .map_err(|_| invalid(format!("the name of the {} is empty or too long", kind.escape_ascii())))?;
    Ok(admitted.authorize(needs, On::Bucket(&resource))?)
}

fn starting() -> ErrorResponse {
    ErrorResponse {
        status: StatusCode::SERVICE_UNAVAILABLE,
        message: "the node is starting".into(),
        advice: "wait, or ask another node",
    }
}

const CORRECT: &str = "correct the part that is named; `rondel help search` has examples";
const SEE_STATUS: &str =
    "`rondel search status` shows the indexes and their buckets; `rondel search detach` detaches one";
