//! Column types: turns the strings of a row into JSON numbers and booleans.
//!
//! A row is the JSON object that [`read`](crate::read) yields with a key column, so tables and JSON files are treated
//! alike. Only top-level strings change.

mod inference;
mod number;
#[cfg(test)]
mod tests;

use crate::RecordError;
pub use inference::{InferredType, TypeInference};
use number::Notation;
use serde::{
    Deserializer as _, Serializer as _,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;
use std::{collections::BTreeMap, fmt};

/// What spreadsheets, statistics packages and database dumps write for a missing value.
const MISSING: [&str; 7] = ["", "NA", "N/A", "#N/A", "NaN", "null", "\\N"];

/// How the cells of a column are stored. In all but [`Self::String`], a missing value such as `NA` becomes `null`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ColumnType {
    /// Unchanged.
    String,
    /// Digits with an optional sign.
    Integer,
    /// A number such as `1234.5`, `1,234.5` or `1.2e3`.
    Number,
    /// A number such as `1234,5` or `1.234,5`.
    DecimalComma,
    /// `true` or `false`, in any case.
    Boolean,
}

impl ColumnType {
    /// Every type.
    pub const ALL: &[Self] = &[Self::String, Self::Integer, Self::Number, Self::DecimalComma, Self::Boolean];

    /// Returns the name by which users choose the type.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::DecimalComma => "decimal-comma",
            Self::Boolean => "boolean",
        }
    }

    /// Returns the JSON text of a cell, or `None` if it does not have this type.
    fn to_json(self, cell: &str) -> Option<String> {
        let trimmed = cell.trim();
        match self {
            Self::String => serde_json::to_string(cell).ok(),
            _ if is_missing(trimmed) => Some("null".into()),
            Self::Integer if !number::is_integer(trimmed) => None,
            Self::Integer | Self::Number => Notation::POINT.to_json(trimmed),
            Self::DecimalComma => Notation::COMMA.to_json(trimmed),
            Self::Boolean => {
                ["true", "false"].into_iter().find(|word| word.eq_ignore_ascii_case(trimmed)).map(Into::into)
            }
        }
    }
}

/// Returns the JSON object `row` with the strings of the named columns converted, and its fields in their order.
///
/// # Errors
/// `row` is not a JSON object, or a string does not have its column's type.
pub fn convert_row(row: &[u8], types: &BTreeMap<String, ColumnType>) -> Result<Vec<u8>, RecordError> {
    let mut fields = row_fields(row)?;
    for (column, value) in &mut fields {
        if let Some(&expected) = types.get(column)
            && let Some(cell) = string_of(value)
        {
            let wrong_type = || RecordError::WrongType { column: column.clone(), expected };
            *value = RawValue::from_string(expected.to_json(&cell).ok_or_else(wrong_type)?)?;
        }
    }

    let mut json = serde_json::Serializer::new(Vec::with_capacity(row.len()));
    json.collect_map(fields)?;
    Ok(json.into_inner())
}

fn is_missing(cell: &str) -> bool {
    MISSING.iter().any(|marker| marker.eq_ignore_ascii_case(cell))
}

fn string_of(value: &RawValue) -> Option<String> {
    serde_json::from_str(value.get()).ok()
}

/// Splits a JSON object into its fields. `serde_json::Map` would round large numbers.
///
/// # Errors
/// `row` is not a JSON object.
pub fn row_fields(row: &[u8]) -> serde_json::Result<Vec<(String, Box<RawValue>)>> {
    serde_json::Deserializer::from_slice(row).deserialize_map(FieldsVisitor)
}

struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Vec<(String, Box<RawValue>)>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| object.next_entry().transpose()).collect()
    }
}
