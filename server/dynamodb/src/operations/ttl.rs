//! UpdateTimeToLive and DescribeTimeToLive.

use crate::{
    context::{ApiContext, TableAccess},
    error::ApiError,
    reader::{Fields, read_request},
};
use rondel_dynamodb::TableDefinition;
use serde_json::{Value, json};

pub(crate) async fn update_time_to_live(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let (name, attribute, is_enabled) = read_request(body, |fields| {
        let name = fields.table_name();
        fields.required("TimeToLiveSpecification").object(|fields| {
            let attribute = fields.required("AttributeName").length(1..=255).string();
            (name, attribute, fields.required("Enabled").boolean())
        })
    })?;
    let table = cx.table(name, &[TableAccess::Administer]).await?;

    cx.store().update_table(&table, |definition| set_ttl(definition, attribute, is_enabled)).await?;
    Ok(json!({ "TimeToLiveSpecification": { "AttributeName": attribute, "Enabled": is_enabled } }))
}

pub(crate) async fn describe_time_to_live(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let name = read_request(body, Fields::table_name)?;
    let table = cx.table(name, &[TableAccess::Describe]).await?;

    let description = match &table.schema().ttl_attribute {
        Some(attribute) => json!({ "TimeToLiveStatus": "ENABLED", "AttributeName": attribute }),
        None => json!({ "TimeToLiveStatus": "DISABLED" }),
    };
    Ok(json!({ "TimeToLiveDescription": description }))
}

fn set_ttl(definition: &mut TableDefinition, attribute: &str, is_enabled: bool) -> Result<(), ApiError> {
    match &definition.schema.ttl_attribute {
        Some(current) if current != attribute => Err(ApiError::validation(format!(
            "TimeToLive is active on a different AttributeName: current AttributeName is {current}"
        ))),
        Some(_) if is_enabled => Err(ApiError::validation("TimeToLive is already enabled")),
        None if !is_enabled => Err(ApiError::validation("TimeToLive is already disabled")),
        _ => {
            definition.schema.ttl_attribute = is_enabled.then(|| attribute.into());
            Ok(())
        }
    }
}
