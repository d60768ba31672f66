//! The order of JSON values in `reduce_sort` and `reduce_set_union`.
//!
//! It is Erlang's order of terms, except that text that is a number or a timestamp sorts as one.

use crate::{
    json::{self, Values, quoted},
    number::Number,
};
use rondel_search::{parse_timestamp, scheduler::sampled_checkpoint};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use time::OffsetDateTime;

/// Sorts values. With `is_unique`, it keeps only the first of equal ones.
pub(crate) fn sorted(values: &Values, is_unique: bool) -> Result<Values, String> {
    let mut keyed = Vec::new();
    for value in values.each()? {
        json::check_tree_size([value.get().as_bytes()])?;
        keyed.push((SortKey::of(value, 0)?, value));
    }

    keyed.sort_by(|(left, _), (right, _)| {
        sampled_checkpoint();
        left.cmp(right)
    });
    if is_unique {
        keyed.dedup_by(|(left, _), (right, _)| left == right);
    }

    let mut sorted = Values::default();
    keyed.iter().for_each(|(_, value)| sorted.extend(value.get().as_bytes()));
    Ok(sorted)
}

/// The variants are in ascending order. Text breaks ties, so that the ids `"7"` and `"007"` stay distinct.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Number(Number, Option<String>),
    False,
    Null,
    True,
    Object(Vec<(String, SortKey)>),
    Array(Vec<SortKey>),
    Timestamp(OffsetDateTime, String),
    Text(String),
}

impl SortKey {
    fn of(value: &RawValue, depth: usize) -> Result<Self, String> {
        sampled_checkpoint();
        if depth > DEPTH_MAX {
            return Err(format!("a value has more than {DEPTH_MAX} levels"));
        }

        Ok(match value.get().as_bytes().first() {
            Some(b'f') => Self::False,
            Some(b'n') => Self::Null,
            Some(b't') => Self::True,
            Some(b'"') => Self::of_text(decode(value)?),
            Some(b'[') => {
                let elements = decode::<Vec<&RawValue>>(value)?.into_iter();
                Self::Array(elements.map(|element| Self::of(element, depth + 1)).collect::<Result<_, _>>()?)
            }
            Some(b'{') => {
                let fields = decode::<BTreeMap<String, &RawValue>>(value)?.into_iter();
                let fields = fields.map(|(name, field)| Ok((name, Self::of(field, depth + 1)?)));
                Self::Object(fields.collect::<Result<_, String>>()?)
            }
            _ => {
                let number = Number::parse(value.get());
                Self::Number(number.ok_or_else(|| format!("{} has too many digits", quoted(value)))?, None)
            }
        })
    }

    fn of_text(text: String) -> Self {
        if let Some(number) = Number::parse(&text) {
            Self::Number(number, Some(text))
        } else if let Some(time) = parse_timestamp(text.trim()) {
            Self::Timestamp(time, text)
        } else {
            Self::Text(text)
        }
    }
}

fn decode<'a, T: Deserialize<'a>>(value: &'a RawValue) -> Result<T, String> {
    serde_json::from_str(value.get()).map_err(|error| format!("{}: {error}", quoted(value)))
}

/// Bounds the recursion, as `serde_json` does.
const DEPTH_MAX: usize = 128;
