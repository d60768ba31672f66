//! Computes `ConsumedCapacity` and `ItemCollectionMetrics` from the items of a request. Nothing enforces them.

use crate::{document::Document, reader::Fields};
use rondel_dynamodb::{
    EncodedWrite, IndexProjection, SecondaryIndex, Table, WriteAction,
    model::{self, EncodedItem},
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const READ_UNIT_BYTES: usize = 4096;
const WRITE_UNIT_BYTES: usize = 1024;

/// What a request has consumed, as far as it has asked to be told.
#[derive(Default)]
pub(super) struct CapacityReport {
    pub(super) wants_capacity: bool,
    wants_indexes: bool,
    wants_collections: bool,
    /// The member in which a transaction repeats its units.
    transaction_member: Option<&'static str>,
    tables: BTreeMap<String, TableUnits>,
    collections: BTreeMap<String, Vec<Value>>,
}

#[derive(Default)]
struct TableUnits {
    table: f64,
    /// By whether the index is global, and by its name.
    indexes: BTreeMap<(bool, String), f64>,
}

impl CapacityReport {
    pub(super) fn for_reads(fields: &mut Fields<'_>) -> Self {
        let detail = fields.one_of("ReturnConsumedCapacity", &["INDEXES", "TOTAL", "NONE"]).unwrap_or("NONE");
        Self { wants_capacity: detail != "NONE", wants_indexes: detail == "INDEXES", ..Self::default() }
    }

    pub(super) fn for_writes(fields: &mut Fields<'_>) -> Self {
        let report = Self::for_reads(fields);
        Self {
            wants_collections: fields.one_of("ReturnItemCollectionMetrics", &["SIZE", "NONE"])
                == Some("SIZE"),
            ..report
        }
    }

    /// Doubles the units of tables, and also reports all units as `member`.
    pub(super) fn in_transaction(self, member: &'static str) -> Self {
        Self { transaction_member: Some(member), ..self }
    }

    /// Counts one read, which has found `items`.
    pub(super) fn add_read(
        &mut self,
        table: &Table,
        index: Option<&SecondaryIndex>,
        items: &[EncodedItem],
        is_consistent: bool,
    ) {
        if self.wants_capacity {
            let size =
                |item: &EncodedItem| index.map_or(item.size(), |index| entry_of(table, index, item).size());
            let units = units(items.iter().map(size).sum(), READ_UNIT_BYTES);
            self.add(table, index, if is_consistent { units } else { units / 2.0 });
        }
    }

    /// Counts a write. One that has not returned its items counts as the insertion of what its request has.
    pub(super) fn add_write(&mut self, table: &Table, action: &WriteAction, written: &EncodedWrite) {
        self.add_collection(table, action);
        if !self.wants_capacity {
            return;
        }

        let put = match (action, &written.new) {
            (WriteAction::Put(item), None) => Some(EncodedItem::from(item)),
            _ => None,
        };
        let new = written.new.as_ref().or(put.as_ref());
        let old = if written.is_repeated { new } else { written.old.as_ref() };

        let bytes = old.into_iter().chain(new).map(EncodedItem::size).max().unwrap_or(0);
        self.add(table, None, units(bytes, WRITE_UNIT_BYTES));
        for index in &table.schema().indexes {
            self.add(table, Some(index), index_write_units(table, index, [old, new]));
        }
    }

    /// Notes the item collection of a write. Only tables with a local index report theirs.
    fn add_collection(&mut self, table: &Table, action: &WriteAction) {
        let (WriteAction::Put(item) | WriteAction::Update(item, _) | WriteAction::Delete(item)) = action
        else {
            return;
        };
        let schema = table.schema();
        if !self.wants_collections || schema.indexes.iter().all(SecondaryIndex::is_global) {
            return;
        }

        let mut key = schema.keys.extract(item);
        key.retain(|name, _| schema.keys.partition.iter().any(|attribute| attribute.name == *name));
        let collection =
            json!({ "ItemCollectionKey": model::item_to_json(&key), "SizeEstimateRangeGB": [0.0, 1.0] });
        let collections = self.collections.entry(table.name().into()).or_default();
        if !collections.contains(&collection) {
            collections.push(collection);
        }
    }

    /// Completes the response of an operation on one table.
    pub(super) fn attach(self, response: Document) -> Document {
        let consumed = self.tables.first_key_value().map(|(name, units)| self.table_to_json(name, units));
        let collection = self.collections.into_values().flatten().next();
        response.with_some("ConsumedCapacity", consumed).with_some("ItemCollectionMetrics", collection)
    }

    /// Completes the response of a batch or a transaction.
    pub(super) fn attach_by_table(self, response: Document) -> Document {
        let consumed = self.tables.iter().map(|(name, units)| self.table_to_json(name, units));
        let consumed = self.wants_capacity.then(|| Value::from_iter(consumed));
        let collections = self.wants_collections.then(|| Value::from_iter(self.collections));
        response.with_some("ConsumedCapacity", consumed).with_some("ItemCollectionMetrics", collections)
    }

    fn add(&mut self, table: &Table, index: Option<&SecondaryIndex>, units: f64) {
        let total = self.tables.entry(table.name().into()).or_default();
        match index {
            None => total.table += if self.transaction_member.is_some() { 2.0 * units } else { units },
            Some(index) => {
                *total.indexes.entry((index.is_global(), index.name.clone())).or_default() += units
            }
        }
    }

    fn table_to_json(&self, name: &str, units: &TableUnits) -> Value {
        let capacity = |units: f64| -> Value {
            ["CapacityUnits"]
                .into_iter()
                .chain(self.transaction_member)
                .map(|member| (member, units))
                .collect()
        };
        let mut consumed = capacity(units.table + units.indexes.values().sum::<f64>());
        consumed["TableName"] = name.into();

        if self.wants_indexes {
            consumed["Table"] = capacity(units.table);
            for ((is_global, index), units) in units.indexes.iter().filter(|(_, units)| **units > 0.0) {
                let scope = if *is_global { "GlobalSecondaryIndexes" } else { "LocalSecondaryIndexes" };
                consumed[scope][index] = capacity(*units);
            }
        }
        consumed
    }
}

/// Whether the entries of an index have the attribute with this name.
pub(super) fn is_projected(table: &Table, index: &SecondaryIndex, name: &str) -> bool {
    match &index.projection {
        IndexProjection::All => true,
        IndexProjection::Include(names) if names.iter().any(|included| included == name) => true,
        _ => table.schema().keys.attributes().chain(index.keys.attributes()).any(|key| key.name == name),
    }
}

/// An entry whose key changes is deleted and put again, and one that does not change costs nothing.
fn index_write_units(table: &Table, index: &SecondaryIndex, items: [Option<&EncodedItem>; 2]) -> f64 {
    let cost = |entry: &EncodedItem| units(entry.size(), WRITE_UNIT_BYTES);
    let entries = items.map(|item| {
        let key = item?.decode_only(|name| index.keys.has(name));
        index.keys.check_item(&key).ok()?;
        Some((key, entry_of(table, index, item?)))
    });
    match entries {
        [Some(old), Some(new)] if old == new => 0.0,
        [Some((old_key, old)), Some((new_key, new))] if old_key == new_key => cost(&old).max(cost(&new)),
        entries => entries.iter().flatten().map(|(_, entry)| cost(entry)).sum(),
    }
}

/// Returns the attributes of an item that an index has.
pub(super) fn entry_of(table: &Table, index: &SecondaryIndex, item: &EncodedItem) -> EncodedItem {
    item.only(|name| is_projected(table, index, name))
}

fn units(bytes: usize, unit_bytes: usize) -> f64 {
    bytes.div_ceil(unit_bytes).max(1) as f64
}
