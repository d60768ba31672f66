//! Reads and checks the keys, indexes and stream of a CreateTable or UpdateTable request. Pure.

use super::settings::Throughput;
use crate::{
    error::ApiError,
    reader::{Field, Fields},
};
use rondel_dynamodb::{
    IndexProjection, IndexScope, KeyAttribute, KeySchema, KeyType, SecondaryIndex, StreamView, TableSchema,
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const GLOBAL_INDEXES_MAX: usize = 20;
pub(super) const LOCAL_INDEXES_MAX: usize = 5;
/// The most attributes in the partition key, and in the sort key, of a global index.
const GLOBAL_KEY_PART_MAX: usize = 4;
const KEY_ATTRIBUTES_MAX: usize = 2 + LOCAL_INDEXES_MAX + GLOBAL_INDEXES_MAX * 2 * GLOBAL_KEY_PART_MAX;
/// The most `NonKeyAttributes` of all indexes together.
const PROJECTED_MAX: usize = 100;
const VIEWS: [StreamView; 4] =
    [StreamView::NewImage, StreamView::OldImage, StreamView::NewAndOldImages, StreamView::KeysOnly];

/// A request's `AttributeDefinitions`.
pub(super) type AttributeTypes<'a> = BTreeMap<&'a str, KeyType>;

/// An index that a request creates.
pub(super) struct NewIndex {
    pub(super) index: SecondaryIndex,
    pub(super) throughput: Throughput,
}

pub(super) fn read_attribute_types<'a>(list: &Field<'a>) -> AttributeTypes<'a> {
    let mut types = AttributeTypes::new();
    for member in list.list(0..=KEY_ATTRIBUTES_MAX) {
        member.object(|fields| {
            let name = fields.required("AttributeName").length(1..=255).string();
            let kind = match fields.required("AttributeType").one_of(&["B", "N", "S"]) {
                "B" => KeyType::Binary,
                "N" => KeyType::Number,
                _ => KeyType::String,
            };
            if types.insert(name, kind).is_some() {
                fields.refuse(ApiError::validation("Cannot have two attributes with the same name"));
            }
        });
    }
    types
}

/// Reads a `KeySchema` with up to `part_max` attributes in each of its two parts.
pub(super) fn read_keys(list: &Field<'_>, types: &AttributeTypes<'_>, part_max: usize) -> KeySchema {
    let elements = list.list(1..=KEY_ATTRIBUTES_MAX).map(|member| {
        member.object(|fields| {
            let name = fields.required("AttributeName").length(1..=255).string();
            (name, fields.required("KeyType").one_of(&["HASH", "RANGE"]))
        })
    });
    let elements: Vec<_> = elements.collect();

    if elements.len() > 2 * part_max {
        let shown: Vec<_> = elements
            .iter()
            .map(|(name, role)| format!("KeySchemaElement(attributeName={name}, keyType={role})"))
            .collect();
        let constraint = format!("Member must have length less than or equal to {}", 2 * part_max);
        list.violate_as(&format!("[{}]", shown.join(", ")), &constraint);
    }
    list.accept(resolve_keys(&elements, types, part_max))
        .unwrap_or(KeySchema { partition: Vec::new(), sort: Vec::new() })
}

pub(super) fn read_index(field: &Field<'_>, types: &AttributeTypes<'_>, scope: IndexScope) -> NewIndex {
    let is_local = scope == IndexScope::Local;
    field.object(|fields| {
        let name = fields.required("IndexName").name();
        let keys =
            read_keys(&fields.required("KeySchema"), types, if is_local { 1 } else { GLOBAL_KEY_PART_MAX });
        let projection = fields.required("Projection").object(read_projection);
        let throughput = if is_local { Throughput::default() } else { Throughput::read(fields) };
        NewIndex { index: SecondaryIndex::new(name.into(), keys, scope, projection), throughput }
    })
}

/// Reads a `StreamSpecification`, and returns `None` if it disables the stream.
pub(super) fn read_stream(fields: &mut Fields<'_>) -> Option<StreamView> {
    let is_enabled = fields.required("StreamEnabled").boolean();
    let name = fields.one_of("StreamViewType", &VIEWS.map(view_name));
    if is_enabled && name.is_none() {
        fields.refuse(ApiError::invalid_parameter("StreamViewType is required when StreamEnabled is true"));
    }
    VIEWS.into_iter().find(|view| is_enabled && name == Some(view_name(*view)))
}

pub(crate) fn view_name(view: StreamView) -> &'static str {
    match view {
        StreamView::KeysOnly => "KEYS_ONLY",
        StreamView::NewImage => "NEW_IMAGE",
        StreamView::OldImage => "OLD_IMAGE",
        StreamView::NewAndOldImages => "NEW_AND_OLD_IMAGES",
    }
}

/// Returns the key attributes of a table and of its indexes, with repetitions.
pub(super) fn key_attributes(schema: &TableSchema) -> impl Iterator<Item = &KeyAttribute> {
    schema.keys.attributes().chain(schema.indexes.iter().flat_map(|index| index.keys.attributes()))
}

/// Checks the indexes against the table and against each other.
pub(super) fn check_indexes(schema: &TableSchema) -> Result<(), ApiError> {
    let mut names = BTreeSet::new();
    let mut projected = 0;
    for index in &schema.indexes {
        if !index.is_global() {
            check_local_index(&schema.keys, index)?;
        }
        if !names.insert(&index.name) {
            return Err(ApiError::invalid_parameter(format!("Duplicate index name: {}", index.name)));
        }
        if let IndexProjection::Include(attributes) = &index.projection {
            projected += attributes.len();
        }
    }

    if projected > PROJECTED_MAX {
        return Err(ApiError::invalid_parameter(format!(
            "Number of projected attributes in all indexes exceeds limit of {PROJECTED_MAX}"
        )));
    }
    if schema.indexes.iter().filter(|index| index.is_global()).count() > GLOBAL_INDEXES_MAX {
        let message = format!("A table can have at most {GLOBAL_INDEXES_MAX} global secondary indexes");
        return Err(ApiError::new("LimitExceededException", message));
    }
    Ok(())
}

fn check_local_index(table: &KeySchema, index: &SecondaryIndex) -> Result<(), ApiError> {
    let name = &index.name;
    let why = if table.sort.is_empty() {
        "Table KeySchema does not have a range key, which is required when specifying a LocalSecondaryIndex"
            .into()
    } else if index.keys.sort.is_empty() {
        format!("Index KeySchema does not have a range key for index: {name}")
    } else if index.keys.partition != table.partition {
        format!(
            "Index KeySchema does not have the same leading hash key as table KeySchema for index: {name}"
        )
    } else {
        return Ok(());
    };
    Err(ApiError::invalid_parameter(why))
}

/// Each of `elements` is a name, and `HASH` or `RANGE`.
fn resolve_keys(
    elements: &[(&str, &str)],
    types: &AttributeTypes<'_>,
    part_max: usize,
) -> Result<KeySchema, ApiError> {
    let invalid = |why: &str| ApiError::validation(format!("Invalid KeySchema: {why}"));
    if elements.len() > types.len() {
        return Err(invalid("Some index key attribute have no definition"));
    }

    let mut keys = KeySchema { partition: Vec::new(), sort: Vec::new() };
    for &(name, role) in elements {
        let Some(&kind) = types.get(name) else {
            return Err(ApiError::invalid_parameter(format!(
                "Some index key attributes are not defined in AttributeDefinitions. Keys: [{name}]"
            )));
        };
        if keys.attributes().any(|key| key.name == name) {
            return Err(invalid("Two elements have the same name"));
        }

        let part = match role {
            "HASH" if keys.sort.is_empty() => &mut keys.partition,
            "RANGE" if !keys.partition.is_empty() => &mut keys.sort,
            _ => return Err(invalid("The HASH key must come before the RANGE key")),
        };
        if part.len() == part_max {
            return Err(invalid(&format!("The number of {role} elements exceeds {part_max}")));
        }
        part.push(KeyAttribute { name: name.into(), kind });
    }
    Ok(keys)
}

fn read_projection(fields: &mut Fields<'_>) -> IndexProjection {
    let kind = fields.required("ProjectionType").one_of(&["ALL", "INCLUDE", "KEYS_ONLY"]);
    let names: Option<Vec<String>> = fields.optional("NonKeyAttributes").map(|list| {
        list.list(1..=PROJECTED_MAX).map(|name| name.length(1..=255).string().to_owned()).collect()
    });
    let mut seen = BTreeSet::new();
    if let Some(name) = names.iter().flatten().find(|name| !seen.insert(*name)) {
        fields.refuse(ApiError::invalid_parameter(format!("Duplicate value in NonKeyAttributes: {name}")));
    }

    match (kind, names) {
        ("ALL", None) => IndexProjection::All,
        ("KEYS_ONLY", None) => IndexProjection::KeysOnly,
        ("INCLUDE", Some(names)) => IndexProjection::Include(names),
        (_, names) => {
            let state = if names.is_some() { "specified" } else { "not specified" };
            fields.refuse(ApiError::invalid_parameter(format!(
                "ProjectionType is {kind}, but NonKeyAttributes is {state}"
            )));
            IndexProjection::All
        }
    }
}
