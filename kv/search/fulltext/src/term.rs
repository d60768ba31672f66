//! The encoding of terms and values in a segment.
//!
//! All fields of all schemas share one term dictionary. A term is the field's name, the byte 0xFF (which UTF-8
//! never contains), a tag, and a payload. A tag and its payload form an *encoded value*. Encoded values sort
//! bytewise in the order of the values, so ranges and sorting compare bytes.

use crate::{Analyzer, Kind, Value};

/// The tag of the one term that every document with the field has.
pub(crate) const PRESENT: u8 = 0;
pub(crate) const BOOLEAN: u8 = 1;
/// The tag of integers and floats, which share one order.
pub(crate) const NUMBER: u8 = 2;
pub(crate) const DATE: u8 = 3;
/// The tag of whole strings.
pub(crate) const STRING: u8 = 4;
/// The tag of the tokens that an analyzer produced.
pub(crate) const WORD: u8 = 5;
/// The tag of the second term of a word with accents, which has none.
pub(crate) const UNACCENTED: u8 = 6;

/// The bytes with which every term of `field` begins.
pub(crate) fn prefix(field: &str) -> Vec<u8> {
    [field.as_bytes(), &[0xFF]].concat()
}

/// The term of `field` with `tag` and `payload`.
pub(crate) fn tagged(field: &str, tag: u8, payload: &[u8]) -> Vec<u8> {
    [field.as_bytes(), &[0xFF, tag], payload].concat()
}

/// The analyzer that splits strings of a field into words, if the field has words.
pub(crate) fn analyzer(kind: Kind) -> Option<Analyzer> {
    match kind {
        Kind::Text(analyzer) => Some(analyzer),
        Kind::Auto => Some(Analyzer::STANDARD),
        _ => None,
    }
}

/// Whether `value` is prose in an untyped field. Prose has no term for the whole string, which would double
/// the size of the index.
pub(crate) fn is_prose(kind: Kind, value: &Value) -> bool {
    matches!((kind, value), (Kind::Auto, Value::Text(text)) if text.len() > AUTO_STRING_BYTES_MAX)
}

/// The encoded value of `value` in a field of `kind`, with all text as strings and with the numbers of
/// the previous format. [`cell::key`](crate::cell::key) chooses the encoding for a format.
pub(crate) fn encode(kind: Kind, value: &Value) -> Vec<u8> {
    match value {
        Value::Text(text) if is_prose(kind, value) => {
            string(&Analyzer::STANDARD.normalize(&text[..text.floor_char_boundary(PROSE_SORT_BYTES)]))
        }
        Value::Text(text) if matches!(kind, Kind::Auto) => string(&Analyzer::STANDARD.normalize(text)),
        Value::Text(text) => string(text),
        Value::Boolean(value) => vec![BOOLEAN, u8::from(*value)],
        Value::Date(ms) => [&[DATE], &tantivy::i64_to_u64(*ms).to_be_bytes()[..]].concat(),
        Value::Float(value) => number(*value, 0),
        Value::Integer(value) => integer(*value),
    }
}

/// A string beyond the limit becomes its beginning and a hash, so that exact matches still work.
fn string(text: &str) -> Vec<u8> {
    let bytes = text.as_bytes();
    if bytes.len() <= STRING_BYTES_MAX {
        return [&[STRING], bytes].concat();
    }
    [&[STRING], &bytes[..STRING_BYTES_MAX], &[0xFF], &hash(bytes).to_be_bytes()].concat()
}

/// FNV-1a, which is the same in every release and on every platform.
pub(crate) fn hash(bytes: &[u8]) -> u128 {
    bytes.iter().fold(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d_u128, |hash, &byte| {
        (hash ^ u128::from(byte)).wrapping_mul(1 << 88 | 0x13b)
    })
}

/// An integer is the nearest float and the rounding error, so it stays exact and compares with floats.
#[expect(clippy::cast_possible_truncation, reason = "the float is whole, and within 512 of the integer")]
fn integer(value: i64) -> Vec<u8> {
    let nearest = value as f64;
    number(nearest, (i128::from(value) - nearest as i128) as i16)
}

fn number(nearest: f64, error: i16) -> Vec<u8> {
    // Adding zero turns -0.0 into 0.0.
    let nearest = tantivy::f64_to_u64(nearest + 0.0).to_be_bytes();
    [&[NUMBER], &nearest[..], &(error.cast_unsigned() ^ 0x8000).to_be_bytes()].concat()
}

/// The longest string that is indexed in full. Solr refuses longer ones.
const STRING_BYTES_MAX: usize = 32_766;

/// The longest string of an untyped field that is indexed whole as well as by words.
const AUTO_STRING_BYTES_MAX: usize = 256;

/// How much of a longer string of an untyped field counts for ranges and sorting.
const PROSE_SORT_BYTES: usize = 64;
