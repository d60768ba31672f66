//! Handles JSON as text, so that numbers keep their exact digits instead of passing through a float.

use super::{Item, fields::Text};
use crate::{FieldNames, RecordError};
use bytes::Bytes;
use rondel_proto::riak::messages::RpbContent;
use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// A JSON text without the space between its tokens, and with its strings in their plain form.
///
/// # Errors
/// A string is none, such as half of a surrogate pair.
pub(super) fn compact(json: &str) -> serde_json::Result<String> {
    let mut out = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(at) = rest.find(|next: char| next == '"' || next.is_ascii_whitespace()) {
        out.push_str(&rest[..at]);
        rest = &rest[at..];
        let token = if rest.starts_with('"') { string_bytes(rest) } else { 1 };
        let (string, after) = rest.split_at(token);
        if string.contains('\\') {
            out.push_str(&serde_json::to_string(&serde_json::from_str::<String>(string)?)?);
        } else if token > 1 {
            out.push_str(string);
        }
        rest = after;
    }
    out.push_str(rest);
    Ok(out)
}

/// How long the string is that a JSON text begins with, quotes included.
fn string_bytes(json: &str) -> usize {
    let mut escaped = false;
    let end = json.bytes().skip(1).position(|byte| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    });
    end.map_or(json.len(), |end| end + 2)
}

/// A name: a string, or a number as it is written.
pub(super) fn name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let Some(Text(bytes)) = Option::<Text>::deserialize(deserializer)? else { return Ok(None) };
    String::from_utf8(bytes.to_vec()).map(Some).map_err(D::Error::custom)
}

/// The record that a JSON object is if one of its fields is the key.
pub(super) fn row(text: &str, key_field: &str) -> Result<Item, RecordError> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(text).map_err(RecordError::from_json)?;
    let alike = || fields.iter().find(|(name, _)| name.eq_ignore_ascii_case(key_field)).map(|(_, key)| key);
    let key = fields.get(key_field).or_else(alike).ok_or_else(|| RecordError::NoKey {
        wanted: key_field.to_owned(),
        fields: FieldNames(fields.keys().cloned().collect()),
    })?;
    let Text(key) = serde_json::from_str(key.get())?;
    let content = RpbContent {
        value: Bytes::from(compact(text)?),
        content_type: Some(Bytes::from_static(b"application/json")),
        ..RpbContent::default()
    };
    Item::new(None, key, content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    fn any_json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(json!(null)),
            any::<i64>().prop_map(|n| json!(n)),
            any::<String>().prop_map(|s| json!(s))
        ];
        leaf.prop_recursive(3, 20, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::Array),
                prop::collection::vec((any::<String>(), inner), 0..4)
                    .prop_map(|pairs| Value::Object(pairs.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn compacting_takes_away_what_a_pretty_printer_adds(value in any_json()) {
            let pretty = serde_json::to_string_pretty(&value).unwrap();
            prop_assert_eq!(compact(&pretty).unwrap(), value.to_string());
        }
    }
}
