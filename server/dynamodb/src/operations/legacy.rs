//! Translates the parameters that preceded expressions into the same syntax trees. Their attribute names are never paths.

use crate::{
    error::ApiError,
    reader::{Field, Fields},
};
use rondel_dynamodb::model::{
    AttributePath, AttributeValue, Comparator, Condition, KeyCondition, KeyTest, Operand, Projection, Update,
    UpdateAction, UpdateOperand,
};
use std::{cmp::Ordering, collections::BTreeSet, sync::Arc};

/// The most attributes or comparisons in one parameter. It bounds the work per item, as an expression's 4 KB do.
const TERMS_MAX: usize = 2048;
const OPERATORS: &[&str] = &[
    "IN",
    "NULL",
    "BETWEEN",
    "LT",
    "NOT_CONTAINS",
    "EQ",
    "GT",
    "NOT_NULL",
    "NE",
    "LE",
    "BEGINS_WITH",
    "GE",
    "CONTAINS",
];

/// Reads `AttributesToGet`.
pub(super) fn projection(field: &Field<'_>) -> Projection {
    let mut names = BTreeSet::new();
    for name in field.list(1..=TERMS_MAX).map(|name| name.length(1..=65_535).string()) {
        if !names.insert(name) {
            field.refuse(ApiError::invalid_parameter(format!("Duplicate value in attribute name: {name}")));
        }
    }
    Projection::new(names.into_iter().map(AttributePath::new).collect())
}

/// Reads `AttributeUpdates`.
pub(super) fn update(field: &Field<'_>) -> Update {
    Update {
        actions: each_attribute(field, |name, fields| Ok((AttributePath::new(name), update_action(fields)?))),
    }
}

/// Reads `Expected`.
pub(super) fn expected(request: &mut Fields<'_>, field: &Field<'_>) -> Option<Condition> {
    combine(request, each_attribute(field, expectation))
}

/// Reads `QueryFilter` or `ScanFilter`.
pub(super) fn filter(request: &mut Fields<'_>, field: &Field<'_>) -> Option<Condition> {
    combine(request, each_attribute(field, comparison))
}

/// Reads `KeyConditions`.
pub(super) fn key_conditions(field: &Field<'_>) -> Vec<KeyCondition> {
    each_attribute(field, |name, fields| {
        let test = match comparison(name, fields)? {
            Condition::Compare(_, comparator, Operand::Value(value))
                if !matches!(comparator, Comparator::NotEqual) =>
            {
                KeyTest::Compare(comparator, value)
            }
            Condition::Between(_, Operand::Value(low), Operand::Value(high)) => KeyTest::Between(low, high),
            Condition::BeginsWith(_, Operand::Value(prefix)) => KeyTest::BeginsWith(prefix),
            _ => {
                return Err(ApiError::validation(
                    "Attempted conditional constraint is not an indexable operation",
                ));
            }
        };
        Ok(KeyCondition { name: name.into(), test })
    })
}

fn each_attribute<T>(field: &Field<'_>, read: fn(&str, &mut Fields<'_>) -> Result<T, ApiError>) -> Vec<T> {
    let read = field.entries(0..=TERMS_MAX).filter_map(|(name, entry)| {
        if name.is_empty() || name.len() > 65_535 {
            field.refuse(ApiError::invalid_parameter("An attribute name must have 1 to 65535 bytes"));
        }
        entry.object(|fields| field.accept(read(name, fields)))
    });
    read.collect()
}

fn update_action(fields: &mut Fields<'_>) -> Result<UpdateAction, ApiError> {
    let action = fields.one_of("Action", &["ADD", "DELETE", "PUT"]).unwrap_or("PUT");
    let value = match fields.optional("Value") {
        Some(value) => Arc::new(value.attribute_value()),
        None if action == "DELETE" => return Ok(UpdateAction::Remove),
        None => {
            return Err(ApiError::invalid_parameter(
                "Only DELETE action is allowed when no attribute value is specified",
            ));
        }
    };

    match (action, value.type_code()) {
        ("PUT", _) => Ok(UpdateAction::Set(UpdateOperand::Value(value))),
        ("ADD", "N" | "L" | "SS" | "NS" | "BS") => Ok(UpdateAction::Add(value)),
        ("DELETE", "SS" | "NS" | "BS") => Ok(UpdateAction::Delete(value)),
        (_, code) => {
            Err(ApiError::invalid_parameter(format!("{action} action is not supported for the type {code}")))
        }
    }
}

fn combine(request: &mut Fields<'_>, conditions: Vec<Condition>) -> Option<Condition> {
    let terms = conditions
        .iter()
        .map(|condition| if let Condition::In(_, values) = condition { values.len() } else { 1 });
    if terms.sum::<usize>() > TERMS_MAX {
        request.refuse(ApiError::invalid_parameter(format!(
            "The conditions have more than {TERMS_MAX} comparisons"
        )));
    }

    match request.one_of("ConditionalOperator", &["OR", "AND"]) {
        None if conditions.is_empty() => None,
        Some(_) if conditions.is_empty() => {
            request
                .refuse(ApiError::invalid_parameter("ConditionalOperator can only be used with conditions"));
            None
        }
        Some("OR") => Some(Condition::Or(conditions)),
        _ => Some(Condition::And(conditions)),
    }
}

fn expectation(name: &str, fields: &mut Fields<'_>) -> Result<Condition, ApiError> {
    let value = fields.optional("Value").map(|value| Arc::new(value.attribute_value()));
    let has_list = fields.has("AttributeValueList");
    let why = match (fields.one_of("ComparisonOperator", OPERATORS), fields.boolean("Exists"), value) {
        (_, _, Some(_)) if has_list => "Value and AttributeValueList cannot be used together",
        (None, ..) if has_list => "AttributeValueList can only be used with a ComparisonOperator",
        (Some(_), Some(_), _) => "Exists and ComparisonOperator cannot be used together",
        (None, Some(false), Some(_)) => "Value cannot be used when Exists is false",
        (None, Some(true), None) => "Value must be provided when Exists is true",
        (None, None, None) => "Value must be provided when Exists is null",
        (None, Some(false), None) => return compare(name, "NULL", &[]),
        (operator, _, Some(value)) => return compare(name, operator.unwrap_or("EQ"), &[value]),
        (Some(_), None, None) => return comparison(name, fields),
    };
    Err(ApiError::invalid_parameter(format!("{why} for Attribute: {name}")))
}

fn comparison(name: &str, fields: &mut Fields<'_>) -> Result<Condition, ApiError> {
    let values = fields.optional("AttributeValueList").into_iter().flat_map(|list| list.list(0..=TERMS_MAX));
    let values: Vec<_> = values.map(|value| Arc::new(value.attribute_value())).collect();
    compare(name, fields.required("ComparisonOperator").one_of(OPERATORS), &values)
}

fn compare(name: &str, operator: &str, values: &[Arc<AttributeValue>]) -> Result<Condition, ApiError> {
    let path = Operand::Path(AttributePath::new(name));
    let operand = |value: &Arc<AttributeValue>| Operand::Value(Arc::clone(value));
    let condition = match (operator, values) {
        ("NULL", []) => Condition::NotExists(AttributePath::new(name)),
        ("NOT_NULL", []) => Condition::Exists(AttributePath::new(name)),
        ("EQ", [value]) => Condition::Compare(path, Comparator::Equal, operand(value)),
        ("NE", [value]) => Condition::Compare(path, Comparator::NotEqual, operand(value)),
        ("LT", [value]) => Condition::Compare(path, Comparator::Less, operand(value)),
        ("LE", [value]) => Condition::Compare(path, Comparator::LessOrEqual, operand(value)),
        ("GT", [value]) => Condition::Compare(path, Comparator::Greater, operand(value)),
        ("GE", [value]) => Condition::Compare(path, Comparator::GreaterOrEqual, operand(value)),
        ("BEGINS_WITH", [value]) => Condition::BeginsWith(path, operand(value)),
        ("CONTAINS", [value]) => Condition::Contains(path, operand(value)),
        // Unlike `NOT contains(…)`, it does not hold for a missing attribute.
        ("NOT_CONTAINS", [value]) => Condition::And(vec![
            Condition::Exists(AttributePath::new(name)),
            Condition::Not(Box::new(Condition::Contains(path, operand(value)))),
        ]),
        ("BETWEEN", [low, high]) => Condition::Between(path, operand(low), operand(high)),
        ("IN", [_, ..]) => Condition::In(path, values.iter().map(operand).collect()),
        _ => {
            return Err(ApiError::invalid_parameter(format!(
                "Invalid number of argument(s) for the {operator} ComparisonOperator"
            )));
        }
    };
    check_operands(operator, values)?;
    Ok(condition)
}

fn check_operands(operator: &str, values: &[Arc<AttributeValue>]) -> Result<(), ApiError> {
    for code in values.iter().map(|value| value.type_code()) {
        let is_valid = match operator {
            "EQ" | "NE" => true,
            "BEGINS_WITH" => matches!(code, "S" | "B"),
            "CONTAINS" | "NOT_CONTAINS" => matches!(code, "S" | "N" | "B" | "BOOL" | "NULL"),
            _ => matches!(code, "S" | "N" | "B"),
        };
        if !is_valid {
            return Err(ApiError::invalid_parameter(format!(
                "ComparisonOperator {operator} is not valid for {code} AttributeValue type"
            )));
        }
        if code != values[0].type_code() {
            return Err(ApiError::invalid_parameter(
                "AttributeValues inside AttributeValueList must be of same type",
            ));
        }
    }

    match (operator, values) {
        ("BETWEEN", [low, high]) if low.compare(high) == Some(Ordering::Greater) => {
            Err(ApiError::validation(
                "The BETWEEN condition was provided a range where the lower bound is greater than the upper bound",
            ))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reader::read_request;
    use serde_json::json;

    #[test]
    fn expectation_holds_fails_or_is_refused() {
        let item = [("a.b".into(), AttributeValue::String("m".into()))].into();
        let compared = |operator: &str, values: &[&str]| {
            let values: Vec<_> = values.iter().map(|value| json!({ "S": value })).collect();
            json!({ "ComparisonOperator": operator, "AttributeValueList": values })
        };
        for (name, body, holds) in [
            ("a.b", json!({ "Value": { "S": "m" } }), Some(true)),
            ("a.b", json!({ "Exists": false }), Some(false)),
            ("a.b", json!({ "Exists": false, "Value": { "S": "m" } }), None),
            ("a.b", compared("BETWEEN", &["a", "z"]), Some(true)),
            ("a.b", compared("BETWEEN", &["z", "a"]), None),
            ("a.b", compared("EQ", &["m", "n"]), None),
            ("a.b", compared("NOT_CONTAINS", &["x"]), Some(true)),
            ("absent", compared("NOT_CONTAINS", &["x"]), Some(false)),
        ] {
            let condition = read_request(&body, |fields| expectation(name, fields)).unwrap();
            assert_eq!(condition.ok().map(|condition| condition.holds(&item)), holds, "{body}");
        }
    }
}
