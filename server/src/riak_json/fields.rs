//! Strict reading of a request body that is one JSON object. Every error names its field.

use super::{batch, pairs::Json};
use crate::operations::Error;
use bytes::Bytes;
use std::{collections::BTreeMap, fmt::Display, ops::RangeInclusive};

/// The fields of a body. A getter returns `None` for a field that is absent or null.
pub(crate) struct Fields(BTreeMap<String, Json>);

impl Fields {
    /// Parses an object whose fields are among `known`. An empty body has no fields.
    pub(crate) fn parse(body: &[u8], known: &[&str]) -> Result<Self, Error> {
        let pairs = match serde_json::from_slice(if body.is_empty() { b"{}" } else { body }) {
            Ok(Json::Pairs(pairs)) => pairs,
            Ok(_) => return Err(Error::Bad("the body must be a JSON object".into())),
            Err(error) => return Err(Error::Bad(format!("the body is not valid JSON: {error}"))),
        };
        Self::of_pairs(pairs, known)
    }

    fn of_pairs(pairs: Vec<(String, Json)>, known: &[&str]) -> Result<Self, Error> {
        let mut fields = BTreeMap::new();
        for (name, value) in pairs {
            if !known.contains(&name.as_str()) {
                return Err(Error::Bad(format!(
                    "unknown field `{name:.40}`; the fields are {}",
                    known.join(", ")
                )));
            }
            if fields.insert(name.clone(), value).is_some() {
                return Err(Error::Bad(format!("`{name}` is given twice")));
            }
        }
        Ok(Self(fields))
    }

    pub(crate) fn bytes(&mut self, name: &str) -> Result<Option<Bytes>, Error> {
        self.take(name, r#"a string or {"base64":"…"}"#, |json| batch::bytes(json).ok().map(Bytes::from))
    }

    pub(crate) fn required_bytes(&mut self, name: &str) -> Result<Bytes, Error> {
        self.bytes(name)?.ok_or_else(|| Error::Bad(format!("`{name}` is missing")))
    }

    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, Error> {
        self.take(name, "a string", text)
    }

    pub(crate) fn texts(&mut self, name: &str, max: usize) -> Result<Option<Vec<String>>, Error> {
        self.take(name, &format!("a list of at most {max} strings"), |json| match json {
            Json::List(items) if items.len() <= max => items.into_iter().map(text).collect(),
            _ => None,
        })
    }

    /// Returns a list of objects whose fields are among `known`.
    pub(crate) fn objects(&mut self, name: &str, known: &[&str], max: usize) -> Result<Vec<Self>, Error> {
        let pairs = |json| if let Json::Pairs(pairs) = json { Some(pairs) } else { None };
        let objects = self.take(name, &format!("a list of at most {max} objects"), |json| match json {
            Json::List(items) if items.len() <= max => {
                items.into_iter().map(pairs).collect::<Option<Vec<_>>>()
            }
            _ => None,
        })?;
        objects.into_iter().flatten().map(|pairs| Self::of_pairs(pairs, known)).collect()
    }

    pub(crate) fn boolean(&mut self, name: &str) -> Result<Option<bool>, Error> {
        self.take(
            name,
            "true or false",
            |json| if let Json::Boolean(truth) = json { Some(truth) } else { None },
        )
    }

    pub(crate) fn number<N>(&mut self, name: &str, range: RangeInclusive<N>) -> Result<Option<N>, Error>
    where
        N: TryFrom<i64> + PartialOrd + Display,
    {
        let expected = format!("an integer from {} to {}", range.start(), range.end());
        self.take(name, &expected, |json| number(&json).filter(|number| range.contains(number)))
    }

    pub(crate) fn pair(&mut self, name: &str) -> Result<Option<(u32, u32)>, Error> {
        self.take(name, "a list of two unsigned 32-bit integers", |json| {
            let Json::List(items) = json else { return None };
            let [first, second] = &items[..] else { return None };
            number(first).zip(number(second))
        })
    }

    fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        read: impl FnOnce(Json) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let json = self.0.remove(name).filter(|json| *json != Json::Null);
        json.map(|json| read(json).ok_or_else(|| Error::Bad(format!("`{name}` must be {expected}"))))
            .transpose()
    }
}

fn text(json: Json) -> Option<String> {
    if let Json::Text(text) = json { Some(text) } else { None }
}

fn number<N: TryFrom<i64>>(json: &Json) -> Option<N> {
    if let Json::Whole(number) = json { N::try_from(*number).ok() } else { None }
}
