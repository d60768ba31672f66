//! Text and JSON output of CRDT values.

use crate::{
    commands::kv::{JsonNames, ObjectNames},
    lines::{LineStyle, readable},
    output::Report,
};
use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use rondel_proto::riak::messages::*;
use rondel_server::riak_json::{field_name, object, texts};
use serde::{Serialize, Serializer};
use std::io::{self, Write};

/// A value that was read, or is the result of an update.
#[derive(Serialize)]
pub(crate) struct ValueReport {
    #[serde(flatten)]
    names: JsonNames,
    value: CrdtValue,
    context: Option<String>,
    #[serde(skip)]
    as_text: AsText,
    #[serde(skip)]
    name: String,
    #[serde(skip)]
    style: LineStyle,
}

/// Which part of a value the text output shows.
#[derive(Clone, Copy, PartialEq)]
enum AsText {
    Whole,
    /// Only its size, as after an update.
    Size,
    Context,
}

/// The value of a CRDT.
enum CrdtValue {
    Number(i128),
    Elements(Vec<Bytes>),
    Fields(Vec<MapEntry>),
}

impl CrdtValue {
    fn new(data_type: i32, value: DtValue) -> Self {
        match DataType::try_from(data_type) {
            Ok(DataType::Set) => Self::Elements(value.set_value),
            Ok(DataType::Gset) => Self::Elements(value.gset_value),
            Ok(DataType::Map) => Self::Fields(value.map_value),
            Ok(DataType::Hll) => Self::Number(value.hll_value.unwrap_or(0).into()),
            Ok(DataType::Counter) | Err(_) => Self::Number(value.counter_value.unwrap_or(0).into()),
        }
    }
}

/// Returns a value in the form of Riak's JSON, or `None` if the key has none.
pub(crate) fn value_json(read: DtFetchResp) -> Option<String> {
    Some(serde_json::json!(CrdtValue::new(read.r#type, read.value?)).to_string())
}

impl ValueReport {
    pub(crate) fn read(object: &ObjectNames, read: DtFetchResp) -> Self {
        let held = CrdtValue::new(read.r#type, read.value.unwrap_or_default());
        Self::new(object, held, read.context, AsText::Whole)
    }

    pub(super) fn updated(object: &ObjectNames, op: &DtOp, answer: DtUpdateResp) -> Self {
        let held = if op.set_op.is_some() {
            CrdtValue::Elements(answer.set_value)
        } else if op.gset_op.is_some() {
            CrdtValue::Elements(answer.gset_value)
        } else if op.map_op.is_some() {
            CrdtValue::Fields(answer.map_value)
        } else if op.hll_op.is_some() {
            CrdtValue::Number(answer.hll_value.unwrap_or(0).into())
        } else {
            CrdtValue::Number(answer.counter_value.unwrap_or(0).into())
        };
        Self::new(object, held, answer.context, AsText::Size)
    }

    pub(super) fn in_style(self, style: LineStyle) -> Self {
        Self { style, ..self }
    }

    /// Whether this is the number that servers report for any sum beyond 64 bits.
    pub(super) fn is_saturated(&self) -> bool {
        matches!(self.value, CrdtValue::Number(number) if [i64::MIN, i64::MAX].map(i128::from).contains(&number))
    }

    /// Makes the text output show only the causal context.
    pub(super) fn only_context(self) -> Self {
        Self { as_text: AsText::Context, ..self }
    }

    fn new(object: &ObjectNames, mut value: CrdtValue, context: Option<Bytes>, as_text: AsText) -> Self {
        match &mut value {
            CrdtValue::Number(_) => {}
            CrdtValue::Elements(elements) => elements.sort_unstable(),
            CrdtValue::Fields(fields) => fields.sort_by_cached_key(|entry| field_name(&entry.field)),
        }
        let context = context.map(|bytes| BASE64.encode(bytes));
        Self {
            names: object.told(),
            value,
            context,
            as_text,
            name: object.shown(),
            style: LineStyle::Readable,
        }
    }
}

impl Report for ValueReport {
    // Each name and element is escaped by itself.
    const IS_VERBATIM: bool = true;

    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let count = |out: &mut dyn Write, count: usize, what: &str| {
            let s = if count == 1 { "" } else { "s" };
            writeln!(out, "{} has {count} {what}{s}", self.name)
        };
        match &self.value {
            _ if self.as_text == AsText::Context => {
                writeln!(out, "{}", self.context.as_deref().unwrap_or_default())
            }
            CrdtValue::Number(number) => writeln!(out, "{number}"),
            CrdtValue::Elements(elements) if self.as_text == AsText::Size => {
                count(out, elements.len(), "element")
            }
            CrdtValue::Fields(fields) if self.as_text == AsText::Size => count(out, fields.len(), "field"),
            CrdtValue::Elements(elements) => {
                elements.iter().try_for_each(|element| self.style.write(&[element], out))
            }
            CrdtValue::Fields(fields) => {
                let rows = rows("", fields);
                let width = rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
                rows.iter().try_for_each(|(name, value)| {
                    writeln!(out, "{}", format!("{name:width$}  {value}").trim_end())
                })
            }
        }
    }
}

/// Flattens a map and its nested maps into pairs of path and value.
fn rows(before: &str, fields: &[MapEntry]) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for entry in fields {
        let name = format!("{before}{}", readable(field_name(&entry.field).as_bytes(), "  "));
        let value = match MapFieldType::try_from(entry.field.r#type) {
            Ok(MapFieldType::Map) if !entry.map_value.is_empty() => {
                all.extend(rows(&format!("{name}."), &entry.map_value));
                continue;
            }
            Ok(MapFieldType::Map) | Err(_) => String::new(),
            Ok(MapFieldType::Counter) => entry.counter_value.unwrap_or(0).to_string(),
            Ok(MapFieldType::Flag) => if entry.flag_value == Some(true) { "on" } else { "off" }.to_owned(),
            Ok(MapFieldType::Register) => readable(entry.register_value.as_deref().unwrap_or_default(), "\n"),
            Ok(MapFieldType::Set) => {
                entry.set_value.iter().map(|element| readable(element, ", ")).collect::<Vec<_>>().join(", ")
            }
        };
        all.push((name, value));
    }
    all
}

impl Serialize for CrdtValue {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Number(number) => to.serialize_i128(*number),
            Self::Elements(elements) => texts(elements).serialize(to),
            Self::Fields(fields) => object(fields).serialize(to),
        }
    }
}
