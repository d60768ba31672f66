//! Reads an UpdateTable request, and applies it to a definition. Pure.

use super::{
    schema::{self, AttributeTypes, GLOBAL_INDEXES_MAX, NewIndex},
    settings::{SettingsChange, TableSettings, Throughput},
};
use crate::{
    error::ApiError,
    operations::tags,
    reader::{Fields, read_request},
};
use rondel_dynamodb::{IndexScope, StreamView, TableDefinition};
use serde_json::Value;

/// An UpdateTable request.
pub(super) struct TableUpdate<'a> {
    /// The table's name or ARN.
    pub(super) table: &'a str,
    types: AttributeTypes<'a>,
    indexes: Vec<IndexUpdate<'a>>,
    settings: SettingsChange,
    /// `Some(None)` disables the stream.
    stream: Option<Option<StreamView>>,
    is_protected: Option<bool>,
}

enum IndexUpdate<'a> {
    Create(NewIndex),
    Update(&'a str, Throughput),
    Delete(&'a str),
}

impl<'a> TableUpdate<'a> {
    pub(super) fn read(body: &'a Value) -> Result<Self, ApiError> {
        let update = read_request(body, |fields| {
            let table = fields.table_name();
            let types = fields
                .optional("AttributeDefinitions")
                .map(|list| schema::read_attribute_types(&list))
                .unwrap_or_default();
            let members = fields
                .optional("GlobalSecondaryIndexUpdates")
                .into_iter()
                .flat_map(|list| list.list(0..=2 * GLOBAL_INDEXES_MAX));
            Self {
                table,
                indexes: members
                    .filter_map(|member| member.object(|fields| IndexUpdate::read(fields, &types)))
                    .collect(),
                types,
                settings: SettingsChange::read(fields),
                stream: fields.optional("StreamSpecification").map(|field| field.object(schema::read_stream)),
                is_protected: fields.boolean("DeletionProtectionEnabled"),
            }
        })?;

        let is_change = |value: &Value| value.as_array().is_none_or(|list| !list.is_empty());
        if body
            .as_object()
            .is_some_and(|fields| fields.values().filter(|value| is_change(value)).count() == 1)
        {
            return Err(ApiError::validation(
                "At least one parameter of UpdateTable besides TableName is required",
            ));
        }
        Ok(update)
    }

    /// After an error, the caller must discard `definition`.
    pub(super) fn apply(&self, definition: &mut TableDefinition) -> Result<(), ApiError> {
        let before = definition.clone();
        let mut settings = TableSettings::of(definition);
        settings.apply(&self.settings)?;
        for update in &self.indexes {
            update.apply(definition, &mut settings)?;
        }
        definition.settings = settings.encode()?;
        definition.is_protected = self.is_protected.unwrap_or(definition.is_protected);

        definition.schema.stream = match (self.stream, definition.schema.stream) {
            (Some(Some(_)), Some(_)) => {
                return Err(ApiError::validation("Table already has an enabled stream"));
            }
            (Some(None), None) => return Err(ApiError::validation("Table has no stream to disable")),
            (requested, current) => requested.unwrap_or(current),
        };

        schema::check_indexes(&definition.schema)?;
        for key in schema::key_attributes(&definition.schema) {
            if self.types.get(key.name.as_str()).is_some_and(|kind| *kind != key.kind) {
                return Err(ApiError::invalid_parameter(format!(
                    "Cannot change the type of the key attribute {}",
                    key.name
                )));
            }
        }
        if self.settings.throughput.is_provisioned() && *definition == before {
            return Err(ApiError::validation(
                "The provisioned throughput for the table will not change. The requested value equals the current value.",
            ));
        }
        Ok(())
    }
}

impl<'a> IndexUpdate<'a> {
    fn read(fields: &mut Fields<'a>, types: &AttributeTypes<'_>) -> Option<Self> {
        let name = |fields: &mut Fields<'a>| fields.required("IndexName").name();
        match ["Create", "Update", "Delete"].map(|action| fields.optional(action)) {
            [Some(create), None, None] => {
                Some(Self::Create(schema::read_index(&create, types, IndexScope::Global)))
            }
            [None, Some(update), None] => {
                Some(update.object(|fields| Self::Update(name(fields), Throughput::read(fields))))
            }
            [None, None, Some(delete)] => Some(Self::Delete(delete.object(name))),
            _ => {
                fields.refuse(ApiError::invalid_parameter(
                    "A GlobalSecondaryIndexUpdate needs exactly one of Create, Update and Delete",
                ));
                None
            }
        }
    }

    fn apply(&self, definition: &mut TableDefinition, settings: &mut TableSettings) -> Result<(), ApiError> {
        let missing = |name: &str| {
            ApiError::new("ResourceNotFoundException", format!("Requested resource not found: Index: {name}"))
        };
        match self {
            Self::Create(NewIndex { index, throughput }) => {
                if definition.schema.index(&index.name).is_some() {
                    return Err(ApiError::validation("Attempting to create an index which already exists"));
                }

                let mut index = index.clone();
                if tags::spread_names(&definition.tags).any(|name| name == index.name) {
                    index.scope = IndexScope::GlobalSpread;
                }
                settings.indexes.insert(index.name.clone(), throughput.clone());
                definition.schema.indexes.push(index);
            }
            Self::Update(name, throughput) => {
                settings.indexes.get_mut(*name).ok_or_else(|| missing(name))?.merge(throughput)
            }
            Self::Delete(name) => {
                settings.indexes.remove(*name).ok_or_else(|| missing(name))?;
                definition.schema.indexes.retain(|index| index.name != *name);
            }
        }
        Ok(())
    }
}
