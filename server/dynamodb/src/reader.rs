//! Reads the fields of a request, and reports their faults in DynamoDB's order.
//!
//! No getter fails. It notes the fault and returns a placeholder, and [`read_request`] then discards the result. So a request
//! is read in one pass, and rules that span fields are checked afterwards. A field that nobody has read is refused.

use crate::error::ApiError;
use rondel_dynamodb::model::{self, AttributeValue, Item};
use serde_json::Value;
use std::{cell::RefCell, fmt::Display, ops::RangeInclusive, rc::Rc};

const VIOLATIONS_MAX: usize = 10;
/// The most characters of a value or name that an error repeats.
const ECHO_CHARS_MAX: usize = 1024;

/// The fields of a JSON object. One that is `null` counts as absent.
pub(crate) struct Fields<'a> {
    object: Field<'a>,
    read: Vec<&'static str>,
}

/// A value in a request.
#[derive(Clone)]
pub(crate) struct Field<'a> {
    /// `null` only if a fault has been noted.
    value: &'a Value,
    path: String,
    is_echoed: bool,
    faults: Rc<RefCell<Faults>>,
}

/// The faults of a request, by precedence.
#[derive(Default)]
struct Faults {
    wrong_type: Option<ApiError>,
    violations: Vec<String>,
    invalid: Option<ApiError>,
}

/// Returns what `read` makes of a request's fields, unless one of them is faulty or was left unread.
pub(crate) fn read_request<'a, T>(
    body: &'a Value,
    read: impl FnOnce(&mut Fields<'a>) -> T,
) -> Result<T, ApiError> {
    let request = Field { value: body, path: String::new(), is_echoed: true, faults: Rc::default() };
    let result = request.object(read);
    request.faults.take().into_error().map_or(Ok(result), Err)
}

impl<'a> Fields<'a> {
    pub(crate) fn optional(&mut self, name: &'static str) -> Option<Field<'a>> {
        self.has(name).then(|| self.required(name))
    }

    pub(crate) fn required(&mut self, name: &'static str) -> Field<'a> {
        self.read.push(name);
        let (initial, rest) = name.split_at(1);
        self.object.child(&self.object.value[name], &format_args!("{}{rest}", initial.to_ascii_lowercase()))
    }

    /// Whether a field is present. This does not count as reading it.
    pub(crate) fn has(&self, name: &str) -> bool {
        !self.object.value[name].is_null()
    }

    pub(crate) fn string(&mut self, name: &'static str) -> Option<&'a str> {
        self.optional(name).map(|field| field.string())
    }

    pub(crate) fn boolean(&mut self, name: &'static str) -> Option<bool> {
        self.optional(name).map(|field| field.boolean())
    }

    pub(crate) fn one_of(&mut self, name: &'static str, choices: &[&'static str]) -> Option<&'static str> {
        self.optional(name).map(|field| field.one_of(choices))
    }

    /// Reads `TableName`, which is required and may be an ARN.
    pub(crate) fn table_name(&mut self) -> &'a str {
        self.required("TableName").table_name()
    }

    /// As [`Field::accept`].
    pub(crate) fn accept<T>(&self, result: Result<T, impl Into<ApiError>>) -> Option<T> {
        self.object.accept(result)
    }

    /// As [`Field::refuse`].
    pub(crate) fn refuse(&self, error: ApiError) {
        self.object.refuse(error);
    }

    fn refuse_unread(&self) {
        let mut fields = self.object.value.as_object().into_iter().flatten();
        if let Some((name, _)) =
            fields.find(|(name, value)| !value.is_null() && !self.read.contains(&name.as_str()))
        {
            self.refuse(ApiError::validation(format!(
                "The parameter '{name:.ECHO_CHARS_MAX$}' is not supported"
            )));
        }
    }
}

impl<'a> Field<'a> {
    pub(crate) fn json(&self) -> &'a Value {
        self.value
    }

    pub(crate) fn string(&self) -> &'a str {
        self.typed(self.value.as_str(), "a string").unwrap_or_default()
    }

    pub(crate) fn boolean(&self) -> bool {
        self.typed(self.value.as_bool(), "a boolean").unwrap_or_default()
    }

    /// Reads an integer as any type that holds all of `range`.
    pub(crate) fn integer<T: TryFrom<i64> + Default>(&self, range: RangeInclusive<i64>) -> T {
        let Some(number) = self.typed(self.value.as_i64(), "an integer") else { return T::default() };
        self.check_range("value", &number, &range);
        T::try_from(number).unwrap_or_default()
    }

    /// Reads a member of an enumeration. The error lists `choices` in their order.
    pub(crate) fn one_of(&self, choices: &[&'static str]) -> &'static str {
        let text = self.string();
        choices.iter().copied().find(|choice| *choice == text).unwrap_or_else(|| {
            self.violate(&format!("Member must satisfy enum value set: [{}]", choices.join(", ")));
            ""
        })
    }

    /// Reads the name of a table or an index.
    pub(crate) fn name(&self) -> &'a str {
        let name = self.string();
        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte)) {
            self.violate("Member must satisfy regular expression pattern: [a-zA-Z0-9_.-]+");
        }
        self.length(3..=255);
        name
    }

    /// Reads the name or the ARN of a table.
    pub(crate) fn table_name(&self) -> &'a str {
        let name = self.string();
        if name.is_empty() || name.starts_with("arn:") { self.length(1..=1024).string() } else { self.name() }
    }

    /// Checks that a key of this map is the name or the ARN of a table.
    pub(crate) fn check_table_key(&self, key: &str) {
        Field { value: &key.into(), ..self.clone() }.table_name();
    }

    pub(crate) fn item(&self) -> Item {
        self.typed(self.value.as_object(), "a map")
            .and_then(|_| self.accept(model::item_from_json(self.value)))
            .unwrap_or_default()
    }

    pub(crate) fn attribute_value(&self) -> AttributeValue {
        let object = self.typed(self.value.as_object(), "an attribute value");
        object
            .and_then(|_| self.accept(AttributeValue::from_json(self.value)))
            .unwrap_or(AttributeValue::Null)
    }

    /// Reads a nested structure, and refuses the fields that `read` leaves.
    pub(crate) fn object<T>(&self, read: impl FnOnce(&mut Fields<'a>) -> T) -> T {
        self.typed(self.value.as_object(), "a structure");
        let mut fields = Fields { object: self.clone(), read: Vec::new() };
        let result = read(&mut fields);
        fields.refuse_unread();
        result
    }

    /// Returns the members of a list whose length is in `length`, and otherwise none.
    pub(crate) fn list(&self, length: RangeInclusive<usize>) -> impl Iterator<Item = Self> + use<'a> {
        let members = self
            .typed(self.value.as_array(), "a list")
            .filter(|list| self.check_range("length", &list.len(), &length));
        let list = self.clone();
        members
            .into_iter()
            .flatten()
            .zip(1_usize..)
            .map(move |(value, place)| list.child(value, &format_args!("{place}.member")))
    }

    /// Returns the entries of a map whose length is in `length`, and otherwise none.
    pub(crate) fn entries(
        &self,
        length: RangeInclusive<usize>,
    ) -> impl Iterator<Item = (&'a str, Self)> + use<'a> {
        let entries = self
            .typed(self.value.as_object(), "a map")
            .filter(|map| self.check_range("length", &map.len(), &length));
        let map = self.clone();
        entries.into_iter().flatten().map(move |(key, value)| {
            (key.as_str(), map.child(value, &format_args!("{key:.ECHO_CHARS_MAX$}.member")))
        })
    }

    /// Checks the number of a string's characters.
    pub(crate) fn length(&self, range: RangeInclusive<usize>) -> &Self {
        self.check_range("length", &self.string().chars().count(), &range);
        self
    }

    /// Reports violations at `path` and without the value, as DynamoDB does for a few fields.
    pub(crate) fn reported_at(self, path: &str) -> Self {
        Self { path: format!("{path:.ECHO_CHARS_MAX$}"), is_echoed: false, ..self }
    }

    /// Notes that the value fails a constraint, such as "Member must have …".
    pub(crate) fn violate(&self, constraint: &str) {
        let echo = match self.value {
            Value::Null => return,
            _ if !self.is_echoed => String::new(),
            Value::String(text) => format!("'{text:.ECHO_CHARS_MAX$}' "),
            Value::Array(list) if !list.is_empty() => format!("'[{} members]' ", list.len()),
            Value::Object(map) if !map.is_empty() => format!("'{{{} entries}}' ", map.len()),
            other => format!("'{other}' "),
        };
        self.note_violation(&echo, constraint);
    }

    /// As [`Self::violate`], with `shown` in place of the value.
    pub(crate) fn violate_as(&self, shown: &str, constraint: &str) {
        self.note_violation(&format!("'{shown:.ECHO_CHARS_MAX$}' "), constraint);
    }

    /// Notes an error. The first one is reported, unless a field has a wrong type or violates a constraint.
    pub(crate) fn refuse(&self, error: ApiError) {
        self.faults.borrow_mut().invalid.get_or_insert(error);
    }

    /// Returns a result's value, or [refuses](Self::refuse) the request with its error.
    pub(crate) fn accept<T>(&self, result: Result<T, impl Into<ApiError>>) -> Option<T> {
        result.map_err(|error| self.refuse(error.into())).ok()
    }

    fn child(&self, value: &'a Value, name: &dyn Display) -> Self {
        let is_request = self.path.is_empty();
        let path = if is_request { name.to_string() } else { format!("{}.{name}", self.path) };
        let child = Self { value, path, is_echoed: true, faults: Rc::clone(&self.faults) };
        if value.is_null() && (is_request || !self.value.is_null()) {
            child.note_violation("null ", "Member must not be null");
        }
        child
    }

    fn typed<T>(&self, value: Option<T>, expected: &str) -> Option<T> {
        if value.is_none() && !self.value.is_null() {
            let error =
                || ApiError::new("SerializationException", format!("Expected {expected} at '{}'", self.path));
            self.faults.borrow_mut().wrong_type.get_or_insert_with(error);
        }
        value
    }

    fn check_range<T: PartialOrd + Display>(
        &self,
        what: &str,
        actual: &T,
        range: &RangeInclusive<T>,
    ) -> bool {
        if actual < range.start() {
            self.violate(&format!("Member must have {what} greater than or equal to {}", range.start()));
        } else if actual > range.end() {
            self.violate(&format!("Member must have {what} less than or equal to {}", range.end()));
        }
        range.contains(actual)
    }

    fn note_violation(&self, echo: &str, constraint: &str) {
        let violations = &mut self.faults.borrow_mut().violations;
        if violations.len() < VIOLATIONS_MAX {
            violations
                .push(format!("Value {echo}at '{}' failed to satisfy constraint: {constraint}", self.path));
        }
    }
}

impl Faults {
    fn into_error(self) -> Option<ApiError> {
        let count = self.violations.len();
        let violated = (count > 0).then(|| {
            let plural = if count == 1 { "" } else { "s" };
            ApiError::validation(format!(
                "{count} validation error{plural} detected: {}",
                self.violations.join("; ")
            ))
        });
        self.wrong_type.or(violated).or(self.invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn wrong_types_precede_constraints_which_precede_unread_fields() {
        for (body, expected) in [
            (json!({ "TableName": "abc", "Parts": [{ "Size": 1 }], "Other": null }), "accepted"),
            (
                json!({ "TableName": "abc", "Parts": [{ "Size": 1, "Other": 1 }] }),
                "The parameter 'Other' is not",
            ),
            (
                json!({ "TableName": "abc", "Parts": [null] }),
                "1 validation error detected: Value null at 'parts.1.member'",
            ),
            (json!({ "TableName": "a", "Parts": [{ "Size": 0, "Other": 1 }] }), "2 validation errors"),
            (
                json!({ "TableName": "a", "Parts": [{ "Size": "1" }] }),
                "Expected an integer at 'parts.1.member.size'",
            ),
            (json!([]), "Expected a structure"),
        ] {
            let read = read_request(&body, |fields| {
                fields.table_name();
                for part in fields.required("Parts").list(1..=2) {
                    part.object(|fields| fields.required("Size").integer::<u8>(1..=9));
                }
            });
            let outcome = read.map_or_else(|error| error.message, |()| "accepted".into());
            assert!(outcome.starts_with(expected), "{body}: {outcome}");
        }
    }
}
