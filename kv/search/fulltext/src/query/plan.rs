//! Turns a parsed query into a tree of index operations, by the types and analyzers of the schema.
//!
//! The tree depends only on the query text and the schema, so every node derives the same one. [`Statistics`]
//! rely on that: they name fields and terms by their index in [`Vocabulary`].
//!
//! [`Statistics`]: crate::Statistics

use super::{
    check_limit,
    pattern::Pattern,
    syntax::{Leaf, Literal, Occur, Piece, Syntax},
};
use crate::{Analyzer, Kind, QueryError, Schema, Value, preemption::checkpoint, term};
use std::ops::Bound;

/// An operation that selects documents, and gives each a score.
pub(super) enum Node {
    All,
    /// The documents with a term that is not a word. Scores nothing, like the next two.
    Term(Vec<u8>),
    /// The documents with a term that is in one of the ranges and matches the pattern, if there is one.
    Expansion {
        ranges: Vec<ByteRange>,
        payload_offset: usize,
        pattern: Option<Pattern>,
    },
    /// The documents with an encoded value in the range, according to the field's column.
    Values {
        field: String,
        range: ByteRange,
    },
    Words(Words),
    Constant(Box<Node>, f32),
    /// Matches nothing if `must` and `should` are both empty.
    Boolean {
        must: Vec<Node>,
        should: Vec<Node>,
        must_not: Vec<Node>,
    },
}

pub(super) type ByteRange = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// A word or a phrase, scored by BM25.
pub(super) struct Words {
    /// The distinct terms.
    pub(super) terms: Vec<Vec<u8>>,
    /// The index in `terms` and the position of each word, ordered by both.
    pub(super) places: Vec<(usize, u32)>,
    pub(super) slop: u32,
    pub(super) scoring: Option<Scoring>,
}

/// Where a word or phrase finds its statistics.
pub(super) struct Scoring {
    pub(super) field: usize,
    pub(super) terms: Vec<usize>,
    pub(super) boost: f32,
}

/// The fields and terms whose statistics a query needs.
#[derive(Default)]
pub(super) struct Vocabulary {
    pub(super) fields: Vec<String>,
    pub(super) terms: Vec<Vec<u8>>,
}

/// Plans a query and its filters, and applies the limits that they share.
pub(super) struct Planner<'a> {
    schema: &'a Schema,
    default_field: &'a str,
    pub(super) vocabulary: Vocabulary,
    words: usize,
    patterns: usize,
}

/// The field that a clause searches.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    pub(super) name: &'a str,
    pub(super) kind: Kind,
}

impl<'a> Planner<'a> {
    pub(super) fn new(schema: &'a Schema, default_field: &'a str) -> Self {
        Self { schema, default_field, vocabulary: Vocabulary::default(), words: 0, patterns: 0 }
    }

    /// Plans `syntax`. `boost` multiplies its scores, and is `None` where scores do not count.
    ///
    /// Returns `None` for a clause without words, such as a stop word. Its group ignores it.
    pub(super) fn plan(&mut self, syntax: &Syntax, boost: Option<f32>) -> Result<Option<Node>, QueryError> {
        checkpoint();
        match syntax {
            Syntax::All => Ok(Some(constant(Node::All, boost))),
            Syntax::Group(clauses) => self.group(clauses, boost),
            Syntax::Boost(inner, factor) => self.plan(inner, multiply(boost, *factor)?),
            Syntax::Constant(inner, score) => {
                let score = multiply(boost, *score)?;
                Ok(self.plan(inner, None)?.map(|node| constant(node, score)))
            }
            Syntax::Leaf(name, leaf) => {
                let field = Field::resolve(self.schema, name.as_deref().unwrap_or(self.default_field))?;
                self.leaf(field, leaf, boost)
            }
        }
    }

    fn group(&mut self, clauses: &[(Occur, Syntax)], boost: Option<f32>) -> Result<Option<Node>, QueryError> {
        let (mut must, mut should, mut must_not) = (Vec::new(), Vec::new(), Vec::new());
        for (occur, clause) in clauses {
            match occur {
                Occur::Must => must.extend(self.plan(clause, boost)?),
                Occur::Should => should.extend(self.plan(clause, boost)?),
                Occur::MustNot => must_not.extend(self.plan(clause, None)?),
            }
        }
        match (must.len() + should.len(), must_not.len()) {
            (0 | 1, 0) => return Ok(must.pop().or(should.pop())),
            (0, _) => must.push(constant(Node::All, boost)),
            _ => {}
        }
        Ok(Some(Node::Boolean { must, should, must_not }))
    }

    fn leaf(
        &mut self,
        field: Field<'_>,
        leaf: &Leaf,
        boost: Option<f32>,
    ) -> Result<Option<Node>, QueryError> {
        let node = match leaf {
            Leaf::Text(literal, slop) => return self.text(field, literal, *slop, boost),
            Leaf::Present | Leaf::Range(Bound::Unbounded, Bound::Unbounded) => {
                Node::Term(term::tagged(field.name, term::PRESENT, &[]))
            }
            Leaf::Range(low, high) => field.range(low.as_ref(), high.as_ref())?,
            Leaf::Wildcard(pieces) => self.wildcard(field, pieces)?,
            Leaf::Regex(pattern) => {
                self.count_pattern(pattern.len())?;
                let pattern = Pattern::regex(pattern, field.normalize("A") != "A");
                field.expansion("", Some(pattern.map_err(|problem| field.error(problem))?))?
            }
            Leaf::Fuzzy(text, edits) => {
                self.count_pattern(text.len())?;
                field.expansion("", Some(Pattern::Fuzzy(field.normalize(text).chars().collect(), *edits)))?
            }
        };
        Ok(Some(constant(node, boost)))
    }

    fn text(
        &mut self,
        field: Field<'_>,
        literal: &Literal,
        slop: u32,
        boost: Option<f32>,
    ) -> Result<Option<Node>, QueryError> {
        let exact = |value: Value| {
            constant(Node::Term([term::prefix(field.name), term::encode(field.kind, &value)].concat()), boost)
        };
        let text = literal.text.as_str();
        match field.kind {
            Kind::Text(analyzer) => self.words(field, analyzer, text, slop, boost),
            Kind::Auto => {
                let words = self.words(field, Analyzer::STANDARD, text, slop, boost)?;
                let whole = (words.is_none() && literal.is_quoted).then(|| Value::Text(text.to_owned()));
                let value = parse_number(text).or(text.parse().ok().map(Value::Boolean)).or(whole);
                Ok(match (words, value.map(exact)) {
                    (Some(words), Some(value)) => Some(any_of(vec![words, value])),
                    (words, value) => words.or(value),
                })
            }
            _ => Ok(Some(exact(field.parse(text)?))),
        }
    }

    fn words(
        &mut self,
        field: Field<'_>,
        analyzer: Analyzer,
        text: &str,
        slop: u32,
        boost: Option<f32>,
    ) -> Result<Option<Node>, QueryError> {
        let tokens = analyzer.tokens(text);
        if tokens.is_empty() {
            return Ok(None);
        }
        self.words += tokens.len();
        check_limit(tokens.len(), PHRASE_WORDS_MAX, "words in a phrase")?;
        check_limit(self.words, WORDS_MAX, "words")?;
        let (mut terms, mut places) = (Vec::new(), Vec::new());
        for token in tokens {
            let term = term::tagged(field.name, term::WORD, token.text.as_bytes());
            places.push((intern(&mut terms, &term), token.position));
        }
        places.sort_unstable();
        places.dedup();
        let scoring = boost.map(|boost| Scoring {
            field: intern(&mut self.vocabulary.fields, &field.name.to_owned()),
            terms: places.iter().map(|place| intern(&mut self.vocabulary.terms, &terms[place.0])).collect(),
            boost,
        });
        Ok(Some(Node::Words(Words { terms, places, slop, scoring })))
    }

    fn wildcard(&mut self, field: Field<'_>, pieces: &[Piece]) -> Result<Node, QueryError> {
        let normalize = |piece: &Piece| match piece {
            Piece::Text(text) => Piece::Text(field.normalize(text)),
            Piece::One => Piece::One,
            Piece::Any => Piece::Any,
        };
        let pieces: Vec<Piece> = pieces.iter().map(normalize).collect();
        let prefix = match pieces.as_slice() {
            [Piece::Text(prefix), Piece::Any] => return field.expansion(prefix, None),
            [Piece::Text(prefix), ..] => prefix.as_str(),
            _ => "",
        };
        let bytes = pieces.iter().map(|piece| if let Piece::Text(text) = piece { text.len() } else { 1 });
        self.count_pattern(bytes.sum())?;
        field.expansion(prefix, Some(Pattern::wildcard(&pieces).map_err(|problem| field.error(problem))?))
    }

    fn count_pattern(&mut self, bytes: usize) -> Result<(), QueryError> {
        self.patterns += 1;
        check_limit(bytes, PATTERN_BYTES_MAX, "bytes in a wildcard, regular expression or fuzzy term")?;
        check_limit(self.patterns, PATTERNS_MAX, "wildcards, regular expressions and fuzzy terms")
    }
}

impl<'a> Field<'a> {
    /// Looks up a field that must be indexed.
    pub(super) fn resolve(schema: &Schema, name: &'a str) -> Result<Self, QueryError> {
        if matches!(name, "_query_" | "_val_") {
            return Err(QueryError::Unsupported("nested queries (`_query_`) and function queries (`_val_`)"));
        }
        check_limit(name.len(), FIELD_NAME_BYTES_MAX, "bytes in a field name")?;
        let definition = schema.field(name).ok_or_else(|| QueryError::UndefinedField(name.to_owned()))?;
        let field = Self { name, kind: definition.kind };
        if definition.is_indexed { Ok(field) } else { Err(field.error("the schema does not index it")) }
    }

    pub(super) fn error(self, problem: impl Into<String>) -> QueryError {
        QueryError::Field { field: self.name.to_owned(), problem: problem.into() }
    }

    fn parse(self, text: &str) -> Result<Value, QueryError> {
        if matches!(self.kind, Kind::Date) && is_date_math(text) {
            return Err(DATE_MATH);
        }
        Value::parse(self.kind, text).map_err(|problem| self.error(problem))
    }

    fn normalize(self, text: &str) -> String {
        term::analyzer(self.kind).map_or_else(|| text.to_owned(), |analyzer| analyzer.normalize(text))
    }

    /// Selects the words and whole strings that begin with `prefix` and match `pattern`.
    fn expansion(self, prefix: &str, pattern: Option<Pattern>) -> Result<Node, QueryError> {
        let tags: &[u8] = match self.kind {
            Kind::String => &[term::STRING],
            Kind::Text(_) => &[term::WORD],
            Kind::Auto => &[term::STRING, term::WORD],
            _ => {
                return Err(
                    self.error("wildcards, regular expressions and fuzzy terms need a string or text")
                );
            }
        };
        let range = |&tag: &u8| {
            let start = term::tagged(self.name, tag, prefix.as_bytes());
            // UTF-8 has no 0xFF, so this follows every text with the prefix.
            let end = [&start[..], &[0xFF]].concat();
            (Bound::Included(start), Bound::Excluded(end))
        };
        Ok(self.expansion_of(tags.iter().map(range).collect(), pattern))
    }

    fn expansion_of(self, ranges: Vec<ByteRange>, pattern: Option<Pattern>) -> Node {
        Node::Expansion { ranges, payload_offset: term::tagged(self.name, term::WORD, &[]).len(), pattern }
    }

    /// Plans a range that is bounded on at least one side.
    fn range(self, low: Bound<&Literal>, high: Bound<&Literal>) -> Result<Node, QueryError> {
        let mut ends = [low, high].into_iter().filter_map(|bound| match bound {
            Bound::Included(end) | Bound::Excluded(end) => Some(end),
            Bound::Unbounded => None,
        });
        let is_numeric = ends.all(|end| !end.is_quoted && parse_number(&end.text).is_some());
        // An open end stops at the values of another type.
        let mut tag = 0;
        let mut encode = |Literal { text, is_quoted }: &Literal| {
            let encoded = match self.kind {
                Kind::Text(analyzer) => [&[term::WORD], analyzer.normalize(text).as_bytes()].concat(),
                Kind::Auto if !is_quoted && is_date_math(text) => return Err(DATE_MATH),
                Kind::Auto => {
                    let number = parse_number(text).filter(|_| is_numeric);
                    term::encode(self.kind, &number.unwrap_or_else(|| Value::Text(text.clone())))
                }
                _ => term::encode(self.kind, &self.parse(text)?),
            };
            tag = encoded[0];
            Ok(encoded)
        };
        let mut encode_bound = |bound| match bound {
            Bound::Included(end) => encode(end).map(|end| Some(Bound::Included(end))),
            Bound::Excluded(end) => encode(end).map(|end| Some(Bound::Excluded(end))),
            Bound::Unbounded => Ok(None),
        };
        let (low, high) = (encode_bound(low)?, encode_bound(high)?);
        let range =
            (low.unwrap_or(Bound::Included(vec![tag])), high.unwrap_or(Bound::Excluded(vec![tag + 1])));
        if tag != term::WORD {
            return Ok(Node::Values { field: self.name.to_owned(), range });
        }
        let to_term = |encoded| [term::prefix(self.name), encoded].concat();
        Ok(self.expansion_of(vec![(range.0.map(to_term), range.1.map(to_term))], None))
    }
}

/// The union of `should`.
pub(super) fn any_of(should: Vec<Node>) -> Node {
    Node::Boolean { must: Vec::new(), should, must_not: Vec::new() }
}

fn constant(node: Node, score: Option<f32>) -> Node {
    match score {
        Some(score) => Node::Constant(Box::new(node), score),
        None => node,
    }
}

fn multiply(boost: Option<f32>, factor: f32) -> Result<Option<f32>, QueryError> {
    let product = boost.unwrap_or(1.0) * factor;
    if (0.0..=BOOST_MAX as f32).contains(&product) {
        Ok(boost.and(Some(product)))
    } else {
        Err(QueryError::Limit { what: "as the product of a clause's boosts", max: BOOST_MAX })
    }
}

/// Returns the index of `item` in `items`, and appends it first if it is new.
fn intern<T: Clone + PartialEq>(items: &mut Vec<T>, item: &T) -> usize {
    items.iter().position(|known| known == item).unwrap_or_else(|| {
        items.push(item.clone());
        items.len() - 1
    })
}

fn parse_number(text: &str) -> Option<Value> {
    let float = || text.parse().ok().filter(|float: &f64| float.is_finite()).map(Value::Float);
    text.parse().ok().map(Value::Integer).or_else(float)
}

fn is_date_math(text: &str) -> bool {
    text.strip_prefix("NOW").is_some_and(|rest| rest.is_empty() || rest.starts_with(['+', '-', '/']))
}

const DATE_MATH: QueryError = QueryError::Unsupported("date expressions with `NOW`");

/// Bounds the statistics that nodes exchange: a count for each word and partition.
const WORDS_MAX: usize = 2048;

/// Bounds the work for each occurrence of a phrase's word.
const PHRASE_WORDS_MAX: usize = 256;

/// A pattern may scan all terms of its field. A prefix such as `ab*` does not, and is not counted.
const PATTERNS_MAX: usize = 64;

/// Solr's default for regular expressions.
const PATTERN_BYTES_MAX: usize = 1000;

/// Each term of a query holds a copy of its field's name.
const FIELD_NAME_BYTES_MAX: usize = 4096;

/// Keeps every score finite.
const BOOST_MAX: usize = 1_000_000_000;
