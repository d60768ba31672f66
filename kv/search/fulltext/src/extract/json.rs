//! The JSON extractor: nested keys are joined with dots, and the elements of an array share its name.
//!
//! It walks slices of the input instead of a parsed tree. That needs no memory for ignored fields, and keeps each number
//! as it is written, so that a document and a query convert the same digits to the same value.

use super::collector::{Collector, Input};
use crate::{PREVIOUS_FORMAT, schema::TEXT_FIELD};
use serde::{
    Deserializer as _,
    de::{DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor},
};
use serde_json::{Deserializer, value::RawValue};
use std::fmt;

/// Adds the fields of a JSON text. A scalar outside of any object goes to the field `text`.
pub(super) fn read(text: &str, collector: &mut Collector<'_>) -> Result<(), String> {
    let mut walk = Walk { collector, path: String::new(), is_in_object: false, depth: 0 };
    let result = serde_json::from_str(text).and_then(|root| walk.value(root));
    result.map_err(|error| format!("malformed JSON: {error}"))
}

/// The position of a depth-first traversal.
struct Walk<'a, 's> {
    collector: &'a mut Collector<'s>,
    path: String,
    is_in_object: bool,
    /// The number of enclosing objects and arrays.
    depth: usize,
}

impl Walk<'_, '_> {
    fn string_reader(&self) -> StringReader {
        StringReader { is_lossy: self.collector.schema.format() != PREVIOUS_FORMAT }
    }

    fn value(&mut self, value: &RawValue) -> serde_json::Result<()> {
        let json = value.get();
        let name = if self.is_in_object { &self.path } else { TEXT_FIELD };
        match json.as_bytes().first() {
            Some(b'{' | b'[') => {
                if self.collector.admits_depth(self.depth + 1) {
                    self.depth += 1;
                    Deserializer::from_str(json).deserialize_any(&mut *self)?;
                    self.depth -= 1;
                }
            }
            Some(b'"') if json.contains('\\') => {
                let text = self.string_reader().deserialize(&mut Deserializer::from_str(json))?;
                self.collector.add(name, Input::Text(&text));
            }
            Some(b'"') => self.collector.add(name, Input::Text(json.trim_matches('"'))),
            Some(b'n') | None => {}
            Some(_) => self.collector.add(name, Input::Literal(json)),
        }
        Ok(())
    }
}

impl<'de> Visitor<'de> for &mut Walk<'_, '_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object or an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        while let Some(element) = array.next_element()? {
            self.value(element).map_err(A::Error::custom)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let parent_length = self.path.len();
        let is_nested = std::mem::replace(&mut self.is_in_object, true);
        while let Some(key) = object.next_key_seed(self.string_reader())? {
            let value = object.next_value()?;
            if is_nested {
                self.path.push('.');
            }
            self.path.push_str(&key);
            self.value(value).map_err(A::Error::custom)?;
            self.path.truncate(parent_length);
        }
        self.is_in_object = is_nested;
        Ok(())
    }
}

/// Reads a JSON string.
struct StringReader {
    /// Whether half of a surrogate pair, as in text that was cut within an emoji, is replaced and not refused.
    is_lossy: bool,
}

impl<'de> DeserializeSeed<'de> for StringReader {
    type Value = String;

    fn deserialize<D: serde::Deserializer<'de>>(self, input: D) -> Result<String, D::Error> {
        if self.is_lossy { input.deserialize_bytes(self) } else { serde::Deserialize::deserialize(input) }
    }
}

impl Visitor<'_> for StringReader {
    type Value = String;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a string")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<String, E> {
        Ok(String::from_utf8_lossy(bytes).into_owned())
    }
}
