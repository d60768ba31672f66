//! Turns a CreateTable request into a definition. Pure.

use super::{
    schema::{self, GLOBAL_INDEXES_MAX, LOCAL_INDEXES_MAX, NewIndex},
    settings::{SettingsChange, TableSettings},
};
use crate::{
    error::ApiError,
    operations::tags::{self, SPREAD_TAG},
    reader::{Fields, read_request},
};
use rondel_dynamodb::{IndexScope, TableDefinition, TableOwner, TableSchema};
use serde_json::Value;

/// Returns the requested definition, whose name may still be an ARN.
pub(super) fn read_definition(body: &Value, owner: TableOwner) -> Result<TableDefinition, ApiError> {
    if body["TableName"].is_null() {
        return Err(ApiError::validation(
            "The parameter 'TableName' is required but was not present in the request",
        ));
    }

    read_request(body, |fields| {
        let name = fields.table_name().into();
        let mut change = SettingsChange::read(fields);
        change.is_provisioned.get_or_insert(true);
        let mut settings = TableSettings::default();
        fields.accept(settings.apply(&change));

        TableDefinition {
            name,
            owner,
            schema: read_schema(fields, &mut settings),
            tags: fields.optional("Tags").map(|list| tags::read_tags(&list)).unwrap_or_default(),
            is_protected: fields.boolean("DeletionProtectionEnabled").unwrap_or_default(),
            settings: fields.accept(settings.encode()).unwrap_or_default(),
        }
    })
}

/// Spreads the table and the global indexes that [`SPREAD_TAG`] names.
pub(super) fn place(definition: &mut TableDefinition) -> Result<(), ApiError> {
    for name in tags::spread_names(&definition.tags) {
        let is_table = name == definition.name;
        definition.schema.is_spread |= is_table;

        match definition.schema.indexes.iter_mut().find(|index| index.name == name && index.is_global()) {
            Some(index) => index.scope = IndexScope::GlobalSpread,
            None if is_table => {}
            None => {
                return Err(ApiError::validation(format!(
                    "The tag {SPREAD_TAG} names '{name}', which is neither the table nor one of its global indexes"
                )));
            }
        }
    }
    Ok(())
}

/// Also adds the throughput of each global index to `settings`.
fn read_schema(fields: &mut Fields<'_>, settings: &mut TableSettings) -> TableSchema {
    let types = schema::read_attribute_types(&fields.required("AttributeDefinitions"));
    let mut table = TableSchema::new(schema::read_keys(&fields.required("KeySchema"), &types, 1));
    table.stream = fields.optional("StreamSpecification").and_then(|field| field.object(schema::read_stream));

    if let Some(list) = fields.optional("LocalSecondaryIndexes") {
        let members = list.list(1..=LOCAL_INDEXES_MAX);
        table
            .indexes
            .extend(members.map(|member| schema::read_index(&member, &types, IndexScope::Local).index));
    }
    if let Some(list) = fields.optional("GlobalSecondaryIndexes") {
        for member in list.list(1..=GLOBAL_INDEXES_MAX) {
            let NewIndex { index, throughput } = schema::read_index(&member, &types, IndexScope::Global);
            settings.indexes.insert(index.name.clone(), throughput);
            table.indexes.push(index);
        }
    }

    fields.accept(schema::check_indexes(&table));
    if let Some(unused) =
        types.keys().find(|name| schema::key_attributes(&table).all(|key| key.name != **name))
    {
        fields
            .refuse(ApiError::invalid_parameter(format!("Some AttributeDefinitions are not used: {unused}")));
    }
    table
}
