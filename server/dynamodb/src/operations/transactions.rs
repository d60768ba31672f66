//! `TransactGetItems` and `TransactWriteItems`.

use super::{
    capacity::CapacityReport,
    expressions::{Clause, Expressions},
    items::{WriteKind, WriteRequest},
};
use crate::{
    context::{ApiContext, TableAccess},
    document::Document,
    error::ApiError,
    reader::{Fields, read_request},
};
use rondel_core::proto::boxed;
use rondel_dynamodb::{CancellationReason, KeyError, TableError, WriteError, model::Item};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const ACTIONS_MAX: usize = 100;
const WRITE_KINDS: [(&str, WriteKind); 4] = [
    ("ConditionCheck", WriteKind::Check),
    ("Put", WriteKind::Put),
    ("Delete", WriteKind::Delete),
    ("Update", WriteKind::Update),
];

#[boxed]
pub(crate) async fn transact_get_items(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
    let (requests, mut report) = read_request(body, |fields| {
        let actions = fields.required("TransactItems").list(1..=ACTIONS_MAX);
        let requests: Vec<_> = actions.map(|action| action.object(read_get)).collect();
        (requests, CapacityReport::for_reads(fields).in_transaction("ReadCapacityUnits"))
    })?;

    let mut reads = Vec::new();
    let mut projections = Vec::new();
    for (name, key, expressions) in requests {
        reads.push((cx.table(name, &[TableAccess::Get]).await?, key));
        projections.push(expressions);
    }
    check_keys(reads.iter().map(|(table, key)| table.item_key(key)).collect())?;
    cx.charge_items(reads.len());

    let items = cx
        .store()
        .transact_get_encoded(&reads)
        .await
        .map_err(|error| ApiError::of_transaction(error.into(), reads.len()))?;
    let mut responses = Vec::new();
    for (((table, _), expressions), item) in reads.iter().zip(projections).zip(items) {
        report.add_read(table, None, item.as_slice(), true);
        responses.push(Document::object().with_some("Item", item.map(|item| expressions.project(&item))));
    }
    Ok(report.attach_by_table(Document::object().with("Responses", Document::from_iter(responses))))
}

#[boxed]
pub(crate) async fn transact_write_items(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
    let (requests, report, token) = read_request(body, |fields| {
        let actions = fields.required("TransactItems").list(1..=ACTIONS_MAX);
        let requests: Vec<_> = actions.filter_map(|action| action.object(read_write)).collect();
        let token = fields.optional("ClientRequestToken").map(|token| token.length(1..=36).string());
        (requests, CapacityReport::for_writes(fields), token)
    })?;

    let mut writes = Vec::new();
    let mut shows_items = Vec::new();
    for mut request in requests {
        shows_items.push(request.shows_item_on_failure);
        writes.push((request.prepare(cx, &report).await?, request.write));
    }
    check_keys(writes.iter().map(|(table, write)| write.validate(table)).collect())?;
    cx.charge_items(writes.len());

    // Each user has tokens of their own.
    let identity = token.map(|token| (format!("{}/{token}", cx.user().id), fingerprint(body)));
    let idempotency = identity.as_ref().map(|(token, hash)| (token.as_bytes(), hash.as_bytes().as_slice()));
    let committed = cx.store().transact_write_encoded(&writes, idempotency).await;
    let written =
        committed.map_err(|error| ApiError::of_transaction(hide_items(error, &shows_items), writes.len()))?;

    // A repeated request only reads its items.
    let mut report =
        report.in_transaction(if written.is_some() { "WriteCapacityUnits" } else { "ReadCapacityUnits" });
    let mut written = written.into_iter().flatten();
    for (table, write) in &writes {
        report.add_write(table, &write.action, &written.next().unwrap_or_default());
    }
    Ok(report.attach_by_table(Document::object()))
}

fn read_get<'a>(action: &mut Fields<'a>) -> (&'a str, Item, Expressions) {
    action.required("Get").object(|fields| {
        (fields.table_name(), fields.required("Key").item(), Expressions::read(fields, &[Clause::Projection]))
    })
}

fn read_write<'a>(action: &mut Fields<'a>) -> Option<WriteRequest<'a>> {
    let present: Vec<_> = WRITE_KINDS.into_iter().filter(|(name, _)| action.has(name)).collect();
    let [(name, kind)] = present[..] else {
        action.refuse(ApiError::validation(
            "TransactItems can only contain one of Check, Put, Update or Delete",
        ));
        return None;
    };

    action.required(name).object(|fields| {
        match kind {
            WriteKind::Check => drop(fields.required("ConditionExpression")),
            WriteKind::Update => drop(fields.required("UpdateExpression")),
            WriteKind::Put | WriteKind::Delete => {}
        }
        Some(WriteRequest::read(fields, kind, Expressions::read))
    })
}

/// Refuses invalid actions, and two on one item. The first key that does not fit its schema is reported as a cancellation.
fn check_keys(keys: Vec<Result<Vec<u8>, TableError>>) -> Result<(), ApiError> {
    let mut seen = BTreeSet::new();
    let mut reasons = Vec::new();
    for key in keys {
        let reason = match key.map(|key| seen.insert(key)) {
            Ok(true) => None,
            Ok(false) => {
                return Err(ApiError::validation(
                    "Transaction request cannot include multiple operations on one item",
                ));
            }
            Err(TableError::Key(
                error @ (KeyError::Mismatch
                | KeyError::Missing(_)
                | KeyError::WrongType(..)
                | KeyError::WrongIndexType(..)),
            )) => reasons.iter().all(Option::is_none).then(|| CancellationReason::Invalid(error.to_string())),
            Err(error) => return Err(error.into()),
        };
        reasons.push(reason);
    }
    if reasons.iter().all(Option::is_none) { Ok(()) } else { Err(TableError::Cancelled(reasons).into()) }
}

/// Removes the items that their actions have not asked for from a cancellation.
fn hide_items(mut error: WriteError, shows_items: &[bool]) -> WriteError {
    for (item, shows_item) in error.items.iter_mut().zip(shows_items) {
        item.take_if(|_| !shows_item);
    }
    error
}

/// Hashes a request regardless of the order of its maps, which can differ each time that a client serializes it.
fn fingerprint(request: &Value) -> blake3::Hash {
    fn add(hasher: &mut blake3::Hasher, value: &Value) {
        match value {
            Value::Object(map) => {
                begin(hasher, b'{', map.len());
                for (name, member) in BTreeMap::from_iter(map) {
                    begin(hasher, b':', name.len()).update(name.as_bytes());
                    add(hasher, member);
                }
            }
            Value::Array(list) => {
                begin(hasher, b'[', list.len());
                list.iter().for_each(|member| add(hasher, member));
            }
            scalar => {
                hasher.update(scalar.to_string().as_bytes()).update(b",");
            }
        }
    }

    fn begin(hasher: &mut blake3::Hasher, tag: u8, len: usize) -> &mut blake3::Hasher {
        hasher.update(&[tag]).update(&(len as u64).to_le_bytes())
    }

    let mut hasher = blake3::Hasher::new();
    add(&mut hasher, request);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fingerprint_ignores_the_order_of_maps_but_not_of_lists() {
        let original = fingerprint(&json!({ "a": ["x", "y"], "b": { "c": true, "d": "1" } }));
        assert_eq!(original, fingerprint(&json!({ "b": { "d": "1", "c": true }, "a": ["x", "y"] })));
        assert_ne!(original, fingerprint(&json!({ "a": ["y", "x"], "b": { "c": true, "d": "1" } })));
        assert_ne!(original, fingerprint(&json!({ "a": ["x", "y"], "b": { "c": true }, "d": "1" })));
    }
}
