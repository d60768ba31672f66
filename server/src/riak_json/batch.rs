//! The JSON of batches over HTTP. A byte string is a JSON string or `{"base64":"…"}`, in requests and in responses.

use super::pairs::Json;
use base64::{Engine as _, display::Base64Display, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use rondel_core::proto::id::RequestId;
use rondel_kv::{Content, Link};
use rondel_proto::riak::batch::ITEMS_MAX;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// Why a body is not a valid batch. No item was run.
#[derive(Debug, thiserror::Error)]
#[error("invalid batch: {0}")]
pub(crate) struct BatchError(String);

/// One write of a batch.
#[derive(Debug, Default)]
pub(crate) struct PutItem {
    pub(crate) key: Bytes,
    pub(crate) content: Content,
    pub(crate) vclock: Option<Vec<u8>>,
    pub(crate) request_id: Option<RequestId>,
}

type Pair = (Vec<u8>, Option<Vec<u8>>);

/// Parses `{"keys":[…]}`.
pub(crate) fn keys(body: &[u8]) -> Result<Vec<Bytes>, BatchError> {
    list(body, "keys", ITEMS_MAX, |key| bytes(key).map(Bytes::from)).map_err(BatchError)
}

/// Parses `{"items":[…]}`.
pub(crate) fn items(body: &[u8]) -> Result<Vec<PutItem>, BatchError> {
    list(body, "items", ITEMS_MAX, item).map_err(BatchError)
}

/// Parses `{"items":[…]}`, whose items have only a key and a causal context.
pub(crate) fn deletes(body: &[u8]) -> Result<Vec<PutItem>, BatchError> {
    let delete = |json| {
        let mut item = PutItem::default();
        read_fields(json, &["key"], |name, value| match name {
            "key" | "vclock" => set_field(&mut item, name, value),
            _ => Err("unknown field".to_owned()),
        })?;
        Ok(item)
    };
    list(body, "items", ITEMS_MAX, delete).map_err(BatchError)
}

/// Parses an object whose only field is a list of at most `max` items.
fn list<T>(
    body: &[u8],
    name: &str,
    max: usize,
    read: fn(Json) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    list_in(serde_json::from_slice(body).map_err(|error| error.to_string())?, name, max, read)
}

/// As [`list`], for parsed JSON.
pub(super) fn list_in<T>(
    json: Json,
    name: &str,
    max: usize,
    read: fn(Json) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let Some(Json::List(items)) = only_field(json, name) else {
        return Err(format!("expected an object with only the list `{name}`"));
    };
    if items.len() > max {
        return Err(format!("{} {name}; at most {max} are allowed", items.len()));
    }

    let read = |(index, item)| read(item).map_err(|why| format!("{name}[{index}]: {why}"));
    items.into_iter().enumerate().map(read).collect()
}

fn only_field(json: Json, name: &str) -> Option<Json> {
    let Json::Pairs(pairs) = json else { return None };
    let [(given, value)] = <[_; 1]>::try_from(pairs).ok()?;
    (given == name).then_some(value)
}

fn item(json: Json) -> Result<PutItem, String> {
    let mut item = PutItem::default();
    read_fields(json, &["key", "value"], |name, value| set_field(&mut item, name, value))?;
    Ok(item)
}

/// Passes each field of an object to `read`, and returns their names.
pub(super) fn read_fields(
    json: Json,
    required: &[&str],
    mut read: impl FnMut(&str, Json) -> Result<(), String>,
) -> Result<BTreeSet<String>, String> {
    let Json::Pairs(fields) = json else { return Err("expected an object".to_owned()) };
    let mut names = BTreeSet::new();
    for (name, value) in fields {
        read(&name, value).map_err(|why| format!("`{name:.40}`: {why}"))?;
        if let Some(name) = names.replace(name) {
            return Err(format!("`{name}` is given twice"));
        }
    }

    match required.iter().copied().find(|name| !names.contains(*name)) {
        Some(name) => Err(format!("`{name}` is missing")),
        None => Ok(names),
    }
}

pub(super) fn set_field(item: &mut PutItem, name: &str, value: Json) -> Result<(), String> {
    let content = &mut item.content;
    match name {
        "key" => item.key = bytes(value)?.into(),
        "value" => content.value = bytes(value)?,
        "content_type" => content.content_type = Some(bytes(value)?),
        "charset" => content.charset = Some(bytes(value)?),
        "content_encoding" => content.content_encoding = Some(bytes(value)?),
        "metadata" => content.user_metadata = pairs(value)?,
        "indexes" => content.indexes = pairs(value)?,
        "links" => {
            let link = |[bucket, key, tag]: [Vec<u8>; 3]| Link {
                bucket: Some(bucket),
                key: Some(key),
                tag: Some(tag),
            };
            content.links = tuples(value)?.into_iter().map(link).collect();
        }
        "expires_at_ms" => match value {
            Json::Whole(ms @ 0..) => content.expires_at_ms = Some(ms.unsigned_abs()),
            _ => return Err("expected milliseconds since 1970".to_owned()),
        },

        "vclock" => item.vclock = Some(from_base64(&bytes(value)?)?),
        "request_id" => item.request_id = Some(request_id(&value).ok_or("expected 32 hexadecimal digits")?),
        _ => return Err("unknown field".to_owned()),
    }
    Ok(())
}

pub(super) fn request_id(json: &Json) -> Option<RequestId> {
    let Json::Text(text) = json else { return None };
    parse_request_id(text)
}

/// Parses 32 hexadecimal digits.
pub(crate) fn parse_request_id(text: &str) -> Option<RequestId> {
    let is_valid = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    u128::from_str_radix(text, 16).ok().filter(|_| is_valid).map(RequestId)
}

fn pairs(json: Json) -> Result<Vec<Pair>, String> {
    Ok(tuples(json)?.into_iter().map(|[name, value]| (name, Some(value))).collect())
}

/// Parses a list of lists of `N` byte strings each.
fn tuples<const N: usize>(json: Json) -> Result<Vec<[Vec<u8>; N]>, String> {
    let wrong = || format!("expected a list of lists of {N} strings");
    let Json::List(tuples) = json else { return Err(wrong()) };
    let tuple = |tuple| {
        let Json::List(parts) = tuple else { return Err(wrong()) };
        let parts: Vec<_> = parts.into_iter().map(bytes).collect::<Result<_, _>>()?;
        <[_; N]>::try_from(parts).map_err(|_| wrong())
    };
    tuples.into_iter().map(tuple).collect()
}

pub(super) fn bytes(json: Json) -> Result<Vec<u8>, String> {
    if let Json::Text(text) = json {
        return Ok(text.into_bytes());
    }
    match only_field(json, "base64") {
        Some(Json::Text(text)) => from_base64(text.as_bytes()),
        _ => Err(r#"expected a string or {"base64":"…"}"#.to_owned()),
    }
}

fn from_base64(text: &[u8]) -> Result<Vec<u8>, String> {
    BASE64.decode(text).map_err(|error| format!("not Base64: {error}"))
}

/// Bytes as JSON of at most twice their length. Serializing them makes no copy.
#[derive(Clone, Copy)]
struct Text<'a>(&'a [u8]);

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        // Most control characters would take six bytes in a string.
        let has_controls = self.0.iter().any(|byte| *byte < b' ' && !b"\t\n\r".contains(byte));
        match std::str::from_utf8(self.0) {
            Ok(text) if !has_controls => out.serialize_str(text),
            _ => out.collect_map([("base64", format_args!("{}", Base64Display::new(self.0, &BASE64)))]),
        }
    }
}

/// A sibling with the fields that an item of a batch put has. It borrows the value.
#[derive(Serialize)]
pub(crate) struct ContentJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Text<'a>>,
    #[serde(flatten)]
    others: Value,
}

impl<'a> ContentJson<'a> {
    pub(crate) fn new(content: &'a Content) -> Self {
        match content.tombstone {
            true => Self { value: None, others: json!({ "deleted": true }) },
            false => Self { value: Some(Text(&content.value)), others: metadata(content) },
        }
    }
}

/// Converts bytes to JSON of at most twice their length.
pub(crate) fn text(bytes: &[u8]) -> Value {
    json!(Text(bytes))
}

/// Converts a sibling to the fields that an item of a batch put has.
pub(crate) fn content(content: &Content) -> Value {
    json!(ContentJson::new(content))
}

fn metadata(content: &Content) -> Value {
    let part = |part: &Option<Vec<u8>>| text(part.as_deref().unwrap_or_default());
    let pair = |(name, value): &Pair| json!([text(name), part(value)]);
    let link = |link: &Link| json!([part(&link.bucket), part(&link.key), part(&link.tag)]);
    let list = |list: Vec<Value>| (!list.is_empty()).then_some(Value::Array(list));
    let fields = [
        ("content_type", content.content_type.as_deref().map(text)),
        ("charset", content.charset.as_deref().map(text)),
        ("content_encoding", content.content_encoding.as_deref().map(text)),
        ("metadata", list(content.user_metadata.iter().map(pair).collect())),
        ("indexes", list(content.indexes.iter().map(pair).collect())),
        ("links", list(content.links.iter().map(link).collect())),
        ("expires_at_ms", content.expires_at_ms.map(Value::from)),
    ];
    let fields = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Value::Object(fields.collect::<Map<_, _>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_value_that_was_read_can_be_written_back(key: Vec<u8>, value: Vec<u8>, name: String, term: Vec<u8>) {
            let written = Content { value, indexes: vec![(name.into_bytes(), Some(term))], ..Content::default() };
            let mut item = content(&written);
            item["key"] = text(&key);
            let read = items(json!({ "items": [item] }).to_string().as_bytes()).unwrap();
            prop_assert_eq!((&read[0].key[..], &read[0].content), (&key[..], &written));
        }

        #[test]
        fn a_damaged_body_causes_no_panic(at in 0..110_usize, byte: u8) {
            let mut body = br#"{"items":[{"key":{"base64":"/w=="},"value":"v","indexes":[["a_bin","b"]],"vclock":"AA==","expires_at_ms":1234}]}"#.to_vec();
            body[at] = byte;
            prop_assert!(keys(&body).is_err() && items(&body).map_or(true, |items| items.len() == 1));
        }
    }
}
