//! DynamoDB's JSON form of values, such as `{"N": "1.5"}`. Reading checks every rule but the size of an item.

use crate::{AttributeValue, Item, LEVELS_MAX, ValueError, error::excerpt};
use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

impl AttributeValue {
    /// Reads and validates a value.
    pub fn from_json(json: &Value) -> Result<Self, ValueError> {
        read_value(json, 1)
    }

    /// The value as clients receive it.
    pub fn to_json(&self) -> Value {
        let content = match self {
            Self::String(text) => text.as_str().into(),
            Self::Number(number) => number.to_string().into(),
            Self::Binary(bytes) => STANDARD.encode(bytes).into(),
            Self::Bool(flag) => Value::Bool(*flag),
            Self::Null => Value::Bool(true),
            Self::List(list) => list.iter().map(Self::to_json).collect(),
            Self::Map(map) => item_to_json(map),
            Self::StringSet(set) => set.iter().map(String::as_str).collect(),
            Self::NumberSet(set) => set.iter().map(ToString::to_string).collect(),
            Self::BinarySet(set) => set.iter().map(|bytes| STANDARD.encode(bytes)).collect(),
        };
        Value::from_iter([(self.type_code(), content)])
    }
}

/// Reads and validates an item or a key. The caller checks its size.
pub fn item_from_json(json: &Value) -> Result<Item, ValueError> {
    read_map(json, 1)
}

/// The item as clients receive it.
pub fn item_to_json(item: &Item) -> Value {
    item.iter().map(|(name, value)| (name, value.to_json())).collect()
}

pub(crate) fn check_name(name: &str) -> Result<&str, ValueError> {
    match name.len() {
        0 => Err(invalid("Empty attribute name")),
        65536.. => Err(invalid("Attribute name is too large, must be less than 65536 bytes")),
        _ => Ok(name),
    }
}

pub(crate) fn object(json: &Value) -> Result<&Map<String, Value>, ValueError> {
    json.as_object().ok_or(ValueError::Malformed("an object"))
}

pub(crate) fn string(json: &Value) -> Result<&str, ValueError> {
    json.as_str().ok_or(ValueError::Malformed("a string"))
}

fn read_map(json: &Value, level: usize) -> Result<Item, ValueError> {
    object(json)?
        .iter()
        .map(|(name, value)| Ok((check_name(name)?.into(), read_value(value, level)?)))
        .collect()
}

fn read_value(json: &Value, level: usize) -> Result<AttributeValue, ValueError> {
    if level > LEVELS_MAX {
        return Err(ValueError::TooDeep);
    }

    // In Amazon's JSON protocol, a member that is null is absent.
    let mut members = object(json)?.iter().filter(|(_, content)| !content.is_null());
    let (code, content) = members.next().ok_or(ValueError::NoType)?;
    if members.next().is_some() {
        return Err(ValueError::SeveralTypes);
    }

    let flag = || content.as_bool().ok_or(ValueError::Malformed("true or false"));
    Ok(match code.as_str() {
        "S" => AttributeValue::String(string(content)?.into()),
        "N" => AttributeValue::Number(string(content)?.parse()?),
        "B" => AttributeValue::Binary(binary(string(content)?)?),
        "BOOL" => AttributeValue::Bool(flag()?),
        "NULL" if flag()? => AttributeValue::Null,
        "NULL" => return Err(invalid("Null attribute value types must have the value of true")),
        "L" => {
            let elements = array(content)?.iter().map(|element| read_value(element, level + 1));
            AttributeValue::List(elements.collect::<Result<_, _>>()?)
        }
        "M" => AttributeValue::Map(read_map(content, level + 1)?),
        "SS" => AttributeValue::StringSet(read_set(content, "An string set  may not be empty", |text| {
            Ok(text.into())
        })?),
        "NS" => AttributeValue::NumberSet(read_set(content, "An number set  may not be empty", str::parse)?),
        "BS" => AttributeValue::BinarySet(read_set(content, "Binary sets should not be empty", binary)?),
        _ => return Err(ValueError::NoType),
    })
}

fn read_set<T: Ord>(
    json: &Value,
    if_empty: &str,
    read: fn(&str) -> Result<T, ValueError>,
) -> Result<BTreeSet<T>, ValueError> {
    let members = array(json)?;
    if members.is_empty() {
        return Err(invalid(if_empty));
    }

    let mut set = BTreeSet::new();
    for member in members {
        if !set.insert(read(string(member)?)?) {
            let quoted: Vec<_> = members.iter().filter_map(Value::as_str).map(excerpt).take(100).collect();
            return Err(invalid(&format!("Input collection [{}] contains duplicates.", quoted.join(", "))));
        }
    }
    Ok(set)
}

fn array(json: &Value) -> Result<&Vec<Value>, ValueError> {
    json.as_array().ok_or(ValueError::Malformed("an array"))
}

fn binary(text: &str) -> Result<Vec<u8>, ValueError> {
    STANDARD.decode(text).map_err(|_| ValueError::Malformed("Base64"))
}

fn invalid(reason: &str) -> ValueError {
    ValueError::Invalid(reason.into())
}
