//! Writes a `TableDescription`.

use super::{schema, settings::TableSettings};
use crate::{context::ApiContext, operations::streams};
use rondel_dynamodb::{IndexProjection, KeySchema, SecondaryIndex, Table, TableUsage};
use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};

pub(super) fn describe(cx: &ApiContext, table: &Table, usage: &TableUsage, status: &str) -> Value {
    let settings = TableSettings::of(&table.definition);
    let billing = if settings.throughput.is_provisioned() { "PROVISIONED" } else { "PAY_PER_REQUEST" };
    let types: BTreeMap<_, _> =
        schema::key_attributes(table.schema()).map(|key| (&key.name, key.kind.code())).collect();
    let types: Value =
        types.iter().map(|(name, kind)| json!({ "AttributeName": name, "AttributeType": kind })).collect();

    let mut description = json!({
        "TableName": table.name(),
        "TableArn": cx.table_arn(table.name()),
        "TableId": format!("{:08x}-0000-4000-8000-{:012x}", table.id >> 32, table.id & 0xffff_ffff),
        "TableStatus": status,
        "CreationDateTime": epoch_seconds(table.created_ms),
        "AttributeDefinitions": types,
        "KeySchema": key_schema_to_json(&table.schema().keys),
        "ItemCount": usage.items.items,
        "TableSizeBytes": usage.items.bytes,
        "BillingModeSummary": { "BillingMode": billing },
        "DeletionProtectionEnabled": table.definition.is_protected,
    });
    settings.throughput.describe(&mut description);
    if !settings.throughput.is_provisioned() {
        description["BillingModeSummary"]["LastUpdateToPayPerRequestDateTime"] =
            epoch_seconds(table.created_ms).into();
    }
    if let Some(class) = &settings.class {
        description["TableClassSummary"] = json!({ "TableClass": class });
    }

    for (member, is_global) in [("LocalSecondaryIndexes", false), ("GlobalSecondaryIndexes", true)] {
        let indexes = table.schema().indexes.iter().filter(|index| index.is_global() == is_global);
        let indexes: Vec<_> =
            indexes.map(|index| describe_index(cx, table, index, usage, &settings)).collect();
        if !indexes.is_empty() {
            description[member] = indexes.into();
        }
    }

    if let Some(stream) = table.stream() {
        description["StreamSpecification"] =
            json!({ "StreamEnabled": true, "StreamViewType": schema::view_name(stream.view) });
    }
    if let Some(stream) = table.streams.last() {
        description["LatestStreamArn"] = streams::stream_arn(cx, table, stream).into();
        description["LatestStreamLabel"] = streams::stream_label(stream).into();
    }
    description
}

pub(crate) fn key_schema_to_json(keys: &KeySchema) -> Value {
    let roles =
        keys.partition.iter().map(|key| (key, "HASH")).chain(keys.sort.iter().map(|key| (key, "RANGE")));
    roles.map(|(key, role)| json!({ "AttributeName": key.name, "KeyType": role })).collect()
}

pub(crate) fn epoch_seconds(unix_ms: u64) -> f64 {
    Duration::from_millis(unix_ms).as_secs_f64()
}

fn describe_index(
    cx: &ApiContext,
    table: &Table,
    index: &SecondaryIndex,
    usage: &TableUsage,
    settings: &TableSettings,
) -> Value {
    let total = usage.indexes.get(&index.name).copied().unwrap_or_default();
    let projection = match &index.projection {
        IndexProjection::All => json!({ "ProjectionType": "ALL" }),
        IndexProjection::KeysOnly => json!({ "ProjectionType": "KEYS_ONLY" }),
        IndexProjection::Include(names) => json!({ "ProjectionType": "INCLUDE", "NonKeyAttributes": names }),
    };
    let mut description = json!({
        "IndexName": index.name,
        "IndexArn": format!("{}/index/{}", cx.table_arn(table.name()), index.name),
        "KeySchema": key_schema_to_json(&index.keys),
        "Projection": projection,
        "ItemCount": total.items,
        "IndexSizeBytes": total.bytes,
    });

    if let Some(throughput) = settings.indexes.get(&index.name) {
        throughput.describe(&mut description);
        description["IndexStatus"] = "ACTIVE".into();
    }
    if table.is_backfilling(index) {
        description["IndexStatus"] = "CREATING".into();
        description["Backfilling"] = true.into();
    }
    description
}
