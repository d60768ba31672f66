//! Admin routes for DynamoDB's API, and the part of tables in a node's status.

use super::{
    authorization::{Authorizer, Resources},
    cached_query::CachedQuery,
    cluster::{Answer, ErrorResponse, running},
    methods::{get, post},
    node::NodeAdmin,
    quotas::unable,
    s3::access_by_any,
    security::{JsonBody, Node, bad},
};
use crate::api::{
    dynamodb::{SetTableOwner, TableSummary, TablesEnabled, TablesOverview, TablesReport},
    quotas::Totals,
};
use axum::{Extension, Json, Router, extract::State, http::StatusCode};
use rondel_access::{
    Access, AccessError, DYNAMODB_TYPE, On,
    Permission::{Administer, View},
    Principal,
};
use rondel_dynamodb::{OutboxBacklog, Table, TableError, TableOwner, TableStore, TableUsage};
use serde_json::json;
use std::sync::Arc;

/// The pause after a query for the lag is this multiple of its duration.
const PAUSE_FACTOR: u32 = 10;

pub(super) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route(View, "/v1/dynamodb", get(overview))
        .route(Administer, "/v1/dynamodb/enable", post(enable))
        .route(Administer, "/v1/dynamodb/set-owner", post(set_owner))
        .with_state(Node { authorizer: authorizer.clone(), node })
}

/// Returns this node's report, if tables are enabled or the node listens for their clients.
pub(super) fn report(node: &NodeAdmin) -> Option<TablesReport> {
    let Some(store) = node.tables() else {
        return node.services()?.listeners.get().contains_key("dynamodb").then(TablesReport::default);
    };
    let collection_items_max = store.large_collections().iter().map(|collection| collection.items).max();
    Some(TablesReport { enabled: true, collection_items_max })
}

/// Returns the age of the oldest change that a stream or a global index lacks.
pub(super) async fn lag_s(cache: &CachedQuery<Option<u64>>, store: Option<&TableStore>) -> Option<u64> {
    let env = store?.cluster().env();
    let store = store?.clone();

    let query = |previous| async move {
        let Ok(backlogs) = store.backlogs().await else { return previous };
        backlogs.iter().map(|backlog| backlog.lag.as_secs()).max()
    };
    cache.latest(env, |duration| duration * PAUSE_FACTOR, query).await
}

async fn overview(State(node): State<Node>, Extension(who): Extension<Principal>) -> Answer<TablesOverview> {
    running(&node.node)?;
    let access = node.access()?;
    let Some(store) = node.node.tables() else { return Ok(Json(TablesOverview::default())) };

    let mut tables = store.list_tables(None, usize::MAX).await?;
    let usages = store.usage(&Vec::from_iter(&tables)).await?;
    let backlogs = store.backlogs().await?;
    if !node.authorizer.shows_names(&who, On::Type(DYNAMODB_TYPE)) {
        tables.clear();
    }

    let large = store.large_collections().into_iter();
    let large =
        large.filter_map(|found| Some((tables.iter().find_map(|table| found.name_in(table))?, found.items)));
    Ok(Json(TablesOverview {
        enabled: true,
        replicas: store.replicas().ok(),
        account: store.account().ok(),
        total: Totals {
            objects: usages.iter().map(|usage| usage.items.items).sum(),
            bytes: usages.iter().map(|usage| usage.bytes).sum(),
        },
        tables: tables
            .iter()
            .zip(&usages)
            .map(|(table, usage)| summarize(table, usage, &backlogs, access))
            .collect(),
        large_collections: large.collect(),
    }))
}

fn summarize(table: &Table, usage: &TableUsage, backlogs: &[OutboxBacklog], access: &Access) -> TableSummary {
    let owner = &table.definition.owner;
    let indexes = || table.schema().indexes.iter();
    let backlog = backlogs.iter().find(|backlog| backlog.table == table.id);

    TableSummary {
        name: table.name().into(),
        owner: owner.name.clone(),
        owner_removed: access.user_id(&owner.name) != Some(owner.id),
        items: usage.items.items,
        bytes: usage.bytes,
        indexes: indexes().map(|index| index.name.clone()).collect(),
        backfilling: indexes()
            .filter(|index| table.is_backfilling(index))
            .map(|index| index.name.clone())
            .collect(),
        has_stream: table.stream().is_some(),
        pending_items: backlog.map_or(0, |backlog| backlog.items as u64),
        lag_s: backlog.map_or(0, |backlog| backlog.lag.as_secs()),
    }
}

async fn enable(State(node): State<Node>) -> Answer<TablesEnabled> {
    let access = node.access()?;
    let services = node.node.require_services()?;
    let Some(store) = services.registry.tables() else {
        return Err(ErrorResponse {
            status: StatusCode::NOT_IMPLEMENTED,
            message: "this node has no tables".into(),
            advice: "ask a node that `rondel start` has started",
        });
    };

    let was_enabled = store.is_enabled();
    if !was_enabled && services.client.types().iter().any(|kind| kind.name == DYNAMODB_TYPE) {
        return Err(ErrorResponse {
            status: StatusCode::CONFLICT,
            message:
                "the cluster has a bucket type `dynamodb`, whose grants and quotas would apply to tables too"
                    .into(),
            advice: "move its data to another type, and delete it with `rondel bucket-type delete`",
        });
    }

    store.enable().await?;
    Ok(Json(TablesEnabled { was_enabled, replicas: store.replicas()?, access: access_by_any(access) }))
}

async fn set_owner(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    request: JsonBody<SetTableOwner>,
) -> Answer<SetTableOwner> {
    let Json(request) = request?;
    let id = node.access()?.user_id(&request.user);
    let id = id.ok_or_else(|| AccessError::Unknown("user", request.user.clone()))?;
    let store = node.node.tables().ok_or(TableError::NotEnabled)?;
    let table = store.table(&request.table).await?;

    let owner = TableOwner { id, name: request.user.clone() };
    let changed = store.update_table(&table, |definition| {
        definition.owner = owner.clone();
        Ok::<_, TableError>(())
    });
    changed.await?;

    let details = json!({ "from": table.definition.owner.name, "to": owner.name });
    node.audit(&who, "dynamodb-set-owner", format!("dynamodb/{}", table.name()), details);
    Ok(Json(request))
}

impl From<TableError> for ErrorResponse {
    fn from(error: TableError) -> Self {
        let (status, advice) = match error {
            TableError::NotEnabled => {
                (StatusCode::CONFLICT, "enabling needs an administrator, and can't be undone")
            }
            TableError::NoSuchTable(_) => {
                (StatusCode::NOT_FOUND, "`rondel dynamodb status` lists the tables")
            }
            TableError::Key(_) | TableError::Invalid(_) => return bad(error, "correct the request"),
            _ => return unable(error),
        };
        Self { status, message: error.to_string(), advice }
    }
}
