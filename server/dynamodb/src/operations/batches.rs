//! `BatchGetItem` and `BatchWriteItem`. An item that fails is returned as unprocessed, and if all fail, the request does.

use super::{
    capacity::CapacityReport,
    expressions::{Clause, Expressions},
    items::WriteRequest,
};
use crate::{
    context::{ApiContext, TableAccess},
    document::Document,
    error::ApiError,
    reader::{Field, Fields, read_request},
};
use futures_util::{StreamExt as _, future::join_all, stream};
use rondel_core::proto::boxed;
use rondel_dynamodb::{
    ITEM_BYTES_MAX, WriteAction,
    model::{self, Item},
};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const READS_MAX: usize = 100;
const WRITES_MAX: usize = 25;
const READS_AT_ONCE: usize = 32;
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The JSON of small values is many times their size.
const RESPONSE_JSON_BYTES_MAX: usize = 24 << 20;
const DUPLICATE_KEYS: &str = "Provided list of item keys contains duplicates";

/// The reads of a batch from one table.
struct TableReads<'a> {
    /// The name or ARN, which the response repeats.
    table: &'a str,
    keys: Vec<Item>,
    is_consistent: bool,
    expressions: Expressions,
}

#[boxed]
pub(crate) async fn batch_get_item(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
    let (requests, mut report) =
        read_request(body, |fields| (read_gets(fields), CapacityReport::for_reads(fields)))?;
    check_count("BatchGetItem", requests.iter().map(|request| request.keys.len()).sum(), READS_MAX)?;

    let mut reads = Vec::new();
    let mut seen = BTreeSet::new();
    for request in &requests {
        let table = cx.table(request.table, &[TableAccess::Get]).await?;
        for key in &request.keys {
            if !seen.insert(table.item_key(key)?) {
                return Err(ApiError::validation(DUPLICATE_KEYS));
            }
            reads.push((request, Arc::clone(&table), key));
        }
    }
    cx.charge_items(reads.len());

    let gets: Vec<_> = reads.iter().map(|(_, table, key)| cx.store().get_encoded(table, key)).collect();
    let mut outcomes = stream::iter(gets).buffered(READS_AT_ONCE);
    let mut bytes = 0;
    let mut json_bytes = 0;
    let mut found = BTreeMap::<&str, Vec<Document>>::new();
    let mut unprocessed_keys = json!({});
    let mut failures = 0;
    for (request, table, key) in &reads {
        let has_room = bytes + ITEM_BYTES_MAX <= RESPONSE_BYTES_MAX && json_bytes < RESPONSE_JSON_BYTES_MAX;
        let outcome = if has_room { outcomes.next().await } else { None };
        match outcome {
            Some(Ok(item)) => {
                report.add_read(table, None, item.as_slice(), request.is_consistent);
                if let Some(item) = item {
                    let projected = request.expressions.project(&item);
                    bytes += item.size();
                    json_bytes += projected.len();
                    found.entry(request.table).or_default().push(projected);
                }
            }
            Some(Err(error)) if failures + 1 == reads.len() => return Err(error.into()),
            _ => {
                failures += 1;
                let unprocessed = &mut unprocessed_keys[request.table];
                if unprocessed.is_null() {
                    *unprocessed = body["RequestItems"][request.table].clone();
                    unprocessed["Keys"].take();
                }
                push(&mut unprocessed["Keys"], model::item_to_json(key));
            }
        }
    }

    let responses = requests.iter().fold(Document::object(), |responses, request| {
        responses.with(request.table, Document::from_iter(found.remove(request.table).unwrap_or_default()))
    });
    Ok(report.attach_by_table(
        Document::object().with("Responses", responses).with("UnprocessedKeys", unprocessed_keys),
    ))
}

#[boxed]
pub(crate) async fn batch_write_item(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
    let (requests, mut report) =
        read_request(body, |fields| (read_writes(fields), CapacityReport::for_writes(fields)))?;
    check_count("BatchWriteItem", requests.len(), WRITES_MAX)?;

    let mut writes = Vec::new();
    let mut seen = BTreeSet::new();
    for (mut request, json) in requests {
        let table = request.prepare(cx, &report).await?;
        if !seen.insert(request.write.validate(&table)?) {
            return Err(ApiError::validation(DUPLICATE_KEYS));
        }
        writes.push((request, table, json));
    }
    cx.charge_items(writes.len());

    let running: Vec<_> =
        writes.iter().map(|(request, table, _)| cx.store().attempt_encoded(table, &request.write)).collect();
    let outcomes = join_all(running).await;

    let mut response = json!({ "UnprocessedItems": {} });
    let mut failures = 0;
    for ((request, table, json), outcome) in writes.iter().zip(outcomes) {
        match outcome {
            Ok(written) => report.add_write(table, &request.write.action, &written),
            // A write that may have happened must not be called unprocessed.
            Err(error) if !error.error.nothing_was_done() || failures + 1 == writes.len() => {
                return Err(error.into());
            }
            Err(_) => {
                failures += 1;
                push(&mut response["UnprocessedItems"][request.table], Value::clone(json));
            }
        }
    }
    Ok(report.attach_by_table(response.into()))
}

fn read_gets<'a>(fields: &mut Fields<'a>) -> Vec<TableReads<'a>> {
    let tables = fields.required("RequestItems");
    let reads = tables.entries(0..=READS_MAX).map(|(table, request)| {
        tables.check_table_key(table);
        request.object(|fields| {
            let keys = fields.required("Keys").reported_at(&format!("RequestItems.{table}.member.Keys"));
            TableReads {
                table,
                keys: keys.list(1..=READS_MAX).map(|key| key.item()).collect(),
                is_consistent: fields.boolean("ConsistentRead").unwrap_or(false),
                expressions: Expressions::read_with_legacy(fields, &[Clause::Projection]),
            }
        })
    });
    reads.collect()
}

/// Returns each write with its JSON, which the response repeats if the write stays unprocessed.
fn read_writes<'a>(fields: &mut Fields<'a>) -> Vec<(WriteRequest<'a>, &'a Value)> {
    let tables = fields.required("RequestItems");
    let mut writes = Vec::new();
    for (table, requests) in tables.entries(0..=WRITES_MAX) {
        tables.check_table_key(table);
        if let Some(list) = requests.json().as_array().filter(|list| !(1..=WRITES_MAX).contains(&list.len()))
        {
            tables.violate_as(
                &format!("{{{table}=[{} members]}}", list.len()),
                "Map value must satisfy constraint: [Member must have length less than or equal to 25, \
                 Member must have length greater than or equal to 1]",
            );
            continue;
        }

        for request in requests.list(1..=WRITES_MAX) {
            let Some(action) = request.accept(read_action(&request)) else { continue };
            writes.push((
                WriteRequest { table, write: action.into(), shows_item_on_failure: false },
                request.json(),
            ));
        }
    }
    writes
}

fn read_action(request: &Field<'_>) -> Result<WriteAction, ApiError> {
    request.object(|fields| match (fields.optional("PutRequest"), fields.optional("DeleteRequest")) {
        (Some(put), None) => Ok(WriteAction::Put(put.object(|fields| fields.required("Item").item()))),
        (None, Some(delete)) => {
            Ok(WriteAction::Delete(delete.object(|fields| fields.required("Key").item())))
        }
        _ => Err(ApiError::validation(
            "A WriteRequest must contain exactly one of PutRequest and DeleteRequest",
        )),
    })
}

fn check_count(operation: &str, count: usize, max: usize) -> Result<(), ApiError> {
    match count {
        0 => Err(ApiError::validation(format!("The requestItems parameter is required for {operation}"))),
        _ if count > max => {
            Err(ApiError::validation(format!("Too many items requested for the {operation} call")))
        }
        _ => Ok(()),
    }
}

/// Appends to a list, or starts one.
fn push(list: &mut Value, member: Value) {
    match list {
        Value::Array(members) => members.push(member),
        _ => *list = Value::Array(vec![member]),
    }
}
