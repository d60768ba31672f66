//! CreateTable, DescribeTable, UpdateTable, DeleteTable and ListTables.

mod create;
mod describe;
mod schema;
mod settings;
#[cfg(test)]
mod tests;
mod update;

pub(super) use describe::{epoch_seconds, key_schema_to_json};
pub(super) use schema::view_name;

use crate::{
    context::{ApiContext, TableAccess},
    error::ApiError,
    reader::{Fields, read_request},
};
use describe::describe;
use rondel_dynamodb::{Table, TableUsage};
use serde_json::{Value, json};
use std::time::Duration;
use update::TableUpdate;

/// The default and maximum `Limit` of a listing.
const LISTED_MAX: u8 = 100;
/// Clients describe a table before they use it, so a slow member must not hold them up.
const USAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// What the description of a deleted table lacks.
const GONE_WITH_TABLE: [&str; 5] = [
    "CreationDateTime",
    "KeySchema",
    "AttributeDefinitions",
    "GlobalSecondaryIndexes",
    "LocalSecondaryIndexes",
];

pub(crate) async fn create_table(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let mut definition = create::read_definition(body, cx.user())?;

    // The reader has checked only the length of an ARN.
    let name = json!({ "TableName": cx.table_name(&definition.name)? });
    definition.name = read_request(&name, |fields| fields.required("TableName").name())?.into();
    create::place(&mut definition)?;

    cx.authorize_create(&definition.name)?;
    cx.check_table_count().await?;
    let table = cx.store().create_table(definition).await?;
    Ok(json!({ "TableDescription": describe(cx, &table, &TableUsage::default(), "ACTIVE") }))
}

pub(crate) async fn describe_table(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let name = read_request(body, Fields::table_name)?;
    let table = cx.table(name, &[TableAccess::Describe]).await?;
    let usage = usage_or_zero(cx, &table).await;
    Ok(json!({ "Table": describe(cx, &table, &usage, "ACTIVE") }))
}

pub(crate) async fn update_table(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let update = TableUpdate::read(body)?;
    let table = cx.table(update.table, &[TableAccess::Administer]).await?;

    let table = cx.store().update_table(&table, |definition| update.apply(definition)).await?;
    let usage = usage_or_zero(cx, &table).await;
    Ok(changed_table(cx, &table, &usage, "ACTIVE"))
}

pub(crate) async fn delete_table(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let name = read_request(body, Fields::table_name)?;
    let table = cx.table(name, &[TableAccess::Administer]).await?;

    // The deletion removes the grants that decide what the response shows.
    let mut response = changed_table(cx, &table, &TableUsage::default(), "DELETING");
    if let Some(description) = response["TableDescription"].as_object_mut() {
        description.retain(|member, _| !GONE_WITH_TABLE.contains(&member.as_str()));
    }
    cx.delete_table(&table).await?;
    Ok(response)
}

pub(crate) async fn list_tables(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let (after, limit) = read_request(body, |fields| {
        (fields.optional("ExclusiveStartTableName").map(|field| field.name()), read_limit(fields))
    })?;

    let tables = visible_tables(cx, after, limit + 1, |_| true).await?;
    let names: Vec<_> = tables.iter().take(limit).map(Table::name).collect();
    let mut response = json!({ "TableNames": names });
    if tables.len() > limit {
        response["LastEvaluatedTableName"] = json!(names.last());
    }
    Ok(response)
}

/// Reads the `Limit` of a listing.
pub(super) fn read_limit(fields: &mut Fields<'_>) -> usize {
    fields.optional("Limit").map_or(LISTED_MAX.into(), |field| field.integer(1..=LISTED_MAX.into()))
}

/// Returns at least `count` of the wanted tables that follow `after` and that the user may see, or all of them.
pub(super) async fn visible_tables(
    cx: &ApiContext,
    after: Option<&str>,
    count: usize,
    is_wanted: fn(&Table) -> bool,
) -> Result<Vec<Table>, ApiError> {
    let mut after = after.map(String::from);
    let mut page_len = count;
    let mut tables = Vec::new();
    loop {
        let page = cx.store().list_tables(after.as_deref(), page_len).await?;
        after = page.get(page_len - 1).map(|last| last.name().into());
        tables.extend(page.into_iter().filter(|table| is_wanted(table) && cx.may_see(table)));
        if after.is_none() || tables.len() >= count {
            return Ok(tables);
        }
        page_len = LISTED_MAX.into();
    }
}

/// Returns the response to a change. It describes the table only to a user who may describe it.
fn changed_table(cx: &ApiContext, table: &Table, usage: &TableUsage, status: &str) -> Value {
    let description = match cx.may(table, TableAccess::Describe) {
        true => describe(cx, table, usage, status),
        false => {
            json!({ "TableName": table.name(), "TableArn": cx.table_arn(table.name()), "TableStatus": status })
        }
    };
    json!({ "TableDescription": description })
}

async fn usage_or_zero(cx: &ApiContext, table: &Table) -> TableUsage {
    let store = cx.store();
    match store.cluster().env().timeout(USAGE_TIMEOUT, store.usage(&[table])).await {
        Ok(Ok(mut usages)) => usages.pop().unwrap_or_default(),
        _ => TableUsage::default(),
    }
}
