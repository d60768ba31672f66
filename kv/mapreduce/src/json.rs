//! The JSON that flows between phases: lists of values, and the names of objects.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use rondel_kv::{Bucket, DEFAULT_TYPE};
use rondel_search::scheduler::sampled_checkpoint;
use serde::{Serialize, Serializer, ser::SerializeMap as _};
use serde_json::{Value, value::RawValue};
use std::fmt::Display;

/// The most JSON values, nested ones included, that are parsed at once. A parsed value takes up to 80 bytes.
const PARSED_VALUES_MAX: usize = 2_000_000;
/// The memory limit of one parsed value, with all that it contains.
const TREE_BYTES_MAX: usize = 48 << 20;
/// An error quotes this many characters of a user's text.
const QUOTED_CHARS_MAX: usize = 100;

/// A list of values, kept as the text of a JSON array, so that passing it on needs no parsing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Values(Vec<u8>);

impl Default for Values {
    fn default() -> Self {
        Self(b"[]".to_vec())
    }
}

impl Values {
    /// Accepts a function's result if it is a JSON array.
    pub(crate) fn of_result(result: &[u8]) -> Result<Self, String> {
        let mut values = Self::default();
        values.extend(elements(result)?);
        Ok(values)
    }

    /// Appends valid JSON values that are separated by commas.
    pub(crate) fn extend(&mut self, elements: &[u8]) {
        if !elements.is_empty() {
            let separator: &[u8] = if self.is_empty() { b"" } else { b"," };
            self.0.pop();
            [separator, elements, b"]"].iter().for_each(|part| self.0.extend_from_slice(part));
        }
    }

    pub(crate) fn push(&mut self, value: &impl Serialize) {
        self.extend(&encode(value));
    }

    /// Returns the values, separated by commas.
    pub(crate) fn elements(&self) -> &[u8] {
        &self.0[1..self.0.len() - 1]
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.elements().is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn into_array(self) -> Vec<u8> {
        self.0
    }

    /// Parses the values as keys, and skips those that stand for missing objects.
    pub(crate) fn keys(&self) -> Result<Vec<Key>, String> {
        let found = self.each()?.into_iter().filter(|value| !is_not_found(value));
        found.map(|value| Key::parse(&parse(value)?)).collect()
    }

    /// Returns the text of each value.
    pub(crate) fn each(&self) -> Result<Vec<&RawValue>, String> {
        if outside_strings(self.0.iter()).filter(|byte| matches!(byte, b',' | b'[' | b'{')).count()
            > PARSED_VALUES_MAX
        {
            return Err(format!("the phase would hold more than {PARSED_VALUES_MAX} values at once"));
        }
        serde_json::from_slice(&self.0).map_err(|error| error.to_string())
    }
}

/// Returns the comma-separated elements of a JSON array.
pub(crate) fn elements(array: &[u8]) -> Result<&[u8], String> {
    let text = serde_json::from_slice::<&RawValue>(array)
        .map_err(|error| format!("the result is not JSON: {error}"))?;
    let inner = text.get().strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    inner
        .map(|inner| inner.trim_ascii().as_bytes())
        .ok_or_else(|| format!("{} is not an array", quoted(text)))
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("these types have only strings as keys")
}

pub(crate) fn parse(value: &RawValue) -> Result<Value, String> {
    check_tree_size([value.get().as_bytes()])?;
    serde_json::from_str(value.get()).map_err(|error| format!("{}: {error}", quoted(value)))
}

/// Refuses JSON texts that would take too much memory as [`Value`]s, which can be a hundred times their size.
pub(crate) fn check_tree_size<'a>(texts: impl IntoIterator<Item = &'a [u8]>) -> Result<(), String> {
    let mut slots = 0;
    for byte in outside_strings(texts.into_iter().flatten()) {
        match byte {
            b',' | b':' => slots += 1,
            // A collection allocates room for several elements at once.
            b'[' | b'{' => slots += 4,
            _ => {}
        }
    }
    sampled_checkpoint();

    if slots * size_of::<Value>() > TREE_BYTES_MAX {
        return Err(format!("a JSON value would take more than {} MiB when parsed", TREE_BYTES_MAX >> 20));
    }
    Ok(())
}

/// Leaves out the contents of the strings in a JSON text.
fn outside_strings<'a>(json: impl Iterator<Item = &'a u8>) -> impl Iterator<Item = u8> {
    let mut is_in_string = false;
    let mut is_escaped = false;
    json.copied().filter(move |byte| {
        is_in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        !is_in_string
    })
}

/// Shortens a user's text for an error message, and escapes its control characters for logs and terminals.
pub(crate) fn quoted(text: impl Display) -> String {
    let mut shown = String::new();
    for (index, character) in text.to_string().chars().enumerate() {
        match character {
            _ if index == QUOTED_CHARS_MAX => return format!("`{shown}…`"),
            _ if character.is_control() => shown.extend(character.escape_default()),
            _ => shown.push(character),
        }
    }
    format!("`{shown}`")
}

/// Bytes as JSON: a string or, unless they are UTF-8, `{"base64": …}`.
#[derive(Clone, Copy)]
pub(crate) struct Text<'a>(pub(crate) &'a [u8]);

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if let Ok(text) = str::from_utf8(self.0) {
            return out.serialize_str(text);
        }
        let mut map = out.serialize_map(Some(1))?;
        map.serialize_entry("base64", &BASE64_STANDARD.encode(self.0))?;
        map.end()
    }
}

/// The inverse of [`Text`].
pub(crate) fn bytes(value: &Value) -> Result<Bytes, String> {
    let encoded = value.get("base64").and_then(Value::as_str);
    match (value.as_str(), encoded.and_then(|encoded| BASE64_STANDARD.decode(encoded).ok())) {
        (Some(text), _) => Ok(Bytes::copy_from_slice(text.as_bytes())),
        (_, Some(bytes)) => Ok(bytes.into()),
        _ => Err(format!("{} is neither a string nor {{\"base64\": …}}", quoted(value))),
    }
}

/// Parses a bucket: its name, or `[type, name]`.
pub(crate) fn bucket(value: &Value, kind: Option<&Value>) -> Result<Bucket, String> {
    let bucket = match (value.as_array().map(Vec::as_slice), kind.filter(|kind| !kind.is_null())) {
        (Some([kind, name]), None) => Bucket::typed(bytes(kind)?, bytes(name)?),
        (_, Some(kind)) => Bucket::typed(bytes(kind)?, bytes(value)?),
        _ => Bucket::new(bytes(value)?),
    };
    bucket.map_err(|error| error.to_string())
}

/// An input of a map phase: an object's name, and data for the function.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Key {
    pub(crate) bucket: Bucket,
    pub(crate) key: Bytes,
    /// JSON text.
    pub(crate) data: Option<String>,
    /// Whether a listing has found the key. If the object was deleted since, it is skipped.
    pub(crate) is_listed: bool,
}

impl Key {
    /// Parses `[bucket, key]`, optionally followed by data and a bucket type.
    pub(crate) fn parse(value: &Value) -> Result<Self, String> {
        let Some([name, key, rest @ ..]) = value.as_array().map(Vec::as_slice).filter(|all| all.len() <= 4)
        else {
            return Err(format!(
                "{} is not [bucket, key], [bucket, key, data] or [bucket, key, data, type]",
                quoted(value)
            ));
        };
        let (bucket, key) = (bucket(name, rest.get(1))?, bytes(key)?);
        bucket.row(&key).map_err(|error| error.to_string())?;
        let data = rest.first().filter(|data| !data.is_null()).map(Value::to_string);
        Ok(Self { bucket, key, data, is_listed: false })
    }

    /// Appends the key in the shortest form that [`Key::parse`] takes.
    pub(crate) fn append_to(&self, values: &mut Values) {
        let (bucket, key) = (Text(self.bucket.name()), Text(&self.key));
        match (raw(self.data.as_deref()), self.bucket.kind() == DEFAULT_TYPE) {
            (None, true) => values.push(&(bucket, key)),
            (data, true) => values.push(&(bucket, key, data)),
            (data, false) => values.push(&(bucket, key, data, Text(self.bucket.kind()))),
        }
    }
}

/// Embeds JSON text in a serialized value.
pub(crate) fn raw(json: Option<&str>) -> Option<&RawValue> {
    serde_json::from_str(json?).ok()
}

/// Whether a value stands for a missing object. A user's data may have a field `not_found` too.
pub(crate) fn is_not_found(value: &RawValue) -> bool {
    value.get().starts_with(r#"{"not_found":{"bucket":"#)
}

/// Names a bucket in a message.
pub(crate) fn shown(kind: &[u8], bucket: &[u8]) -> String {
    let (name, kind_name) = (String::from_utf8_lossy(bucket), String::from_utf8_lossy(kind));
    if kind == DEFAULT_TYPE { name.into_owned() } else { format!("{kind_name}/{name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_count_as_values_only_outside_strings() {
        let numbers = "1,".repeat(PARSED_VALUES_MAX);
        let text = Values(format!(r#"["\"{numbers}"]"#).into_bytes());
        let list = Values(format!(r#"["\\",{numbers}1]"#).into_bytes());

        assert_eq!(text.each().unwrap().len(), 1);
        assert!(list.each().is_err());
    }
}
