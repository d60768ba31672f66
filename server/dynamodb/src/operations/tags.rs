//! TagResource, UntagResource and ListTagsOfResource.

use crate::{
    context::{ApiContext, TableAccess},
    document::Document,
    error::ApiError,
    reader::{Field, Fields, read_request},
};
use rondel_dynamodb::{IndexScope, TableDefinition};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Names the table and the global indexes whose item collections are spread over the ring, separated by spaces.
pub(super) const SPREAD_TAG: &str = "rondel:spread";
const TAGS_MAX: usize = 50;

type Tags = BTreeMap<String, String>;

pub(crate) async fn tag_resource(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
    let (arn, tags) = read_request(body, |fields| (read_arn(fields), read_tags(&fields.required("Tags"))))?;
    if tags.is_empty() {
        return Err(ApiError::invalid_parameter("At least one Tag must be provided"));
    }
    let table = cx.table(arn, &[TableAccess::Administer]).await?;

    cx.store().update_table(&table, |definition| add_tags(definition, &tags)).await?;
    Ok(Document::nothing())
}

pub(crate) async fn untag_resource(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
    let (arn, keys) = read_request(body, |fields| {
        let keys = fields.required("TagKeys").list(0..=TAGS_MAX).map(|key| key.length(1..=128).string());
        (read_arn(fields), Vec::from_iter(keys))
    })?;
    let table = cx.table(arn, &[TableAccess::Administer]).await?;

    let remove = |definition: &mut TableDefinition| {
        definition.tags.retain(|key, _| !keys.contains(&key.as_str()));
        Ok::<_, ApiError>(())
    };
    cx.store().update_table(&table, remove).await?;
    Ok(Document::nothing())
}

pub(crate) async fn list_tags_of_resource(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let arn = read_request(body, read_arn)?;
    let table = cx.table(arn, &[TableAccess::Describe]).await?;

    let tags: Value =
        table.definition.tags.iter().map(|(key, value)| json!({ "Key": key, "Value": value })).collect();
    Ok(json!({ "Tags": tags }))
}

pub(super) fn read_tags(list: &Field<'_>) -> Tags {
    let mut tags = Tags::new();
    for member in list.list(0..=TAGS_MAX) {
        member.object(|fields| {
            let key = fields.required("Key").length(1..=128).string();
            let value = fields.required("Value").length(0..=256).string();
            let is_allowed =
                |char: char| char.is_alphanumeric() || char.is_whitespace() || "+-=._:/@".contains(char);
            if !key.chars().chain(value.chars()).all(is_allowed) {
                fields.refuse(ApiError::invalid_parameter(
                    "A tag can only have letters, digits, spaces and + - = . _ : / @",
                ));
            }
            if key.starts_with("rondel:") && key != SPREAD_TAG {
                fields.refuse(ApiError::invalid_parameter(format!(
                    "The only tag with the prefix rondel: is {SPREAD_TAG}"
                )));
            }
            if tags.insert(key.into(), value.into()).is_some() {
                fields.refuse(ApiError::invalid_parameter(format!("Duplicate tag key: {key}")));
            }
        });
    }
    tags
}

pub(super) fn spread_names(tags: &Tags) -> impl Iterator<Item = &str> {
    tags.get(SPREAD_TAG).map_or("", String::as_str).split_whitespace()
}

/// [`SPREAD_TAG`] may name an index that will be added later.
pub(super) fn add_tags(definition: &mut TableDefinition, tags: &Tags) -> Result<(), ApiError> {
    let is_too_late = |name: &&str| match definition.schema.index(name) {
        Some(index) => index.scope != IndexScope::GlobalSpread,
        None => *name == definition.name && !definition.schema.is_spread,
    };
    if let Some(name) = spread_names(tags).find(is_too_late) {
        return Err(ApiError::validation(format!(
            "The tag {SPREAD_TAG} can't spread '{name}', which exists already"
        )));
    }

    definition.tags.extend(tags.clone());
    if definition.tags.len() > TAGS_MAX {
        return Err(ApiError::invalid_parameter(format!("A table can have at most {TAGS_MAX} tags")));
    }
    Ok(())
}

fn read_arn<'a>(fields: &mut Fields<'a>) -> &'a str {
    let arn = fields.required("ResourceArn").length(1..=1283).string();
    if !arn.starts_with("arn:") || arn.matches('/').count() != 1 {
        fields.refuse(ApiError::validation("Invalid TableArn: ResourceArn must be the ARN of a table"));
    }
    arn
}
