//! Cells: the entries of a column, each with a value's place in the order and its original spelling.
//!
//! A cell is a key, a spelling, and the spelling's length in two bytes. The key is an
//! [encoded value](crate::term). Only text in an untyped field has a spelling, and only if its key is a number,
//! a time, or differently written text. For prose, a hash stands in for the spelling.
//! In [`PREVIOUS_FORMAT`], a cell is only a key, and its numbers cannot be decoded.

use crate::{
    Kind, PREVIOUS_FORMAT, Value, date,
    number::{self, Number},
    term,
};
use tantivy::time::OffsetDateTime;

/// One value in a column.
#[derive(Clone, Copy)]
pub(crate) struct Cell<'a> {
    /// Sorts bytewise in the order of the values. `7` and `"007"` have the same key, as do `"a"` and `"A"` in
    /// an untyped field.
    pub(crate) key: &'a [u8],
    spelling: &'a [u8],
}

impl<'a> Cell<'a> {
    /// Splits an entry of a column in constant time. Corrupt bytes give an empty key.
    #[inline]
    pub(crate) fn decode(format: u32, entry: &'a [u8]) -> Self {
        if format == PREVIOUS_FORMAT {
            return Self { key: entry, spelling: &[] };
        }

        let (content, length) = entry.split_last_chunk().unwrap_or((&[], &[0, 0]));
        let key_len = content.len().saturating_sub(u16::from_be_bytes(*length).into());
        let (key, spelling) = content.split_at(key_len);
        Self { key, spelling }
    }

    /// The value as the object wrote it, if it is text of at most 256 bytes, or 32,766 in a string field.
    pub(crate) fn text(self) -> Option<&'a str> {
        let bytes =
            if self.spelling.is_empty() { self.key.strip_prefix(&[term::STRING])? } else { self.spelling };
        // The hash of a longer text follows 0xFF, which is not UTF-8.
        str::from_utf8(bytes).ok()
    }

    /// The value of a number, or of text that is one.
    pub(crate) fn number(self) -> Option<Number> {
        number::decode(self.key)
    }

    /// The Unix time of a date, or of text that is one.
    pub(crate) fn time_ms(self) -> Option<i64> {
        let ms = self.key.strip_prefix(&[term::DATE])?.first_chunk()?;
        Some(tantivy::u64_to_i64(u64::from_be_bytes(*ms)))
    }

    pub(crate) fn boolean(self) -> Option<bool> {
        self.key.strip_prefix(&[term::BOOLEAN]).map(|payload| payload == [1])
    }
}

/// The column entry of `value` in a field of `kind`.
pub(crate) fn encode(format: u32, kind: Kind, value: &Value) -> Vec<u8> {
    let mut entry = key(format, kind, value);
    if format == PREVIOUS_FORMAT {
        return entry;
    }

    let key_len = entry.len();
    if let (Kind::Auto, Value::Text(text)) = (kind, value) {
        if entry[0] == term::STRING && term::is_prose(kind, value) {
            entry.push(0xFF);
            entry.extend(term::hash(text.as_bytes()).to_be_bytes());
        } else if entry.strip_prefix(&[term::STRING]) != Some(text.as_bytes()) {
            entry.extend(text.as_bytes());
        }
    }

    let length = u16::try_from(entry.len() - key_len).expect("long text is replaced by its hash");
    entry.extend(length.to_be_bytes());
    entry
}

/// The [`Cell::key`] of `value` in a field of `kind`.
pub(crate) fn key(format: u32, kind: Kind, value: &Value) -> Vec<u8> {
    let typed = match value {
        _ if format == PREVIOUS_FORMAT => None,
        Value::Integer(integer) => Some(number::encode(*integer as f64, integer)),
        Value::Float(float) => Some(number::encode(*float, float)),
        Value::Text(text) if kind == Kind::Auto => {
            number::parse(text).or_else(|| date::parse(text).map(time_key))
        }
        _ => None,
    };
    typed.unwrap_or_else(|| term::encode(kind, value))
}

/// The key of a timestamp in an untyped field: that of its millisecond, and any nanoseconds beyond it.
pub(crate) fn time_key(instant: OffsetDateTime) -> Vec<u8> {
    let mut key = term::encode(Kind::Date, &Value::Date(date::to_ms(instant)));
    let nanoseconds = instant.nanosecond() % 1_000_000;
    if nanoseconds > 0 {
        key.extend(nanoseconds.to_be_bytes());
    }
    key
}
