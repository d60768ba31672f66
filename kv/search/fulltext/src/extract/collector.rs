//! Applies a schema to the values that an extractor finds: converts, copies, and enforces the limits of a document.

use super::{DEPTH_MAX, VALUE_BYTES_MAX};
use crate::{
    PREVIOUS_FORMAT,
    document::Value,
    number,
    preemption::sampled_checkpoint,
    schema::{FieldDef, Kind, NAME_BYTES_MAX, RESERVED_PREFIX, Schema},
};
use std::collections::BTreeSet;

/// A value as an extractor finds it.
#[derive(Clone, Copy)]
pub(super) enum Input<'a> {
    Text(&'a str),
    /// A JSON number or boolean as it is written, so that a string field keeps every digit.
    Literal(&'a str),
    /// A value of a CRDT.
    Typed(&'a Value),
}

impl<'a> Input<'a> {
    fn convert(self, kind: Kind) -> Result<Value, String> {
        match (self, kind) {
            (Input::Text(text), Kind::Auto) => Ok(Value::Text(text.to_owned())),
            (Input::Text(text) | Input::Literal(text), _) => Value::parse(kind, text),
            (Input::Typed(value), Kind::Auto) => Ok(value.clone()),
            (Input::Typed(value), _) => Value::parse(kind, &value.to_string()),
        }
    }

    fn as_text(self) -> Option<&'a str> {
        match self {
            Input::Text(text) => Some(text),
            Input::Typed(Value::Text(text)) => Some(text),
            Input::Literal(_) | Input::Typed(_) => None,
        }
    }

    fn truncate(self, characters_max: Option<usize>) -> Input<'a> {
        let start = || {
            let text = self.as_text()?;
            Some(Input::Text(&text[..text.char_indices().nth(characters_max?)?.0]))
        };
        start().unwrap_or(self)
    }
}

/// The fields of a document that is being extracted.
pub(super) struct Collector<'a> {
    pub(super) schema: &'a Schema,
    fields: Vec<(String, Value)>,
    names: BTreeSet<String>,
    text_bytes: usize,
    /// Whether the document has reached its limit of values or bytes, and takes no more.
    is_full: bool,
    /// Why the first value was left out.
    problem: Option<String>,
}

impl<'a> Collector<'a> {
    pub(super) fn new(schema: &'a Schema) -> Collector<'a> {
        Collector {
            schema,
            fields: Vec::new(),
            names: BTreeSet::new(),
            text_bytes: 0,
            is_full: false,
            problem: None,
        }
    }

    /// Adds a value to the field `name` if the schema defines it, and to the destinations of its `copyField` rules.
    pub(super) fn add(&mut self, name: &str, mut input: Input<'_>) {
        sampled_checkpoint();

        // An object must not be able to pose as another key.
        if self.is_full || name.starts_with(RESERVED_PREFIX) {
            return;
        }
        let schema = self.schema;
        if let Some(field) = schema.field(name) {
            // As text, an integer beyond 64 bits keeps every digit and still compares as a number.
            if let (Kind::Auto, Input::Literal(digits)) = (field.kind, input)
                && schema.format() != PREVIOUS_FORMAT
                && number::is_integer(digits)
                && digits.parse::<i64>().is_err()
            {
                input = Input::Text(digits);
            }

            let is_added = self.push(name, field, input);
            if field.kind == Kind::Auto && !(is_added && input.as_text().is_some()) {
                return;
            }
        }
        for copy in schema.copies(name) {
            sampled_checkpoint();
            self.push(&copy.destination, copy.field, input.truncate(copy.characters_max));
        }
    }

    /// Whether content at `depth`, where the root is 1, is indexed. If it is not, that is reported.
    pub(super) fn admits_depth(&mut self, depth: usize) -> bool {
        depth <= DEPTH_MAX || self.refuse(|| format!("the value is nested more than {DEPTH_MAX} levels deep"))
    }

    /// Appends the collected fields to `fields`, and returns why the first value was left out, if any was.
    pub(super) fn finish(mut self, fields: &mut Vec<(String, Value)>) -> Option<String> {
        fields.append(&mut self.fields);
        self.problem
    }

    /// Returns whether the value was added.
    fn push(&mut self, name: &str, field: FieldDef, input: Input<'_>) -> bool {
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
            return self.refuse(|| {
                format!("a field name must have 1 to {NAME_BYTES_MAX} bytes and no control characters")
            });
        }
        let is_new = !self.names.contains(name);
        if is_new && self.names.len() == NAMES_MAX {
            return self.refuse(|| format!("the document has more than {NAMES_MAX} fields"));
        }
        if !is_new && !field.is_multi_valued {
            return self.refuse(|| format!("field `{name}` has several values but is not multi-valued"));
        }
        let value = match input.convert(field.kind) {
            Ok(value) => value,
            Err(cause) => return self.refuse(|| format!("field `{name}`: {cause}")),
        };
        if let Value::Text(text) = &value {
            self.text_bytes += text.len();
        }
        if self.fields.len() == VALUES_MAX || self.text_bytes > TEXT_BYTES_MAX {
            self.is_full = true;
            return self.refuse(|| {
                format!("the document has more than {VALUES_MAX} values or {TEXT_BYTES_MAX} bytes of text")
            });
        }
        if is_new {
            self.names.insert(name.to_owned());
        }
        self.fields.push((name.to_owned(), value));
        true
    }

    /// Records the cause unless an earlier one is known, and returns false.
    fn refuse(&mut self, cause: impl FnOnce() -> String) -> bool {
        self.problem.get_or_insert_with(cause);
        false
    }
}

/// Distinct field names in a document. Objects that use data as JSON keys would otherwise bloat the term dictionary.
const NAMES_MAX: usize = 1_000;

/// Values in a document, copies included.
const VALUES_MAX: usize = 100_000;

/// Text in a document: enough for the largest value and one copy of it.
const TEXT_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
