//! ListStreams and DescribeStream. A stream outlives its table by a day, so both also look at deleted tables.

mod identifiers;
mod records;

pub(super) use identifiers::stream_label;
pub(crate) use records::{get_records, get_shard_iterator};

use super::tables;
use crate::{
    context::{ApiContext, TableAccess},
    error::ApiError,
    reader::{Field, read_request},
};
use identifiers::{sequence_number, shard_id};
use rondel_dynamodb::{STREAM_SHARDS, StreamPosition, Table, TableError, TableStream};
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc};

/// The most deleted tables that a request looks at.
const DELETED_TABLES_MAX: usize = 1_000;

pub(crate) async fn list_streams(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let (name, limit, after) = read_request(body, |fields| {
        let name = fields.optional("TableName").map(|field| field.table_name());
        (name, tables::read_limit(fields), fields.optional("ExclusiveStartStreamArn").map(read_arn))
    })?;
    let name = name.map(|name| cx.table_name(name)).transpose()?;
    let after = after.map(|arn| parse_arn(cx, arn)).transpose()?;

    // The table at which the last page has ended may have further streams.
    let first = name.or(after.map(|(name, _)| name));
    let mut found = cx.store().deleted_tables(name, DELETED_TABLES_MAX).await?;
    if let Some(first) = first {
        found.extend(live_table(cx, first).await?.map(Arc::unwrap_or_clone));
    }
    found.retain(|table| cx.may_see(table));
    match name {
        Some(name) if found.is_empty() => return Err(not_found("Table", name)),
        Some(_) => {}
        None => found
            .extend(tables::visible_tables(cx, first, limit + 1, |table| !table.streams.is_empty()).await?),
    }

    let mut arns = BTreeMap::new();
    for table in &found {
        arns.extend(
            table
                .streams
                .iter()
                .map(|stream| ((table.name(), stream_label(stream)), stream_arn(cx, table, stream))),
        );
    }
    arns.retain(|(name, label), _| Some((*name, label.as_str())) > after);

    let page = arns
        .iter()
        .take(limit)
        .map(|((name, label), arn)| json!({ "StreamArn": arn, "StreamLabel": label, "TableName": name }));
    let mut response = json!({ "Streams": Value::from_iter(page) });
    if arns.len() > limit {
        response["LastEvaluatedStreamArn"] = json!(arns.values().nth(limit - 1));
    }
    Ok(response)
}

pub(crate) async fn describe_stream(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let (arn, limit, after, parent) = read_request(body, |fields| {
        let arn = read_arn(fields.required("StreamArn"));
        let after = fields.optional("ExclusiveStartShardId").map(read_shard_id);
        (arn, tables::read_limit(fields), after, fields.optional("ShardFilter").map(read_parent))
    })?;
    let (table, stream) = find_stream(cx, arn, &[TableAccess::Describe]).await?;

    // Shards never split, so none has a parent.
    let mut following = Vec::from_iter(0..STREAM_SHARDS);
    following.retain(|shard| parent.is_none() && Some(shard_id(&stream, *shard).as_str()) > after);
    let mut shards = Vec::new();
    for &shard in following.iter().take(limit) {
        let mut range =
            json!({ "StartingSequenceNumber": sequence_number(&stream, shard, StreamPosition::OLDEST) });
        // A reader that has reached a shard's end expects to find it here, even while other shards are still open.
        if stream.disabled_ms.is_some() {
            let bounds = cx.store().shard_bounds(&table, &stream, shard).await?;
            if bounds.is_closed {
                range["EndingSequenceNumber"] = sequence_number(&stream, shard, bounds.end).into();
            }
        }
        shards.push(json!({ "ShardId": shard_id(&stream, shard), "SequenceNumberRange": range }));
    }

    let status = match stream.disabled_ms {
        None => "ENABLED",
        Some(_) if stream.is_closed => "DISABLED",
        Some(_) => "DISABLING",
    };
    let mut description = json!({
        "StreamArn": arn,
        "StreamLabel": stream_label(&stream),
        "StreamStatus": status,
        "StreamViewType": tables::view_name(stream.view),
        "CreationRequestDateTime": tables::epoch_seconds(stream.created_ms),
        "TableName": table.name(),
        "KeySchema": tables::key_schema_to_json(&table.schema().keys),
        "Shards": shards,
    });
    if following.len() > limit {
        description["LastEvaluatedShardId"] = shard_id(&stream, following[limit - 1]).into();
    }
    Ok(json!({ "StreamDescription": description }))
}

pub(super) fn stream_arn(cx: &ApiContext, table: &Table, stream: &TableStream) -> String {
    format!("{}/stream/{}", cx.table_arn(table.name()), stream_label(stream))
}

/// Returns the table's name and the stream's label.
fn parse_arn<'a>(cx: &ApiContext, arn: &'a str) -> Result<(&'a str, &'a str), ApiError> {
    let parts = arn.rsplit_once("/stream/").filter(|_| arn.starts_with("arn:"));
    let (table, label) = parts.ok_or_else(|| ApiError::validation("Invalid StreamArn"))?;
    Ok((cx.table_name(table)?, label))
}

/// Resolves an ARN, and authorizes the request.
async fn find_stream(
    cx: &ApiContext,
    arn: &str,
    needs: &[TableAccess],
) -> Result<(Arc<Table>, TableStream), ApiError> {
    let (name, label) = parse_arn(cx, arn)?;
    let with_stream = |table: Arc<Table>| stream_with_label(&table, label).map(|stream| (table, stream));

    let mut found = live_table(cx, name).await?.and_then(with_stream);
    if found.is_none() {
        let deleted = cx.store().deleted_tables(Some(name), DELETED_TABLES_MAX).await?;
        found = deleted.into_iter().map(Arc::new).find_map(with_stream);
    }

    let Some((table, stream)) = found else {
        cx.check_may_know(name, needs)?;
        return Err(not_found("Stream", arn));
    };
    cx.authorize(&table, needs)?;
    Ok((table, stream))
}

async fn live_table(cx: &ApiContext, name: &str) -> Result<Option<Arc<Table>>, TableError> {
    match cx.store().table(name).await {
        Err(TableError::NoSuchTable(_)) => Ok(None),
        found => found.map(Some),
    }
}

fn stream_with_label(table: &Table, label: &str) -> Option<TableStream> {
    table.streams.iter().rfind(|stream| stream_label(stream) == label).cloned()
}

fn read_arn(field: Field<'_>) -> &str {
    field.length(37..=1024).string()
}

fn read_shard_id(field: Field<'_>) -> &str {
    field.length(28..=65).string()
}

/// Reads a `ShardFilter`, which asks for the children of a shard.
fn read_parent(filter: Field<'_>) -> &str {
    filter.object(|fields| {
        fields.required("Type").one_of(&["CHILD_SHARDS"]);
        read_shard_id(fields.required("ShardId"))
    })
}

fn not_found(kind: &str, name: &str) -> ApiError {
    ApiError::new(
        "ResourceNotFoundException",
        format!("Requested resource not found: {kind}: {name} not found"),
    )
}
