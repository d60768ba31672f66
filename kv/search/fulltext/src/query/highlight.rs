//! Highlighting: finds where a query's words, phrases and patterns occur in a document's stored text.
//!
//! Segments have no offsets, so the text is analyzed again, a word at a time. Negated clauses mark nothing.

mod snippet;

pub use snippet::Snippet;

use super::{
    Query,
    plan::{Node, Words},
};
use crate::{
    Analyzer, Document, Kind, Schema, Value,
    analysis::{Split, continues_word, is_unspaced, without_accents},
    preemption::sampled_checkpoint,
    schema::RESERVED_PREFIX,
    term,
};
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    ops::{Bound, Range, RangeBounds},
    slice,
};

/// Which passages of a hit to return.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HighlightOptions {
    /// Solr's `hl.fl`: the names and globs of stored fields. An empty list selects all.
    pub fields: Vec<String>,
    /// The most snippets for a field. The default is 1.
    pub snippets: u32,
    /// The approximate length of a snippet, or 0 for whole values. The default is 100.
    pub snippet_chars: u32,
    /// How much of each value is searched. The default is 51,200, and more than 262,144 counts as that.
    pub analyzed_chars: u32,
    /// Whether a clause marks only its own field, and those that are copied to it. The default is true.
    pub requires_field_match: bool,
}

/// The highlighted passages of one hit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Highlights {
    /// The document's `_yz_id`.
    pub id: String,
    /// The snippets of each field that has any, the best first.
    pub fields: BTreeMap<String, Vec<Snippet>>,
}

/// A text as one field of the query would index it.
struct AnalyzedText {
    len: usize,
    /// The term of the whole text, if the field has such terms.
    whole: Option<Vec<u8>>,
    /// The bytes of the word at each position.
    words: Vec<Range<usize>>,
    /// The ascending positions of each term.
    positions: BTreeMap<Vec<u8>, Vec<usize>>,
}

impl Default for HighlightOptions {
    fn default() -> Self {
        Self {
            fields: Vec::new(),
            snippets: 1,
            snippet_chars: 100,
            analyzed_chars: 51_200,
            requires_field_match: true,
        }
    }
}

impl Query {
    /// Returns the passages of `document` that match. To leave filters unmarked, parse the query without them.
    pub fn highlight(&self, schema: &Schema, document: &Document, options: &HighlightOptions) -> Highlights {
        let mut clauses = BTreeMap::new();
        collect_clauses(&self.root, &mut clauses);
        let id = document.fields.iter().find(|(name, _)| name == "_yz_id").map(|(_, id)| id.to_string());
        let mut highlights = Highlights { id: id.unwrap_or_default(), fields: BTreeMap::new() };

        for (name, value) in document.stored(schema, &options.fields) {
            if name.starts_with(RESERVED_PREFIX) {
                continue;
            }
            let applies = |field: &str| {
                !options.requires_field_match
                    || field == name
                    || schema.copies(&name).any(|copy| copy.destination == field)
            };

            let mut snippets = Vec::new();
            let values = value.as_array().map_or(slice::from_ref(&value), Vec::as_slice);
            for text in values.iter().filter_map(|value| value.as_str()) {
                let clauses = clauses.iter().filter(|(field, _)| applies(field));
                let spans = find_spans(schema, clauses, text, options.analyzed_chars.min(ANALYZED_CHARS_MAX));
                snippets.extend(snippet::cut(text, spans, options.snippet_chars as usize));
            }

            snippets.sort_by_cached_key(|snippet| Reverse(snippet.relevance()));
            snippets.truncate(options.snippets as usize);
            if !snippets.is_empty() {
                highlights.fields.insert(name, snippets);
            }
        }
        highlights
    }
}

impl AnalyzedText {
    fn new(field: &str, kind: Kind, text: &str) -> Self {
        let has_whole = matches!(kind, Kind::String | Kind::Auto);
        let value = Some(Value::Text(text.into())).filter(|value| has_whole && !term::is_prose(kind, value));
        let whole = value.map(|value| [term::prefix(field), term::encode(kind, &value)].concat());
        let mut analyzed = Self { len: text.len(), whole, words: Vec::new(), positions: BTreeMap::new() };
        let Some(analyzer) = term::analyzer(kind) else { return analyzed };

        analyzed.words = split(analyzer, text);
        for (position, word) in analyzed.words.iter().enumerate() {
            sampled_checkpoint();
            analyzer.for_each_token(&text[word.clone()], |token, _| {
                let plain = without_accents(token)
                    .map(|plain| term::tagged(field, term::UNACCENTED, plain.as_bytes()));
                for term in plain.into_iter().chain([term::tagged(field, term::WORD, token.as_bytes())]) {
                    analyzed.positions.entry(term).or_default().push(position);
                }
            });
        }
        analyzed
    }

    fn spans(&self, clause: &Node) -> Vec<Range<usize>> {
        match clause {
            Node::Words(phrase) => self.phrase_spans(phrase, None),
            Node::PhrasePrefix { head, prefix, position } => {
                let mut last: Vec<_> = self.positions_of(|term| term.starts_with(prefix)).collect();
                last.sort_unstable();
                self.phrase_spans(head, Some((*position as usize, &last)))
            }
            Node::Term(wanted) => self.term_spans(|term| term == wanted),
            Node::Expansion { ranges, payload_offset, pattern } => self.term_spans(|term| {
                ranges.iter().any(|range| range.contains(term))
                    && pattern.as_ref().is_none_or(|pattern| pattern.matches(&term[*payload_offset..]))
            }),
            _ => Vec::new(),
        }
    }

    fn positions_of(&self, is_match: impl Fn(&Vec<u8>) -> bool) -> impl Iterator<Item = usize> {
        let terms = self.positions.iter().inspect(|_| sampled_checkpoint());
        terms.filter(move |(term, _)| is_match(term)).flat_map(|(_, positions)| positions).copied()
    }

    /// The words with a matching term, or else the whole text if that matches.
    fn term_spans(&self, is_match: impl Fn(&Vec<u8>) -> bool) -> Vec<Range<usize>> {
        let mut spans: Vec<_> = self.positions_of(&is_match).map(|at| self.words[at].clone()).collect();
        if spans.is_empty() && self.whole.as_ref().is_some_and(is_match) {
            spans.push(0..self.len);
        }
        spans
    }

    /// `last` is the place and the positions of a further word that must follow.
    fn phrase_spans(&self, phrase: &Words, last: Option<(usize, &[usize])>) -> Vec<Range<usize>> {
        // Of a character and the pair that it begins, which share a place, only the character was analyzed.
        let mut places = BTreeMap::from_iter(last);
        for &(term, offset) in &phrase.places {
            let place = places.entry(offset as usize).or_default();
            if let Some(positions) = self.positions.get(&phrase.terms[term]) {
                *place = positions;
            }
        }
        let Some((first_offset, starts)) = places.pop_first() else { return Vec::new() };

        let slop = phrase.slop as usize;
        let mut is_marked = vec![false; self.words.len()];
        for &start in starts {
            sampled_checkpoint();
            let others = places.iter().map(|(offset, positions)| {
                let expected = start + offset - first_offset;
                positions
                    .get(positions.partition_point(|&at| at + slop < expected))
                    .filter(|&&at| at <= expected + slop)
            });
            if let Some(others) = others.collect::<Option<Vec<_>>>() {
                others.into_iter().chain([&start]).for_each(|&at| is_marked[at] = true);
            }
        }
        self.words
            .iter()
            .zip(is_marked)
            .filter(|(_, is_marked)| *is_marked)
            .map(|(word, _)| word.clone())
            .collect()
    }
}

/// Collects the clauses that select terms and are not negated, by field.
fn collect_clauses<'a>(node: &'a Node, clauses: &mut BTreeMap<&'a str, Vec<&'a Node>>) {
    let term = match node {
        Node::All | Node::Values(_) | Node::Cell { .. } => return,
        Node::Constant(inner, _) | Node::Tier(inner, _) => return collect_clauses(inner, clauses),
        Node::DisMax { clauses: inner, .. } | Node::AtLeast { clauses: inner, .. } => {
            return inner.iter().for_each(|inner| collect_clauses(inner, clauses));
        }
        Node::Boolean { must, should, .. } => {
            return must.iter().chain(should).for_each(|inner| collect_clauses(inner, clauses));
        }
        Node::Term(term) | Node::PhrasePrefix { prefix: term, .. } => term,
        Node::Words(words) => &words.terms[0],
        Node::Expansion { ranges, .. } => match ranges.first() {
            Some((Bound::Included(term) | Bound::Excluded(term), _)) => term,
            _ => return,
        },
    };

    // A term's field ends at the first byte that is not UTF-8.
    let field = term.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    clauses.entry(field).or_default().push(node);
}

/// Returns the matches in the first `chars_max` characters of `text`. They ascend, and neither overlap nor touch.
fn find_spans<'a>(
    schema: &Schema,
    clauses: impl Iterator<Item = (&'a &'a str, &'a Vec<&'a Node>)>,
    text: &str,
    chars_max: u32,
) -> Vec<Range<usize>> {
    let text = text.char_indices().nth(chars_max as usize).map_or(text, |(end, _)| &text[..end]);
    let mut is_marked = vec![false; text.len()];
    for (field, clauses) in clauses {
        sampled_checkpoint();
        let Some(definition) = schema.field(field) else { continue };
        let analyzed = AnalyzedText::new(field, definition.kind, text);
        clauses.iter().flat_map(|clause| analyzed.spans(clause)).for_each(|span| is_marked[span].fill(true));
    }

    let mut spans = Vec::new();
    let mut start = 0;
    for run in is_marked.chunk_by(bool::eq) {
        spans.extend(run[0].then_some(start..start + run.len()));
        start += run.len();
    }
    spans
}

/// Returns the bytes of each word. In a script without spaces, each character is one.
fn split(analyzer: Analyzer, text: &str) -> Vec<Range<usize>> {
    let mut words: Vec<Range<usize>> = Vec::new();
    let mut is_in_word = false;
    for (start, character) in text.char_indices() {
        let is_letter = match analyzer.split {
            Split::Words => continues_word(character),
            Split::Whitespace => !character.is_whitespace(),
            Split::Whole { .. } => true,
        };
        let joins = is_letter && !(analyzer.split == Split::Words && is_unspaced(character));

        let end = start + character.len_utf8();
        match words.last_mut() {
            Some(word) if is_in_word && joins => word.end = end,
            _ if is_letter => words.push(start..end),
            _ => {}
        }
        is_in_word = joins;
    }

    if analyzer.drops_possessives {
        words.retain(|word| {
            !(text[word.clone()].eq_ignore_ascii_case("s") && text[..word.start].ends_with(['\'', '’']))
        });
    }
    words
}

/// Analyzed text takes up to 50 times its size in memory.
const ANALYZED_CHARS_MAX: u32 = 1 << 18;
