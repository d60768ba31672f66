//! Handles JSON as text, so that numbers keep their exact digits instead of passing through a float.

use super::{Item, fields::Text};
use crate::{FieldNames, ReadOptions, RecordError};
use bytes::Bytes;
use rondel_proto::riak::messages::RpbContent;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error as _},
};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// Returns JSON without whitespace between tokens, and with normalised string escapes.
///
/// # Errors
/// A string is invalid, for example because of an unpaired surrogate.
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

/// Returns a value as JSON on one line, if its content type is JSON and it is valid.
#[must_use]
pub fn json_value(content: &RpbContent) -> Option<Box<RawValue>> {
    let content_type = String::from_utf8_lossy(content.content_type.as_deref()?).to_ascii_lowercase();
    let media_type = content_type.split(';').next()?.trim();
    if media_type != "application/json" && !media_type.ends_with("+json") {
        return None;
    }

    // Without its spaces, text such as `1 2` would pass for JSON.
    let json = serde_json::from_slice::<&RawValue>(&content.value).ok()?;
    RawValue::from_string(compact(json.get()).ok()?).ok()
}

/// Returns the length of the string literal that `json` begins with, including its quotes.
fn string_bytes(json: &str) -> usize {
    let mut escaped = false;
    let end = json.bytes().skip(1).position(|byte| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    });
    end.map_or(json.len(), |end| end + 2)
}

/// Checks the limits on a record's nesting depth and top-level fields, before any memory is allocated for it.
pub(super) fn check_limits(json: &str) -> Result<(), RecordError> {
    let (mut depth, mut fields, mut at) = (0_usize, 0, 0);
    while let Some(byte) = json.as_bytes().get(at) {
        match byte {
            b'"' => at += string_bytes(&json[at..]) - 1,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            b':' if depth == 1 => fields += 1,
            _ => {}
        }
        at += 1;
        if depth > ReadOptions::DEPTH_MAX {
            return Err(RecordError::TooDeep);
        }
        if fields > ReadOptions::COLUMNS_MAX {
            return Err(RecordError::TooManyFields);
        }
    }
    Ok(())
}

/// Parses the metadata, indexes or links of a record, unless they exceed [`ReadOptions::ATTRIBUTE_BYTES_MAX`].
pub(crate) fn parse_attribute<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    if json.len() > ReadOptions::ATTRIBUTE_BYTES_MAX {
        let mib = ReadOptions::ATTRIBUTE_BYTES_MAX >> 20;
        return Err(serde_json::Error::custom(format!(
            "metadata, indexes or links are longer than {mib} MiB"
        )));
    }
    serde_json::from_slice(json)
}

/// [`parse_attribute`] for a field of a [`Record`](super::Record).
pub(super) fn attribute<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<T, D::Error> {
    parse_attribute(Box::<RawValue>::deserialize(deserializer)?.get().as_bytes()).map_err(D::Error::custom)
}

/// Deserializes a name from a string, or from a number's literal text.
pub(super) fn name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let Some(Text(bytes)) = Option::<Text>::deserialize(deserializer)? else { return Ok(None) };
    String::from_utf8(bytes.to_vec()).map(Some).map_err(D::Error::custom)
}

/// Parses a JSON object into an item whose key is the field `key_field`.
pub(super) fn row(text: &str, key_field: &str) -> Result<Item, RecordError> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(text).map_err(RecordError::from_json)?;
    let alike = || fields.iter().find(|(name, _)| name.eq_ignore_ascii_case(key_field)).map(|(_, key)| key);
    let key = fields.get(key_field).or_else(alike).ok_or_else(|| RecordError::NoKey {
        wanted: key_field.to_owned(),
        fields: FieldNames(fields.keys().cloned().collect()),
    })?;
    let Text(key) = serde_json::from_str(without_mongo_wrapper(key).get())?;
    let content = RpbContent {
        value: Bytes::from(compact(text)?),
        content_type: Some(Bytes::from_static(b"application/json")),
        ..RpbContent::default()
    };
    Item::new(None, key, content)
}

/// MongoDB exports an id as `{"$oid": "…"}`.
fn without_mongo_wrapper(key: &RawValue) -> &RawValue {
    let wrapper =
        serde_json::from_str::<BTreeMap<&str, &RawValue>>(key.get()).ok().filter(|fields| fields.len() == 1);
    wrapper
        .and_then(|fields| {
            ["$oid", "$uuid", "$numberLong", "$numberInt"].iter().find_map(|name| fields.get(name).copied())
        })
        .unwrap_or(key)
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
