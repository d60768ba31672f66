//! `GetItem`, `PutItem`, `UpdateItem` and `DeleteItem`, and the write that batches and transactions share with them.

use super::{
    capacity::CapacityReport,
    expressions::{Clause, Expressions},
};
use crate::{
    context::{ApiContext, TableAccess},
    error::ApiError,
    reader::{Fields, read_request},
};
use rondel_core::proto::boxed;
use rondel_dynamodb::{ItemWrite, Table, TableError, WriteAction, WriteOutcome, WrittenItem, model};
use serde_json::{Value, json};
use std::sync::Arc;

const RETURN_VALUES: &[&str] = &["ALL_NEW", "UPDATED_OLD", "ALL_OLD", "NONE", "UPDATED_NEW"];
const RETURN_VALUES_GONE: &str =
    "an earlier attempt of this request has updated the item, and its return values are no longer known";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteKind {
    Put,
    Update,
    Delete,
    Check,
}

/// A write whose table has not been looked up yet.
pub(super) struct WriteRequest<'a> {
    pub(super) table: &'a str,
    pub(super) write: ItemWrite,
    /// Whether a failed condition shows the item. The store also returns it when only its size is needed.
    pub(super) shows_item_on_failure: bool,
}

#[boxed]
pub(crate) async fn get_item(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let (name, mut report, key, is_consistent, expressions) = read_request(body, |fields| {
        (
            fields.table_name(),
            CapacityReport::for_reads(fields),
            fields.required("Key").item(),
            fields.boolean("ConsistentRead").unwrap_or(false),
            Expressions::read_with_legacy(fields, &[Clause::Projection]),
        )
    })?;

    let table = cx.table(name, &[TableAccess::Get]).await?;
    let item = cx.store().get_item(&table, &key).await?;
    report.add_read(&table, None, item.as_slice(), is_consistent);
    Ok(report.attach(item.iter().map(|item| ("Item", expressions.project(item))).collect()))
}

pub(crate) async fn put_item(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    write_item(cx, body, WriteKind::Put).await
}

pub(crate) async fn update_item(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    write_item(cx, body, WriteKind::Update).await
}

pub(crate) async fn delete_item(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    write_item(cx, body, WriteKind::Delete).await
}

#[boxed]
async fn write_item(cx: &ApiContext, body: &Value, kind: WriteKind) -> Result<Value, ApiError> {
    let (mut request, mut report, returns) = read_request(body, |fields| {
        (
            WriteRequest::read(fields, kind, Expressions::read_with_legacy),
            CapacityReport::for_writes(fields),
            fields.one_of("ReturnValues", RETURN_VALUES).unwrap_or("NONE"),
        )
    })?;
    if kind != WriteKind::Update && !matches!(returns, "NONE" | "ALL_OLD") {
        return Err(ApiError::validation("ReturnValues can only be ALL_OLD or NONE"));
    }

    request.write.returns_items |= returns != "NONE";
    let table = request.prepare(cx, &report).await?;
    let outcome = cx.store().attempt_write(&table, &request.write).await.map_err(|error| match error {
        TableError::ConditionFailed(_) if !request.shows_item_on_failure => TableError::ConditionFailed(None),
        other => other,
    })?;

    let action = &request.write.action;
    let attributes = match outcome {
        WriteOutcome::Written(written) => {
            report.add_write(&table, action, &written);
            returned(returns, action, written)
        }
        WriteOutcome::Repeated(new) => {
            report.add_write(&table, action, &WrittenItem { old: new.clone(), new: new.clone() });
            returned_again(returns, action, new)?
        }
    };
    let mut response = json!({});
    if let Some(attributes) = attributes.filter(|attributes| !attributes.is_empty()) {
        response["Attributes"] = model::item_to_json(&attributes);
    }
    Ok(report.attach(response))
}

/// Returns the attributes that `ReturnValues` asks for.
fn returned(returns: &str, action: &WriteAction, written: WrittenItem) -> Option<model::Item> {
    match (returns, action) {
        ("ALL_OLD", _) => written.old,
        ("ALL_NEW", _) => written.new,
        ("UPDATED_OLD", WriteAction::Update(_, update)) => written.old.map(|old| update.updated_old(&old)),
        ("UPDATED_NEW", WriteAction::Update(key, update)) => {
            Some(update.updated_new(written.old.as_ref().unwrap_or(key)))
        }
        _ => None,
    }
}

/// As [`returned`], for an update that an earlier attempt has applied.
fn returned_again(
    returns: &str,
    action: &WriteAction,
    new: Option<model::Item>,
) -> Result<Option<model::Item>, ApiError> {
    let attributes = match (returns, action) {
        ("NONE", _) => return Ok(None),
        ("ALL_NEW", _) => new,
        ("UPDATED_NEW", WriteAction::Update(_, update)) => new.and_then(|new| update.updated_in(&new)),
        _ => None,
    };
    attributes.map(Some).ok_or_else(|| ApiError::internal(RETURN_VALUES_GONE.into()))
}

impl<'a> WriteRequest<'a> {
    pub(super) fn read(
        fields: &mut Fields<'a>,
        kind: WriteKind,
        read_expressions: fn(&mut Fields<'_>, &[Clause]) -> Expressions,
    ) -> Self {
        let table = fields.table_name();
        let item = fields.required(if kind == WriteKind::Put { "Item" } else { "Key" }).item();
        let shows_item_on_failure =
            fields.one_of("ReturnValuesOnConditionCheckFailure", &["ALL_OLD", "NONE"]) == Some("ALL_OLD");
        let clauses: &[_] = if kind == WriteKind::Update {
            &[Clause::Update, Clause::Condition]
        } else {
            &[Clause::Condition]
        };
        let Expressions { update, condition, .. } = read_expressions(fields, clauses);

        let action = match kind {
            WriteKind::Put => WriteAction::Put(item),
            WriteKind::Update => WriteAction::Update(item, update),
            WriteKind::Delete => WriteAction::Delete(item),
            WriteKind::Check => WriteAction::Check(item),
        };
        Self {
            table,
            write: ItemWrite { action, condition, returns_items: shows_item_on_failure },
            shows_item_on_failure,
        }
    }

    /// Returns the table if permissions and quotas allow the write, and makes the write return what `report` needs.
    #[boxed]
    pub(super) async fn prepare(
        &mut self,
        cx: &ApiContext,
        report: &CapacityReport,
    ) -> Result<Arc<Table>, ApiError> {
        let access = match self.write.action {
            WriteAction::Put(_) | WriteAction::Restore(_) | WriteAction::Update(..) => TableAccess::Put,
            WriteAction::Delete(_) => TableAccess::Delete,
            WriteAction::Check(_) => TableAccess::Get,
        };
        let table = cx.table(self.table, &[access]).await?;

        // Conditions reveal an item too, one comparison at a time.
        if self.write.returns_items || self.write.condition.is_some() {
            cx.authorize(&table, &[TableAccess::Get])?;
        }
        if matches!(access, TableAccess::Put) {
            cx.check_room(&table)?;
        }

        self.write.returns_items |= report.wants_capacity;
        Ok(table)
    }
}
