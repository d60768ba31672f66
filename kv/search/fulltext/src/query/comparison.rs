//! Plans equality, and encodes the operands of comparisons.
//!
//! An untyped field may hold values of any type, so there the operand decides which type is compared.

use super::{
    plan::{Field, Node, Planner, all_of, any_of},
    syntax::Literal,
};
use crate::{Kind, PREVIOUS_FORMAT, QueryError, Value, cell, date, number, term};
use std::ops::Bound;

impl Planner<'_> {
    /// Plans `field:=value`.
    pub(super) fn equality(&self, field: Field<'_>, literal: &Literal) -> Result<Node, QueryError> {
        let text = literal.text.as_str();
        match field.kind {
            Kind::Text(_) => {
                return Err(field.error("a text field has only words; copy it to a string field"));
            }
            Kind::Auto => {}
            _ => return Ok(field.term(&self.typed_key(field, text)?)),
        }

        let mut forms = vec![self.same_cell(field, &Value::Text(text.to_owned()))];
        if literal.is_quoted {
            // A facet shows the number 7 and the text "7" alike, so its label must select both.
            let value = Value::parse(Kind::Auto, text).ok();
            let value = value.filter(|value| !matches!(value, Value::Text(_)) && value.to_string() == text);
            forms.extend(value.map(|value| self.same_cell(field, &value)));
        } else {
            forms.extend(self.inferred_key(field, literal).map(|key| field.term(&key)));
        }
        Ok(any_of(forms))
    }

    /// Terms ignore case and spelling, so they only find the candidates that the column then confirms.
    fn same_cell(&self, field: Field<'_>, value: &Value) -> Node {
        let format = self.schema.format();
        let candidates = match value {
            _ if term::is_prose(field.kind, value) => vec![term::PRESENT],
            Value::Text(_) => term::encode(field.kind, value),
            _ => cell::key(format, field.kind, value),
        };

        let entry = cell::encode(format, field.kind, value);
        all_of(vec![field.term(&candidates), Node::Cell { field: field.name.to_owned(), entry }])
    }

    /// The encoded number, boolean or time that `literal` stands for in an untyped field.
    pub(super) fn inferred_key(&self, field: Field<'_>, literal: &Literal) -> Option<Vec<u8>> {
        let text = literal.text.as_str();
        match self.number_key(text) {
            Some(_) if self.schema.format() != PREVIOUS_FORMAT && number::is_padded(text) => {
                Some(string_key(text))
            }
            Some(key) => Some(key),
            None => match text.parse() {
                Ok(boolean) => Some(term::encode(Kind::Auto, &Value::Boolean(boolean))),
                // A term such as `2024-02-29-draft` is text, not malformed arithmetic.
                Err(_) => self.time_key(field, literal).ok().flatten(),
            },
        }
    }

    /// Keeps `words` from matching the value `"5"` if `text` is a number such as `-5` or `.5`, whose word is `5`.
    pub(super) fn without_other_number(&self, field: Field<'_>, text: &str, words: Node) -> Node {
        let digits = text.trim_start_matches(['-', '.']);
        if self.schema.format() == PREVIOUS_FORMAT || digits == text || !number::is_integer(digits) {
            return words;
        }
        Node::Boolean {
            must: vec![words],
            should: Vec::new(),
            must_not: vec![field.term(&string_key(digits))],
        }
    }

    /// The encoded value of `text` in a field of one type.
    pub(super) fn typed_key(&self, field: Field<'_>, text: &str) -> Result<Vec<u8>, QueryError> {
        let instant = if field.kind == Kind::Date { self.instant(field, text)? } else { None };
        let value = match instant {
            Some(instant) => Value::Date(date::to_ms(instant)),
            None => Value::parse(field.kind, text).map_err(|problem| field.error(problem))?,
        };
        Ok(cell::key(self.schema.format(), field.kind, &value))
    }

    pub(super) fn number_key(&self, text: &str) -> Option<Vec<u8>> {
        if self.schema.format() != PREVIOUS_FORMAT {
            return number::parse(text);
        }
        let key = term::encode(Kind::Auto, &Value::parse(Kind::Auto, text).ok()?);
        (key[0] == term::NUMBER).then_some(key)
    }

    /// Quotes turn off date arithmetic, so that any text can be an operand.
    pub(super) fn time_key(
        &self,
        field: Field<'_>,
        literal: &Literal,
    ) -> Result<Option<Vec<u8>>, QueryError> {
        if literal.is_quoted && date::parse(&literal.text).is_none() {
            return Ok(None);
        }
        Ok(self.instant(field, &literal.text)?.map(cell::time_key))
    }

    fn instant(
        &self,
        field: Field<'_>,
        text: &str,
    ) -> Result<Option<tantivy::time::OffsetDateTime>, QueryError> {
        if self.schema.format() == PREVIOUS_FORMAT && date::after_now(text).is_none() {
            return Ok(None);
        }
        self.require_upgrade("date expressions with `NOW`")?;
        date::evaluate(text, self.options.now_ms).map_err(|problem| field.error(problem))
    }
}

/// The value at which a range ends, unless that end is open.
pub(super) fn end_of<T>(bound: Bound<T>) -> Option<T> {
    match bound {
        Bound::Included(end) | Bound::Excluded(end) => Some(end),
        Bound::Unbounded => None,
    }
}

/// The encoded value of `text` as a string of an untyped field.
pub(super) fn string_key(text: &str) -> Vec<u8> {
    term::encode(Kind::Auto, &Value::Text(text.to_owned()))
}

/// Whether `text` is a number or a time, which words cannot be compared with.
pub(super) fn is_number_or_time(text: &str) -> bool {
    number::parse(text).is_some() || matches!(date::evaluate(text, Some(0)), Ok(Some(_)))
}
