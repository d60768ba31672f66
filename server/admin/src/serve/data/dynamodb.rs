//! Tables and their items, in DynamoDB's JSON.
//!
//! As in DynamoDB's API, a user needs to own a table or to have grants on it. An administrator also sees all names, and
//! everything while security is not enforced.

use super::{DataQuery, QueryResult, s3::Viewer};
use crate::serve::{
    admission::Admitted,
    cluster::{Answer, ErrorResponse, running},
    security::{Node, bad},
};
use axum::{Extension, Json, extract::State};
use rondel_access::{DYNAMODB_TYPE, Denied, On, Permission, S3_PERMISSIONS};
use rondel_dynamodb::{
    ItemQuery, KeySchema, Table, TableError, TableStore,
    model::{EncodedItem, Item, item_from_json, item_to_json},
};
use rondel_kv::Bucket;
use rondel_server::{admission::RequestContext, audit::Event};
use serde::Serialize;
use serde_json::{Value, json, value::RawValue};
use std::sync::Arc;

const NAME_BYTES_MAX: usize = 255;

#[derive(Serialize)]
pub(super) struct ItemsPage {
    items: Vec<Box<RawValue>>,
    next: Option<String>,
}

#[derive(Serialize)]
pub(super) struct FoundItem {
    item: Option<Box<RawValue>>,
}

pub(super) async fn tables(State(node): State<Node>, Extension(admitted): Admitted) -> Answer<Value> {
    running(&node.node)?;
    admitted.authorize(&[], On::Type(DYNAMODB_TYPE))?;
    let Some(store) = node.node.tables() else { return Ok(Json(json!({ "enabled": false, "tables": [] }))) };

    let viewer = Viewer { access: node.access()?, who: admitted.principal() };
    let mut tables = store.list_tables(None, usize::MAX).await?;
    if !viewer.is_administrator() {
        viewer.user()?;
        tables.retain(|table| {
            S3_PERMISSIONS.iter().any(|permission| may(&viewer, *permission, table.name(), Some(table)))
        });
    }

    let tables = tables.iter().map(|table| json!({ "name": table.name(), "created_ms": table.created_ms }));
    Ok(Json(json!({ "enabled": true, "tables": Value::from_iter(tables) })))
}

/// A user who may read items gets the key schema. The other fields need the permission of `DescribeTable`.
pub(super) async fn definition(
    State(node): State<Node>,
    Extension(admitted): Admitted,
    query: QueryResult,
) -> Answer<Value> {
    let (_, table) =
        authorize(&node, &admitted, &DataQuery::parse(query)?, "dynamodb:DescribeTable", &[Permission::Get])
            .await?;

    let schema = table.schema();
    let viewer = Viewer { access: node.access()?, who: admitted.principal() };
    if !may(&viewer, Permission::GetBucket, table.name(), Some(&table)) {
        return Ok(Json(json!({ "keys": keys_json(&schema.keys) })));
    }

    let indexes = schema.indexes.iter().map(|index| {
        json!({ "name": index.name, "keys": keys_json(&index.keys), "is_global": index.is_global(),
            "is_backfilling": table.is_backfilling(index) })
    });
    Ok(Json(json!({
        "keys": keys_json(&schema.keys),
        "indexes": Value::from_iter(indexes),
        "ttl_attribute": schema.ttl_attribute,
        "has_stream": table.stream().is_some(),
    })))
}

pub(super) async fn items(
    State(node): State<Node>,
    Extension(admitted): Admitted,
    query: QueryResult,
) -> Answer<ItemsPage> {
    let query = DataQuery::parse(query)?;
    let (store, table) =
        authorize(&node, &admitted, &query, "dynamodb:Scan", &[Permission::Get, Permission::ListKeys])
            .await?;

    let start_after = query.after.as_deref().filter(|after| !after.is_empty()).map(parse_key).transpose()?;
    let page = store
        .query_encoded(&table, &ItemQuery { start_after, limit: query.limit()?, ..ItemQuery::scan() })
        .await?;
    let next = page.last_key.map(|key| item_to_json(&key).to_string());
    Ok(Json(ItemsPage { items: page.items.iter().map(json_text).collect(), next }))
}

pub(super) async fn item(
    State(node): State<Node>,
    Extension(admitted): Admitted,
    query: QueryResult,
) -> Answer<FoundItem> {
    let query = DataQuery::parse(query)?;
    let (store, table) = authorize(&node, &admitted, &query, "dynamodb:GetItem", &[Permission::Get]).await?;

    let item = store.get_encoded(&table, &parse_key(query.key.as_deref().unwrap_or_default())?).await?;
    Ok(Json(FoundItem { item: item.as_ref().map(json_text) }))
}

/// Returns the query's table if the client owns it or has all of `needs`, and audits a denial.
async fn authorize<'a>(
    node: &'a Node,
    admitted: &RequestContext,
    query: &DataQuery,
    operation: &'static str,
    needs: &'static [Permission],
) -> Result<(&'a TableStore, Arc<Table>), ErrorResponse> {
    let unnamed = || bad("the table's name is missing or invalid", "name a table: `?table=NAME`");
    let name = query
        .table
        .as_deref()
        .filter(|name| name.len() <= NAME_BYTES_MAX && !name.contains('/'))
        .ok_or_else(unnamed)?;
    let target = Bucket::typed(DYNAMODB_TYPE, name.to_owned()).map_err(|_| unnamed())?;
    admitted.authorize(&[], On::Bucket(&target))?;

    let who = admitted.principal();
    let viewer = Viewer { access: node.access()?, who };
    let found = match node.node.tables() {
        Some(store) => store.table(name).await.map(|table| (store, table)),
        None => Err(TableError::NotEnabled),
    };
    let table = match &found {
        Ok((_, table)) => Some(&**table),
        Err(TableError::NotEnabled | TableError::NoSuchTable(_)) => None,
        Err(error) => return Err(error.clone().into()),
    };
    let Some(&permission) = needs.iter().find(|permission| !may(&viewer, **permission, name, table)) else {
        return Ok(found?);
    };

    let on = On::Bucket(&target).to_string();
    if let Some(guard) = node.authorizer.guard() {
        guard.note(&Event { who, what: operation, on: Some(on.clone()), result: "denied", more: None });
    }
    Err(Denied::Lacks { user: viewer.user()?.0.into(), permission, on }.into())
}

/// Whether the client has a permission on the table `name`, which need not exist.
fn may(viewer: &Viewer<'_>, permission: Permission, name: &str, table: Option<&Table>) -> bool {
    let Ok(target) = Bucket::typed(DYNAMODB_TYPE, name.to_owned()) else { return false };
    let on = On::Bucket(&target);
    if viewer.is_administrator() && viewer.access.would_allow(viewer.who, &[permission], on) {
        return true;
    }

    let Ok((user, id)) = viewer.user() else { return false };
    table.is_some_and(|table| table.definition.owner.id == id)
        || viewer.is_granted(user, &[permission], DYNAMODB_TYPE, name)
}

fn json_text(item: &EncodedItem) -> Box<RawValue> {
    let mut text = Vec::new();
    item.write_json(&mut text);
    serde_json::from_slice(&text).expect("an item is written as JSON")
}

fn parse_key(text: &str) -> Result<Item, ErrorResponse> {
    let json = serde_json::from_str(text)
        .map_err(|error| bad(error, r#"give the key in DynamoDB's JSON: `{"id":{"S":"a"}}`"#))?;
    item_from_json(&json).map_err(|error| bad(error, "correct the key"))
}

fn keys_json(keys: &KeySchema) -> Value {
    keys.attributes()
        .map(|attribute| json!({ "name": attribute.name, "type": attribute.kind.code() }))
        .collect()
}
