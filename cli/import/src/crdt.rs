//! The record of a CRDT: a value in JSON, with a content type that names its kind.

use crate::{RecordError, Text, text_or_base64};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use rondel_proto::riak::messages::{DataType, DtFetchResp, MapEntry, MapFieldType, RpbContent};
use serde::{Serialize, Serializer, de::Error as _};
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet};

const TYPE_PREFIX: &str = "application/vnd.rondel.";
const TYPE_SUFFIX: &str = "+json";
/// Follows the kind of a field whose name is in Base64.
const BINARY_SUFFIX: &str = "_base64";
const DEPTH_MAX: usize = 64;
const FIELD_KINDS: [(MapFieldType, &str); 5] = [
    (MapFieldType::Counter, "counter"),
    (MapFieldType::Set, "set"),
    (MapFieldType::Register, "register"),
    (MapFieldType::Flag, "flag"),
    (MapFieldType::Map, "map"),
];

/// The fields of a map, by their names and kinds.
pub type CrdtFields = BTreeMap<(Bytes, MapFieldType), CrdtValue>;

/// What a client reads of a CRDT, or of a field of a map.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a copy must handle every kind")]
pub enum CrdtValue {
    /// A counter.
    Counter(i64),
    /// A set.
    Set(BTreeSet<Bytes>),
    /// A grow-only set.
    Gset(BTreeSet<Bytes>),
    /// A map.
    Map(CrdtFields),
    /// A register in a map.
    Register(Bytes),
    /// A flag in a map.
    Flag(bool),
}

impl CrdtValue {
    /// Returns the value in a response. It is `None` for an absent key, and for a HyperLogLog, which shows only an estimate.
    #[must_use]
    pub fn fetched(response: DtFetchResp) -> Option<Self> {
        let value = response.value?;
        match DataType::try_from(response.r#type).ok()? {
            DataType::Counter => Some(Self::Counter(value.counter_value?)),
            DataType::Set => Some(Self::Set(value.set_value.into_iter().collect())),
            DataType::Gset => Some(Self::Gset(value.gset_value.into_iter().collect())),
            DataType::Map => Some(Self::of_entries(value.map_value)),
            DataType::Hll => None,
        }
    }

    /// Returns the CRDT in the content of a record, or `None` if that is an object's.
    ///
    /// # Errors
    /// The value is not of the kind that the content type names.
    pub fn of_content(content: &RpbContent) -> Result<Option<Self>, RecordError> {
        let content_type = content.content_type.as_deref().and_then(|bytes| str::from_utf8(bytes).ok());
        let kind = content_type.and_then(|name| name.strip_prefix(TYPE_PREFIX)?.strip_suffix(TYPE_SUFFIX));
        let Some(kind @ ("counter" | "set" | "gset" | "map")) = kind else { return Ok(None) };
        Ok(Some(Self::parse(kind, serde_json::from_slice(&content.value)?, 0)?))
    }

    /// Returns the content of its record.
    #[must_use]
    pub fn to_content(&self) -> RpbContent {
        RpbContent {
            value: serde_json::to_vec(self).expect("the keys are strings").into(),
            content_type: Some(format!("{TYPE_PREFIX}{}{TYPE_SUFFIX}", self.kind()).into()),
            ..RpbContent::default()
        }
    }

    /// Returns the name of its kind, as in a bucket type's `datatype`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Counter(_) => "counter",
            Self::Set(_) => "set",
            Self::Gset(_) => "gset",
            Self::Map(_) => "map",
            Self::Register(_) => "register",
            Self::Flag(_) => "flag",
        }
    }

    fn of_entries(entries: Vec<MapEntry>) -> Self {
        let field = |entry: MapEntry| {
            let kind = MapFieldType::try_from(entry.field.r#type).ok()?;
            let value = match kind {
                MapFieldType::Counter => Self::Counter(entry.counter_value.unwrap_or(0)),
                MapFieldType::Set => Self::Set(entry.set_value.into_iter().collect()),
                MapFieldType::Register => Self::Register(entry.register_value.unwrap_or_default()),
                MapFieldType::Flag => Self::Flag(entry.flag_value.unwrap_or(false)),
                MapFieldType::Map => Self::of_entries(entry.map_value),
            };
            Some(((entry.field.name, kind), value))
        };
        Self::Map(entries.into_iter().filter_map(field).collect())
    }

    fn parse(kind: &str, json: &RawValue, depth: usize) -> serde_json::Result<Self> {
        let text = json.get();
        let elements =
            || serde_json::from_str::<Vec<Text>>(text).map(|all| all.into_iter().map(|it| it.0).collect());
        Ok(match kind {
            "counter" => Self::Counter(serde_json::from_str(text)?),
            "set" => Self::Set(elements()?),
            "gset" => Self::Gset(elements()?),
            "register" => Self::Register(serde_json::from_str::<Text>(text)?.0),
            "flag" => Self::Flag(serde_json::from_str(text)?),
            _ if depth >= DEPTH_MAX => {
                return Err(serde_json::Error::custom("the maps are nested too deeply"));
            }
            _ => {
                let mut fields = CrdtFields::new();
                for (label, json) in serde_json::from_str::<BTreeMap<String, &RawValue>>(text)? {
                    let (name, kind, word) = parse_label(&label).ok_or_else(|| {
                        serde_json::Error::custom(format_args!(
                            "the field `{label:.40}` ends with no kind, such as _counter"
                        ))
                    })?;
                    fields.insert((name, kind), Self::parse(word, json, depth + 1)?);
                }
                Self::Map(fields)
            }
        })
    }
}

fn parse_label(label: &str) -> Option<(Bytes, MapFieldType, &'static str)> {
    let binary = label.strip_suffix(BINARY_SUFFIX);
    let (name, word) = binary.unwrap_or(label).rsplit_once('_')?;
    let (kind, word) = FIELD_KINDS.into_iter().find(|(_, known)| *known == word)?;

    let name = if binary.is_some() { BASE64.decode(name).ok()? } else { name.into() };
    Some((name.into(), kind, word))
}

impl Serialize for CrdtValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let label = |name: &[u8], value: &Self| match text_or_base64(name) {
            (Some(name), _) => format!("{name}_{}", value.kind()),
            (None, base64) => format!("{}_{}{BINARY_SUFFIX}", base64.unwrap_or_default(), value.kind()),
        };
        match self {
            Self::Counter(count) => serializer.serialize_i64(*count),
            Self::Set(elements) | Self::Gset(elements) => {
                serializer.collect_seq(elements.iter().cloned().map(Text))
            }
            Self::Map(fields) => {
                serializer.collect_map(fields.iter().map(|((name, _), value)| (label(name, value), value)))
            }
            Self::Register(value) => Text(value.clone()).serialize(serializer),
            Self::Flag(is_on) => serializer.serialize_bool(*is_on),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection, prelude::*};

    fn any_bytes() -> impl Strategy<Value = Bytes> {
        prop_oneof![
            collection::vec(any::<u8>(), 0..4).prop_map(Bytes::from),
            "(a|_|set|_base64){0,3}".prop_map(Bytes::from)
        ]
    }

    fn any_map() -> impl Strategy<Value = CrdtValue> {
        let map_of = |fields: Vec<(Bytes, CrdtValue)>| {
            let kind = |value: &CrdtValue| FIELD_KINDS.into_iter().find(|it| it.1 == value.kind()).unwrap().0;
            CrdtValue::Map(fields.into_iter().map(|(name, value)| ((name, kind(&value)), value)).collect())
        };
        let leaf = prop_oneof![
            any::<i64>().prop_map(CrdtValue::Counter),
            any::<bool>().prop_map(CrdtValue::Flag),
            any_bytes().prop_map(CrdtValue::Register),
            collection::btree_set(any_bytes(), 0..3).prop_map(CrdtValue::Set),
        ];
        let field = leaf.prop_recursive(2, 12, 3, move |inner| {
            collection::vec((any_bytes(), inner), 0..3).prop_map(map_of)
        });
        collection::vec((any_bytes(), field), 0..4).prop_map(map_of)
    }

    proptest! {
        #[test]
        fn a_map_is_read_as_it_was_written(map in any_map()) {
            prop_assert_eq!(CrdtValue::of_content(&map.to_content()).unwrap(), Some(map));
        }
    }

    #[test]
    fn a_value_of_another_kind_is_refused() {
        let deep = format!("{}{{}}{}", r#"{"a_map":"#.repeat(100), "}".repeat(100));
        for value in ["5", r#"{"name":"Ada"}"#, r#"{"a_counter":1.5}"#, &deep] {
            let content = RpbContent {
                value: value.to_owned().into(),
                ..CrdtValue::Map(CrdtFields::new()).to_content()
            };
            assert!(CrdtValue::of_content(&content).is_err(), "{value}");
        }
    }
}
