//! A JSON parser that keeps an object's pairs in order, duplicate names included, since each pair may be an operation.

use crate::limits::ITEMS_MAX;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor},
};
use std::{cell::Cell, fmt};

/// The deepest nesting of arrays and objects: more than the deepest map needs, which is two levels for each map.
const DEPTH_MAX: usize = 80;

/// The subset of JSON that operations use.
#[derive(Debug, PartialEq)]
pub(super) enum Json {
    Whole(i64),
    Text(String),
    List(Vec<Json>),
    Pairs(Vec<(String, Json)>),
    Boolean(bool),
    Null,
    /// A fraction, which no operation uses.
    Other,
}

/// Reads at most [`ITEMS_MAX`] values in [`DEPTH_MAX`] levels.
impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Reader { values: &Cell::new(0), depth: 1 }.deserialize(from)
    }
}

/// Reads one value.
#[derive(Clone, Copy)]
struct Reader<'a> {
    /// How many values of the body have been read.
    values: &'a Cell<usize>,
    depth: usize,
}

impl Reader<'_> {
    fn nested(self) -> Self {
        Self { depth: self.depth + 1, ..self }
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Json;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Json, D::Error> {
        self.values.set(self.values.get() + 1);
        if self.values.get() > ITEMS_MAX {
            return Err(D::Error::custom(format_args!("more than {ITEMS_MAX} values; split the change")));
        }
        if self.depth > DEPTH_MAX {
            return Err(D::Error::custom(format_args!("more than {DEPTH_MAX} levels; flatten the value")));
        }
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Json;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("JSON")
    }

    fn visit_i64<E>(self, number: i64) -> Result<Json, E> {
        Ok(Json::Whole(number))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Json, E> {
        Ok(i64::try_from(number).map_or(Json::Other, Json::Whole))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Json, E> {
        Ok(Json::Other)
    }

    fn visit_bool<E>(self, truth: bool) -> Result<Json, E> {
        Ok(Json::Boolean(truth))
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_str<E>(self, text: &str) -> Result<Json, E> {
        Ok(Json::Text(text.to_owned()))
    }

    fn visit_string<E>(self, text: String) -> Result<Json, E> {
        Ok(Json::Text(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Json, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = from.next_element_seed(self.nested())? {
            items.push(item);
        }
        Ok(Json::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<Json, A::Error> {
        let mut pairs = Vec::new();
        while let Some(name) = from.next_key()? {
            pairs.push((name, from.next_value_seed(self.nested())?));
        }
        Ok(Json::Pairs(pairs))
    }
}
