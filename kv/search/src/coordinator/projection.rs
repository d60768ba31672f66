//! Selects what a search returns of each hit, and estimates its size.

use crate::RELEVANCE_FIELD;
use rondel_fulltext::{Document, Highlights, Schema};
use serde_json::Value;

/// The fields that a search returns. The default is none.
#[derive(Default)]
pub(super) struct Projection {
    /// The names and globs of stored fields. An empty list selects all.
    stored: Option<Vec<String>>,
    /// The name under which the relevance is returned, unless the document has a field of that name.
    relevance: Option<&'static str>,
}

/// What a search returns of one hit.
pub(super) struct ProjectedHit {
    pub(super) fields: Vec<(String, Value)>,
    pub(super) highlights: Option<Highlights>,
}

impl Projection {
    pub(super) fn of(fields: &[String]) -> Self {
        let named =
            [RELEVANCE_FIELD, SCORE].into_iter().find(|name| fields.iter().any(|field| field == name));
        Self { stored: Some(fields.to_vec()), relevance: named.or(fields.is_empty().then_some(SCORE)) }
    }

    pub(super) fn apply(&self, schema: &Schema, document: &Document, score: f32) -> Vec<(String, Value)> {
        let mut fields = self.stored.as_ref().map_or_else(Vec::new, |wanted| document.stored(schema, wanted));
        if let Some(name) = self.relevance.filter(|name| fields.iter().all(|(own, _)| own != name)) {
            fields.push((name.to_owned(), score_json(score)));
        }
        fields
    }
}

impl ProjectedHit {
    /// Estimates the hit's size in a response.
    pub(super) fn bytes(&self) -> usize {
        let fields = self.fields.iter().map(|(name, value)| name.len() + json_bytes(value));
        let snippets = self.highlights.iter().flat_map(|highlights| highlights.fields.values().flatten());
        fields.chain(snippets.flat_map(|snippet| &snippet.parts).map(|part| part.len() + MARKUP_BYTES)).sum()
    }
}

/// Returns a score with the digits that it has, which a conversion to 64 bits would pad with noise.
fn score_json(score: f32) -> Value {
    score.to_string().parse::<f64>().map_or(Value::Null, Value::from)
}

/// Estimates the size of a field's value.
fn json_bytes(value: &Value) -> usize {
    size_of::<Value>()
        + match value {
            Value::String(text) => text.len(),
            Value::Array(values) => values.iter().map(json_bytes).sum(),
            _ => 0,
        }
}

/// Solr's name for the relevance.
pub(super) const SCORE: &str = "score";

/// Room for the tag that a front end puts between two parts of a snippet.
const MARKUP_BYTES: usize = 128;
