//! The parser of all expressions: recursive descent over at most 4 KB, which stops at the first mistake.
//!
//! This file resolves placeholders. All uses of one share its name or value, so a tree is about as large as its request.
//! `cursor` reads what the grammars have in common, and `condition` and `update` are the grammars.

mod condition;
mod cursor;
mod reserved;
mod update;

use crate::{
    AttributeValue, Condition, ExpressionError, KeyCondition, Projection, Update, ValueError, error::excerpt,
    json, key_condition,
};
use cursor::{Cursor, Parsed, check_disjoint, is_word_char};
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc};

/// Parses the expressions that share one set of placeholders. Call [`Self::finish`] after the last.
#[derive(Debug, Default)]
pub struct ExpressionParser {
    names: BTreeMap<String, Placeholder<str>>,
    values: BTreeMap<String, Placeholder<AttributeValue>>,
    has_parsed: bool,
}

impl ExpressionParser {
    /// Validates a request's `ExpressionAttributeNames` and `ExpressionAttributeValues`.
    pub fn new(names: Option<&Value>, values: Option<&Value>) -> Result<Self, ValueError> {
        let mut bytes = 0;
        let names = read_placeholders(NAMES, '#', names, &mut bytes, |name| {
            json::check_name(json::string(name)?).map(|name| (name.len(), Arc::from(name)))
        })?;
        let values = read_placeholders(VALUES, ':', values, &mut bytes, |value| {
            AttributeValue::from_json(value).map(|value| (value.size(), Arc::new(value)))
        })?;
        Ok(Self { names, values, has_parsed: false })
    }

    /// Parses a `ConditionExpression`.
    pub fn condition(&mut self, text: &str) -> Result<Condition, ExpressionError> {
        self.parse("ConditionExpression", text, Cursor::condition)
    }

    /// Parses a `FilterExpression`.
    pub fn filter(&mut self, text: &str) -> Result<Condition, ExpressionError> {
        self.parse("FilterExpression", text, Cursor::condition)
    }

    /// Parses a `KeyConditionExpression` into one condition per attribute. The caller checks them against the schema.
    pub fn key_condition(&mut self, text: &str) -> Result<Vec<KeyCondition>, ExpressionError> {
        let mut keys = Vec::new();
        key_condition::collect(self.parse("KeyConditionExpression", text, Cursor::condition)?, &mut keys)?;
        Ok(keys)
    }

    /// Parses an `UpdateExpression`.
    pub fn update(&mut self, text: &str) -> Result<Update, ExpressionError> {
        self.parse("UpdateExpression", text, Cursor::update)
    }

    /// Parses a `ProjectionExpression`.
    pub fn projection(&mut self, text: &str) -> Result<Projection, ExpressionError> {
        self.parse("ProjectionExpression", text, |cursor| {
            let paths = cursor.separated(",", Cursor::path)?;
            check_disjoint(paths.iter().zip(0..).collect())?;
            Ok(Projection::new(paths))
        })
    }

    /// Checks that the expressions have used every placeholder.
    pub fn finish(self) -> Result<(), ExpressionError> {
        self.check_used(NAMES, &self.names)?;
        self.check_used(VALUES, &self.values)
    }

    fn parse<'a, T>(
        &'a mut self,
        parameter: &'static str,
        text: &'a str,
        rule: fn(&mut Cursor<'a>) -> Parsed<T>,
    ) -> Result<T, ExpressionError> {
        self.has_parsed = true;
        Cursor::parse(self, text, rule).map_err(|reason| ExpressionError::Invalid { parameter, reason })
    }

    fn check_used<T: ?Sized>(
        &self,
        parameter: &'static str,
        placeholders: &BTreeMap<String, Placeholder<T>>,
    ) -> Result<(), ExpressionError> {
        let unused: Vec<_> =
            placeholders.iter().filter(|(_, entry)| !entry.is_used).map(|(key, _)| &**key).collect();
        match (unused.is_empty(), self.has_parsed) {
            (true, _) => Ok(()),
            (false, true) => {
                Err(ExpressionError::Unused { parameter, keys: excerpt(&unused.join(", ")).into() })
            }
            (false, false) => Err(ExpressionError::NoExpression(parameter)),
        }
    }
}

#[derive(Debug)]
struct Placeholder<T: ?Sized> {
    content: Arc<T>,
    is_used: bool,
}

impl<T: ?Sized> Placeholder<T> {
    fn resolve(&mut self) -> Arc<T> {
        self.is_used = true;
        Arc::clone(&self.content)
    }
}

/// Reads one map of placeholders. `read` returns an entry's size and content, and `bytes` sums the sizes.
fn read_placeholders<T: ?Sized>(
    parameter: &'static str,
    sigil: char,
    map: Option<&Value>,
    bytes: &mut usize,
    read: impl Fn(&Value) -> Result<(usize, Arc<T>), ValueError>,
) -> Result<BTreeMap<String, Placeholder<T>>, ValueError> {
    let invalid = |reason| ValueError::Placeholders { parameter, reason };
    let map = map.filter(|map| !map.is_null()).map(json::object).transpose()?;
    if map.is_some_and(|map| map.is_empty()) {
        return Err(invalid("must not be empty".into()));
    }

    let mut placeholders = BTreeMap::new();
    for (key, entry) in map.into_iter().flatten() {
        if key.len() > KEY_BYTES_MAX {
            return Err(invalid(format!(
                "contains invalid key: The key is too long; size of key: {}",
                key.len()
            )));
        }
        if !key.strip_prefix(sigil).is_some_and(|word| !word.is_empty() && word.chars().all(is_word_char)) {
            return Err(invalid(format!("contains invalid key: Syntax error; key: \"{key}\"")));
        }

        let (size, content) = read(entry).map_err(|error| match error {
            ValueError::Malformed(_) => error,
            _ => invalid(format!("contains invalid value: {error} for key {key}")),
        })?;
        *bytes += key.len() + size;
        if *bytes > PLACEHOLDER_BYTES_MAX {
            return Err(invalid("exceeds the maximum size of 2 MB for all names and values".into()));
        }
        placeholders.insert(key.clone(), Placeholder { content, is_used: false });
    }
    Ok(placeholders)
}

const NAMES: &str = "ExpressionAttributeNames";
const VALUES: &str = "ExpressionAttributeValues";
/// DynamoDB's limit for a placeholder such as `#name`.
const KEY_BYTES_MAX: usize = 255;
/// DynamoDB's limit for all placeholders with their names and values.
const PLACEHOLDER_BYTES_MAX: usize = 2 << 20;
