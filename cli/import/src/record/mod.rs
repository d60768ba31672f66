//! The JSON form of an object, which an import reads and an export writes. The round trip preserves every byte.

mod fields;
mod json;

pub(crate) use fields::Link;
pub use fields::{Pairs, Text, text_or_base64};
pub use json::json_value;
pub(crate) use json::parse_attribute;

use crate::RecordError;
use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use json::compact;
use rondel_proto::riak::messages::RpbContent;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

/// One value of a key as a JSON object.
///
/// | field | content |
/// |---|---|
/// | `key` or `key_base64` | required; a string or a number |
/// | `value` or `value_base64` | required; a value that is not a string is stored as `application/json` |
/// | `bucket` or `bucket_base64` | a string or a number |
/// | `bucket_type` | a string or a number |
/// | `content_type`, `charset`, `content_encoding` | a [`Text`]; the content type may name a [CRDT](crate::CrdtValue) |
/// | `untyped` | `true` for a value without a content type, which would otherwise get one by its form |
/// | `metadata`, `indexes` | [`Pairs`] |
/// | `links` | a list of objects with `bucket`, `key` and `tag` |
/// | `expires_at_ms` | milliseconds since the Unix epoch |
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Record {
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "json::name")]
    bucket_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "json::name")]
    bucket: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "json::name")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<Text>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    untyped: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    charset: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_encoding: Option<Text>,
    #[serde(skip_serializing_if = "Pairs::is_empty", deserialize_with = "json::attribute")]
    metadata: Pairs,
    #[serde(skip_serializing_if = "Pairs::is_empty", deserialize_with = "json::attribute")]
    indexes: Pairs,
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "json::attribute")]
    links: Vec<Link>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
}

/// An object to store, parsed from a record.
#[derive(Debug, Clone, PartialEq)]
pub struct Item {
    /// The bucket type, if the record names one. Never empty.
    pub bucket_type: Option<Bytes>,
    /// The bucket, if the record names one. Never empty.
    pub bucket: Option<Bytes>,
    /// The key. Never empty.
    pub key: Bytes,
    /// The value and its metadata.
    pub content: RpbContent,
}

impl Record {
    /// Returns the record of one value of a key, for export.
    ///
    /// # Errors
    /// The value cannot be encoded as a JSON string.
    pub fn of(bucket: &[u8], key: &[u8], content: &RpbContent) -> serde_json::Result<Self> {
        let (key, key_base64) = text_or_base64(key);
        let (value, value_base64) = text_or_base64(&content.value);
        let (bucket, bucket_base64) = text_or_base64(bucket);
        let text = |field: &Option<Bytes>| field.clone().map(Text);
        Ok(Self {
            bucket_type: None,
            bucket,
            bucket_base64,
            key,
            key_base64,
            value: value.map(|value| to_raw_value(&value)).transpose()?,
            value_base64,
            content_type: text(&content.content_type),
            untyped: content.content_type.is_none(),
            charset: text(&content.charset),
            content_encoding: text(&content.content_encoding),
            metadata: Pairs(content.usermeta.clone()),
            indexes: Pairs(content.indexes.clone()),
            links: content.links.iter().cloned().map(Link).collect(),
            expires_at_ms: content.expires_at_ms,
        })
    }

    /// Sets the record's bucket type. `None` leaves it out, as an export of the default type does.
    #[must_use]
    pub fn in_bucket_type(self, bucket_type: Option<&str>) -> Self {
        Self { bucket_type: bucket_type.map(str::to_owned), ..self }
    }

    /// Parses one record. With `key_field`, the whole object is the value, and that field is the key.
    ///
    /// # Errors
    /// [`RecordError`].
    pub(crate) fn parse(json: &[u8], key_field: Option<&str>) -> Result<Item, RecordError> {
        let text = std::str::from_utf8(json).map_err(|_| RecordError::NotUtf8)?;
        json::check_limits(text)?;
        match key_field {
            Some(field) => json::row(text, field),
            None => serde_json::from_str::<Self>(text).map_err(RecordError::from_json)?.item(),
        }
    }

    fn item(self) -> Result<Item, RecordError> {
        let bucket = match (self.bucket, self.bucket_base64) {
            (bucket, None) => bucket.map(Bytes::from),
            (None, Some(bucket)) => Some(from_base64("bucket_base64", &bucket)?),
            _ => return Err(RecordError::Both("bucket")),
        };
        let key = match (self.key, self.key_base64) {
            (Some(key), None) => Bytes::from(key),
            (None, Some(key)) => from_base64("key_base64", &key)?,
            _ => return Err(RecordError::NotOne("key")),
        };
        let (value, natural_type) = match (self.value, self.value_base64) {
            (Some(json), None) if json.get().starts_with('"') => {
                (Bytes::from(serde_json::from_str::<String>(json.get())?), "text/plain")
            }
            (Some(json), None) => (Bytes::from(compact(json.get())?), "application/json"),
            (None, Some(value)) => (from_base64("value_base64", &value)?, "application/octet-stream"),
            _ => return Err(RecordError::NotOne("value")),
        };
        let bytes = |field: Option<Text>| field.map(|Text(bytes)| bytes);
        let natural_type = Bytes::from_static(natural_type.as_bytes());
        let content = RpbContent {
            value,
            content_type: bytes(self.content_type).or((!self.untyped).then_some(natural_type)),
            charset: bytes(self.charset),
            content_encoding: bytes(self.content_encoding),
            usermeta: self.metadata.0,
            indexes: self.indexes.0,
            links: self.links.into_iter().map(|link| link.0).collect(),
            expires_at_ms: self.expires_at_ms,
            ..RpbContent::default()
        };
        Item::new(bucket, key, content)?.in_bucket_type(self.bucket_type.map(Bytes::from))
    }
}

impl Item {
    /// An object to store.
    ///
    /// # Errors
    /// [`RecordError::Empty`] for an empty name, which no server accepts.
    pub(crate) fn new(bucket: Option<Bytes>, key: Bytes, content: RpbContent) -> Result<Self, RecordError> {
        if key.is_empty() {
            return Err(RecordError::Empty("key"));
        }
        if bucket.as_ref().is_some_and(Bytes::is_empty) {
            return Err(RecordError::Empty("bucket"));
        }
        Ok(Self { bucket_type: None, bucket, key, content })
    }

    /// Sets the bucket type, which must not be empty.
    pub(crate) fn in_bucket_type(self, bucket_type: Option<Bytes>) -> Result<Self, RecordError> {
        if bucket_type.as_ref().is_some_and(Bytes::is_empty) {
            return Err(RecordError::Empty("bucket_type"));
        }
        Ok(Self { bucket_type, ..self })
    }
}

fn from_base64(field: &'static str, text: &str) -> Result<Bytes, RecordError> {
    BASE64.decode(text).map(Bytes::from).map_err(|source| RecordError::Base64 { field, source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_proto::riak::messages::{RpbLink, RpbPair};

    fn content(value: &'static [u8], content_type: &'static str) -> RpbContent {
        RpbContent { value: value.into(), content_type: Some(content_type.into()), ..RpbContent::default() }
    }

    fn pair(name: &'static [u8], value: Option<&'static [u8]>) -> RpbPair {
        RpbPair { key: name.into(), value: value.map(Bytes::from_static) }
    }

    fn parse(json: &str) -> Item {
        Record::parse(json.as_bytes(), None).unwrap()
    }

    #[test]
    fn what_is_exported_imports_as_it_was() {
        let whole = RpbContent {
            charset: Some("utf-8".into()),
            content_encoding: Some("gzip".into()),
            usermeta: vec![pair(b"owner", Some(b"alice")), pair(b"bare", None), pair(b"odd", Some(b"\xff"))],
            indexes: vec![
                pair(b"age_int", Some(b"42")),
                pair(b"age_int", Some(b"43")),
                pair(b"\xff", Some(b"\"}")),
            ],
            links: vec![RpbLink { bucket: Some("b".into()), key: Some(b"\x80"[..].into()), tag: None }],
            ..content(b"\x1f\x8b", "text/plain")
        };
        let odd_type = RpbContent { content_type: Some(b"text/\xe9"[..].into()), ..content(b"v", "") };
        for (key, content) in [
            (&b"a"[..], content(b"text \xc3\xa9\n", "text/plain")),
            (b"t", odd_type),
            (b"u", RpbContent { content_type: None, ..content(b"v", "") }),
            (b"\xff\x00", content(b"\x80\x81", "image/png")),
            (b"j", content(b"{\"a\": 1.50}", "application/json")),
            (b"w", whole),
        ] {
            for (bucket_type, bucket) in [(None, &b"b"[..]), (Some("t"), b"\xff")] {
                let record = Record::of(bucket, key, &content).unwrap().in_bucket_type(bucket_type);
                let (line, bucket_type) =
                    (serde_json::to_vec(&record).unwrap(), bucket_type.map(Bytes::from));
                let (bucket, key, content) = (Some(bucket.into()), key.into(), content.clone());
                assert_eq!(Record::parse(&line, None).unwrap(), Item { bucket_type, bucket, key, content });
            }
        }
    }

    #[test]
    fn a_value_that_is_no_string_is_stored_as_json_and_its_numbers_stay_as_written() {
        let item = parse(r#"{"key":"k","value":{"b": [1.50, 12345678901234567890123], "a \u00e9\"": null}}"#);
        assert_eq!(item.content.value, "{\"b\":[1.50,12345678901234567890123],\"a é\\\"\":null}");
        assert_eq!(item.content.content_type.unwrap(), "application/json");
    }

    #[test]
    fn numbers_are_names_as_they_are_written() {
        let item =
            parse(r#"{"bucket":2024,"key":12345678901234567890123,"value":"x","metadata":{"size":1.50}}"#);
        assert_eq!((item.bucket.unwrap(), item.key), ("2024".into(), "12345678901234567890123".into()));
        assert_eq!(item.content.usermeta, [pair(b"size", Some(b"1.50"))]);
    }

    #[test]
    fn any_object_is_a_record_if_one_of_its_fields_is_the_key() {
        let item = Record::parse(br#"{"name": "Ana", "id": 7}"#, Some("id")).unwrap();
        assert_eq!((item.key, item.content.value), ("7".into(), r#"{"name":"Ana","id":7}"#.into()));
        assert_eq!(item.content.content_type.unwrap(), "application/json");
        let alike = Record::parse(br#"{"ID": 7, "Id": 8}"#, Some("Id")).unwrap();
        assert_eq!(alike.key, "8");
        assert_eq!(Record::parse(br#"{"ID": 7}"#, Some("id")).unwrap().key, "7");
        let error = Record::parse(br#"{"name":"Ana","born":1990}"#, Some("id")).unwrap_err();
        let RecordError::NoKey { fields, .. } = error else { panic!("{error}") };
        assert_eq!(fields.to_string(), "`born`, `name`");
    }

    #[test]
    fn a_line_that_is_no_record_says_why() {
        for (line, told) in [
            (&b"{"[..], "in one line, or all of them as one array"),
            (b"[1", "in one line"),
            (br#"{"key":"k"}"#, "give one of value and value_base64"),
            (br#"{"value":"v"}"#, "give one of key and key_base64"),
            (br#"{"key":"","value":"v"}"#, "the key is empty"),
            (br#"{"bucket":"","key":"k","value":"v"}"#, "the bucket is empty"),
            (br#"{"key":"k","value_base64":"!"}"#, "value_base64 is not Base64"),
            (br#"{"key":"k","value":"v","valeu":"v"}"#, "unknown field `valeu`"),
            (br#"{"id":7,"name":"Ana"}"#, "unknown field `id`"),
            (br#"{"bucket":"b","bucket_base64":"Yg==","key":"k","value":"v"}"#, "not both"),
            (br#"{"key":["k"],"value":"v"}"#, "a string or a number"),
            (br#"{"key":"k","value":"v",}"#, "trailing comma at column 24"),
            (b"{\"key\":\"zo\xeb\",\"value\":\"v\"}", "it is not UTF-8"),
        ] {
            let error = Record::parse(line, None).unwrap_err().to_string();
            assert!(error.contains(told), "{error}");
        }
    }
}
