//! `GetItem`, `PutItem`, `UpdateItem` and `DeleteItem`, and the write that batches and transactions share with them.

use super::{
    capacity::CapacityReport,
    expressions::{Clause, Expressions},
};
use crate::{
    context::{ApiContext, TableAccess},
    document::Document,
    error::{ALREADY_APPLIED, ApiError},
    reader::{Fields, read_request},
};
use rondel_core::proto::boxed;
use rondel_dynamodb::{EncodedWrite, ItemWrite, Table, WriteAction, model::EncodedItem};
use serde_json::Value;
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
pub(crate) async fn get_item(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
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
    let item = cx.store().get_encoded(&table, &key).await?;
    report.add_read(&table, None, item.as_slice(), is_consistent);
    Ok(report.attach(Document::object().with_some("Item", item.map(|item| expressions.project(&item)))))
}

pub(crate) async fn put_item(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
    write_item(cx, body, WriteKind::Put).await
}

pub(crate) async fn update_item(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
    write_item(cx, body, WriteKind::Update).await
}

pub(crate) async fn delete_item(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
    write_item(cx, body, WriteKind::Delete).await
}

#[boxed]
async fn write_item(cx: &ApiContext, body: &Value, kind: WriteKind) -> Result<Document, ApiError> {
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
    let written = cx.store().attempt_encoded(&table, &request.write).await.map_err(|mut error| {
        error.items.retain(|_| request.shows_item_on_failure);
        error
    })?;

    let action = &request.write.action;
    report.add_write(&table, action, &written);
    let attributes = match written.is_repeated {
        true => returned_again(returns, action, written.new)?,
        false => returned(returns, action, written),
    };
    let attributes = attributes.filter(|attributes| !attributes.is_empty());
    Ok(report.attach(Document::object().with_some("Attributes", attributes.as_ref())))
}

/// Returns the attributes that `ReturnValues` asks for.
fn returned(returns: &str, action: &WriteAction, written: EncodedWrite) -> Option<EncodedItem> {
    let (key, update) = match (returns, action) {
        ("ALL_OLD", _) => return written.old,
        ("ALL_NEW", _) => return written.new,
        ("UPDATED_OLD" | "UPDATED_NEW", WriteAction::Update(key, update)) => (key, update),
        _ => return None,
    };

    let old = written.old.map(|old| old.decode_only(|name| update.mentions(name)));
    let attributes = match returns {
        "UPDATED_OLD" => update.updated_old(&old?),
        _ => update.updated_new(old.as_ref().unwrap_or(key)),
    };
    Some(EncodedItem::from(&attributes))
}

/// As [`returned`], for an update that an earlier attempt has applied.
fn returned_again(
    returns: &str,
    action: &WriteAction,
    new: Option<EncodedItem>,
) -> Result<Option<EncodedItem>, ApiError> {
    let attributes = match (returns, action) {
        ("NONE", _) => return Ok(None),
        ("ALL_NEW", _) => new,
        ("UPDATED_NEW", WriteAction::Update(_, update)) => {
            let updated =
                new.and_then(|new| update.updated_in(&new.decode_only(|name| update.touches(name))));
            updated.as_ref().map(EncodedItem::from)
        }
        _ => None,
    };
    attributes.map(Some).ok_or_else(|| ApiError::new(ALREADY_APPLIED, RETURN_VALUES_GONE))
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

        // Conditions reveal an item too, one comparison at a time. So do the errors of an update that computes with it.
        let computes =
            matches!(&self.write.action, WriteAction::Update(_, update) if update.depends_on_item());
        if self.write.returns_items || self.write.condition.is_some() || computes {
            cx.authorize(&table, &[TableAccess::Get])?;
        }
        if matches!(access, TableAccess::Put) {
            cx.check_room(&table)?;
        }

        self.write.returns_items |= report.wants_capacity && cx.may(&table, TableAccess::Get);
        Ok(table)
    }
}
