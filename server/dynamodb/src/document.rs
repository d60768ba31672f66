//! The JSON of a response. Items are written from their stored form, since a tree of their values would be huge.

use rondel_dynamodb::model::EncodedItem;
use serde_json::Value;

/// The text of a JSON value.
#[derive(Debug, Clone)]
pub(crate) struct Document(Vec<u8>);

impl Document {
    pub(crate) fn object() -> Self {
        Self(b"{}".into())
    }

    /// The response of an operation that has no result.
    pub(crate) fn nothing() -> Self {
        Self(Vec::new())
    }

    /// Adds a member to an object.
    pub(crate) fn with(mut self, name: &str, member: impl Into<Self>) -> Self {
        let text = &mut self.0;
        assert_eq!(text.pop(), Some(b'}'), "only an object has members");
        text.extend((text.len() > 1).then_some(b','));
        text.append(&mut Self::from(Value::from(name)).0);
        text.push(b':');
        text.append(&mut member.into().0);
        text.push(b'}');
        self
    }

    pub(crate) fn with_some(self, name: &str, member: Option<impl Into<Self>>) -> Self {
        member.into_iter().fold(self, |object, member| object.with(name, member))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn into_text(self) -> Vec<u8> {
        self.0
    }
}

impl From<Value> for Document {
    fn from(value: Value) -> Self {
        Self(serde_json::to_vec(&value).expect("a JSON value can be encoded"))
    }
}

impl From<&EncodedItem> for Document {
    fn from(item: &EncodedItem) -> Self {
        let mut text = Vec::new();
        item.write_json(&mut text);
        Self(text)
    }
}

/// Collects an array.
impl FromIterator<Self> for Document {
    fn from_iter<I: IntoIterator<Item = Self>>(elements: I) -> Self {
        let mut text = vec![b'['];
        for mut element in elements {
            text.extend((text.len() > 1).then_some(b','));
            text.append(&mut element.0);
        }
        text.push(b']');
        Self(text)
    }
}
