//! Attribute values and items, with their sizes and their order as keys.

use crate::Number;
use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

/// The attributes of an item, of a key or of a map.
pub type Item = BTreeMap<String, AttributeValue>;

/// A value of one of DynamoDB's ten types. A valid set is never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "these are all of DynamoDB's types")]
pub enum AttributeValue {
    /// `S`.
    String(String),
    /// `N`.
    Number(Number),
    /// `B`.
    Binary(Vec<u8>),
    /// `BOOL`.
    Bool(bool),
    /// `NULL`.
    Null,
    /// `L`.
    List(Vec<Self>),
    /// `M`.
    Map(Item),
    /// `SS`.
    StringSet(BTreeSet<String>),
    /// `NS`.
    NumberSet(BTreeSet<Number>),
    /// `BS`.
    BinarySet(BTreeSet<Vec<u8>>),
}

impl AttributeValue {
    /// The name of the type in JSON, such as `NS`.
    pub fn type_code(&self) -> &'static str {
        match self {
            Self::String(_) => "S",
            Self::Number(_) => "N",
            Self::Binary(_) => "B",
            Self::Bool(_) => "BOOL",
            Self::Null => "NULL",
            Self::List(_) => "L",
            Self::Map(_) => "M",
            Self::StringSet(_) => "SS",
            Self::NumberSet(_) => "NS",
            Self::BinarySet(_) => "BS",
        }
    }

    /// The bytes that count towards limits and capacity. Only an empty string or binary has none.
    pub fn size(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Number(number) => number.size(),
            Self::Binary(bytes) => bytes.len(),
            Self::Bool(_) | Self::Null => 1,
            Self::List(list) => 3 + list.len() + list.iter().map(Self::size).sum::<usize>(),
            Self::Map(map) => 3 + map.len() + item_size(map),
            Self::StringSet(set) => set.iter().map(|text| text.len().max(1)).sum(),
            Self::NumberSet(set) => set.iter().map(Number::size).sum(),
            Self::BinarySet(set) => set.iter().map(|bytes| bytes.len().max(1)).sum(),
        }
    }

    /// The order of two strings, two numbers or two binaries. Other values have none.
    pub fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::String(left), Self::String(right)) => Some(left.cmp(right)),
            (Self::Number(left), Self::Number(right)) => Some(left.cmp(right)),
            (Self::Binary(left), Self::Binary(right)) => Some(left.cmp(right)),
            _ => None,
        }
    }

    /// Appends a string, number or binary to `key`, and nothing for other types.
    ///
    /// Within a type, encodings sort as their values do and none is a prefix of another, so tuples sort correctly too.
    pub fn encode_key(&self, key: &mut Vec<u8>) {
        match self {
            Self::Number(number) => number.encode_key(key),
            Self::String(_) | Self::Binary(_) => {
                self.encode_key_prefix(key);
                key.extend([0, 0]);
            }
            _ => {}
        }
    }

    /// Appends the prefix that exactly the keys of the values that begin with this string or binary have.
    pub fn encode_key_prefix(&self, key: &mut Vec<u8>) {
        let bytes = match self {
            Self::String(text) => text.as_bytes(),
            Self::Binary(bytes) => bytes,
            _ => return,
        };
        for &byte in bytes {
            key.push(byte);
            if byte == 0 {
                key.push(1);
            }
        }
    }

    /// Removes a number in the form of [`encode_key`](Self::encode_key) from the start of `key`.
    pub fn take_number_key(key: &mut &[u8]) -> Option<Self> {
        Number::take_key(key).map(Self::Number)
    }

    /// Removes a string or binary in the form of [`encode_key`](Self::encode_key) from the start of `key`.
    pub fn take_bytes_key(key: &mut &[u8]) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        loop {
            let byte = *key.split_off_first()?;
            if byte == 0 && *key.split_off_first()? == 0 {
                return Some(bytes);
            }
            bytes.push(byte);
        }
    }

    /// The levels of nesting, counting the value itself.
    pub(crate) fn levels(&self) -> usize {
        let below = match self {
            Self::List(list) => list.iter().map(Self::levels).max(),
            Self::Map(map) => map.values().map(Self::levels).max(),
            _ => None,
        };
        1 + below.unwrap_or(0)
    }
}

/// The bytes of an item's names and values that count towards limits and capacity.
pub fn item_size(item: &Item) -> usize {
    item.iter().map(|(name, value)| name.len() + value.size()).sum()
}
