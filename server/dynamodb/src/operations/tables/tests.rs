use super::{create, settings::TableSettings, update::TableUpdate};
use crate::{
    error::ApiError,
    operations::tags::{SPREAD_TAG, add_tags},
};
use rondel_dynamodb::{IndexScope, TableDefinition, TableOwner};
use serde_json::Value;

const TABLE: &str = r#""BillingMode": "PAY_PER_REQUEST", "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}]"#;
const ADD_INDEX: &str = r#""AttributeDefinitions": [{"AttributeName": "day", "AttributeType": "N"}],
    "GlobalSecondaryIndexUpdates": [{"Create": {"IndexName": "by-day", "Projection": {"ProjectionType": "ALL"},
        "KeySchema": [{"AttributeName": "day", "KeyType": "HASH"}]}}]"#;

fn request(members: &str) -> Value {
    serde_json::from_str(&format!(r#"{{"TableName": "orders", {members}}}"#)).expect("valid JSON")
}

fn created(members: &str) -> Result<TableDefinition, ApiError> {
    let mut definition =
        create::read_definition(&request(&format!("{TABLE}, {members}")), TableOwner::default())?;
    create::place(&mut definition).map(|()| definition)
}

fn updated(mut definition: TableDefinition, members: &str) -> Result<TableDefinition, ApiError> {
    TableUpdate::read(&request(members))?.apply(&mut definition).map(|()| definition)
}

#[test]
fn unsupported_options_are_refused_by_name() -> Result<(), ApiError> {
    let table = created(r#""SSESpecification": {"Enabled": false}"#)?;
    for name in ["SSESpecification", "ResourcePolicy", "ReplicaUpdates", "VectorIndexes"] {
        let option = format!(r#""{name}": {{"Enabled": true}}"#);
        assert!(created(&option).is_err_and(|error| error.message.contains(name)));
        assert!(updated(table.clone(), &option).is_err_and(|error| error.message.contains(name)));
    }
    Ok(())
}

#[test]
fn the_spread_tag_applies_at_creation_and_is_refused_later() -> Result<(), ApiError> {
    assert!(created(r#""Tags": [{"Key": "rondel:spread", "Value": "orders"}]"#)?.schema.is_spread);
    assert!(created(r#""Tags": [{"Key": "rondel:spread", "Value": "true"}]"#).is_err());

    let spread = |name: &str| [(SPREAD_TAG.to_owned(), name.to_owned())].into();
    let mut table = created(r#""Tags": []"#)?;
    assert!(add_tags(&mut table, &spread("orders")).is_err());
    assert!(add_tags(&mut updated(table.clone(), ADD_INDEX)?, &spread("by-day")).is_err());

    add_tags(&mut table, &spread("by-day"))?;
    assert_eq!(updated(table, ADD_INDEX)?.schema.indexes[0].scope, IndexScope::GlobalSpread);
    Ok(())
}

#[test]
fn a_new_index_cannot_give_a_key_attribute_another_type() -> Result<(), ApiError> {
    let result = updated(created(r#""Tags": []"#)?, &ADD_INDEX.replace("day", "id"));
    assert!(result.is_err_and(|error| error.message.contains("Cannot change the type")));
    Ok(())
}

#[test]
fn a_change_of_billing_mode_covers_the_global_indexes() -> Result<(), ApiError> {
    let units = r#""ProvisionedThroughput": {"ReadCapacityUnits": 1, "WriteCapacityUnits": 2}"#;
    let provision = format!(r#""BillingMode": "PROVISIONED", {units}"#);
    let table = updated(created(r#""Tags": []"#)?, ADD_INDEX)?;
    assert!(updated(table.clone(), &provision).is_err_and(|error| error.message.contains("by-day")));

    let index =
        format!(r#""GlobalSecondaryIndexUpdates": [{{"Update": {{"IndexName": "by-day", {units}}}}}]"#);
    let provisioned = updated(table.clone(), &format!("{provision}, {index}"))?;
    assert!(TableSettings::of(&provisioned).indexes["by-day"].is_provisioned());
    assert_eq!(updated(provisioned, r#""BillingMode": "PAY_PER_REQUEST""#)?, table);
    Ok(())
}
