//! CRDT values in Riak's JSON, where the name of a map field includes its type, as in `name_register`.
//!
//! Reference: riak_kv_crdt_json.erl. Difference from Riak: a value that is not UTF-8 is encoded as `{"base64":"…"}`,
//! and such a field name as `/w==_register_base64`.

pub(crate) mod batch;
mod change;
mod fields;
mod pairs;
pub(crate) mod range;
pub(crate) mod transaction;
pub mod transaction_messages;

pub(crate) use change::change;
pub(crate) use fields::Fields;

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use rondel_kv::DataType;
use rondel_proto::riak::messages::*;
use serde_json::{Value, json};

const TYPES: [(&str, MapFieldType); 5] = [
    ("_counter", MapFieldType::Counter),
    ("_set", MapFieldType::Set),
    ("_register", MapFieldType::Register),
    ("_flag", MapFieldType::Flag),
    ("_map", MapFieldType::Map),
];

/// Follows the type of a field whose name is in Base64. No type has this name.
const IN_BASE64: &str = "_base64";

/// Parses a field name with its type suffix. Returns `None` if it has no valid suffix.
pub fn field(name: &str) -> Option<MapField> {
    let (name, is_base64) = name.strip_suffix(IN_BASE64).map_or((name, false), |name| (name, true));
    let typed = TYPES.iter().find_map(|(suffix, kind)| Some((name.strip_suffix(suffix)?, *kind)));
    let (name, kind) = typed?;
    let name = if is_base64 { BASE64.decode(name).ok()? } else { name.as_bytes().to_vec() };
    Some(MapField { name: name.into(), r#type: kind as i32 })
}

/// Returns the name of a field, with its type suffix.
pub fn field_name(field: &MapField) -> String {
    let kind = TYPES.iter().find(|(_, kind)| *kind as i32 == field.r#type).map_or("", |(suffix, _)| suffix);
    match std::str::from_utf8(&field.name) {
        Ok(name) => format!("{name}{kind}"),
        Err(_) => format!("{}{kind}{IN_BASE64}", BASE64.encode(&field.name)),
    }
}

/// Converts the value of a CRDT to JSON.
pub(crate) fn value(of: DataType, value: &DtValue) -> Value {
    match of {
        DataType::Counter => json!(value.counter_value.unwrap_or(0)),
        DataType::Hll => json!(value.hll_value.unwrap_or(0)),
        DataType::Set => texts(&value.set_value),
        DataType::GSet => texts(&value.gset_value),
        DataType::Map => object(&value.map_value),
    }
}

/// Converts a map to a JSON object.
pub fn object(fields: &[MapEntry]) -> Value {
    let value = |entry: &MapEntry| match MapFieldType::try_from(entry.field.r#type) {
        Ok(MapFieldType::Counter) => json!(entry.counter_value.unwrap_or(0)),
        Ok(MapFieldType::Flag) => json!(entry.flag_value == Some(true)),
        Ok(MapFieldType::Register) => text(entry.register_value.as_deref().unwrap_or_default()),
        Ok(MapFieldType::Set) => texts(&entry.set_value),
        Ok(MapFieldType::Map) | Err(_) => object(&entry.map_value),
    };
    fields.iter().map(|entry| (field_name(&entry.field), value(entry))).collect()
}

/// Encodes a causal context or a binary name in Base64.
pub(crate) fn base64(bytes: &[u8]) -> Value {
    BASE64.encode(bytes).into()
}

/// Converts the elements of a set to a JSON array.
pub fn texts(elements: &[Bytes]) -> Value {
    elements.iter().map(|element| text(element)).collect()
}

/// Converts bytes to a JSON string or, unless they are UTF-8, to a Base64 object.
pub(crate) fn text(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({ "base64": base64(bytes) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_name_of_a_field_is_text_or_in_base64() {
        let name = |name: &'static [u8]| {
            field_name(&MapField { name: name.into(), r#type: MapFieldType::Register as i32 })
        };
        assert_eq!(name(b"city"), "city_register");
        assert_eq!(name(b"\xff"), "/w==_register_base64");
        assert_eq!((field("city_base64"), field("%_register_base64")), (None, None));
    }

    proptest! {
        #[test]
        fn a_field_is_read_as_it_is_told(name: Vec<u8>, text: String, kind in prop::sample::select(&TYPES[..])) {
            for name in [name, text.into_bytes()] {
                let told = MapField { name: name.into(), r#type: kind.1 as i32 };
                prop_assert_eq!(field(&field_name(&told)), Some(told));
            }
        }
    }
}
