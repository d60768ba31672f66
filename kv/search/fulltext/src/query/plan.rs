//! Turns a parsed query into a tree of index operations, by the types and analyzers of the schema.
//!
//! The tree depends only on the query, its options and the schema, so every node derives the same one. [`Statistics`]
//! rely on that: they name fields and terms by their index in [`Vocabulary`].
//!
//! [`Statistics`]: crate::Statistics

use super::{
    QueryOptions, check_limit,
    comparison::{end_of, is_number_or_time, string_key},
    edismax::WeightedField,
    pattern::Pattern,
    range::ValueRange,
    slips,
    syntax::{self, Leaf, Literal, Occur, Piece, Syntax},
};
use crate::{
    Analyzer, Kind, PREVIOUS_FORMAT, QueryError, Schema,
    analysis::{continues_word, is_unspaced},
    preemption::checkpoint,
    term,
};
use std::{collections::BTreeSet, ops::Bound, sync::Arc};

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
    /// The documents with a value in the range, according to the field's column.
    Values(Arc<ValueRange>),
    /// The documents with exactly this entry in the field's column. Scores nothing.
    Cell {
        field: String,
        entry: Vec<u8>,
    },
    Words(Words),
    /// The documents in which `head` is followed, at `position`, by a term that begins with `prefix`. Scores nothing.
    PhrasePrefix {
        head: Words,
        prefix: Vec<u8>,
        position: u32,
    },
    /// The union of the clauses. A document scores by its best clause, plus `tie` times the others.
    DisMax {
        clauses: Vec<Node>,
        tie: f32,
    },
    /// The documents that match at least `count` of the clauses, which is not 0.
    AtLeast {
        clauses: Vec<Node>,
        count: usize,
    },
    /// Maps the scores of a node, in their order, to between the given base and that plus 1.
    Tier(Box<Node>, f32),
    Constant(Box<Node>, f32),
    /// Matches nothing if `must` and `should` are both empty.
    Boolean {
        must: Vec<Node>,
        should: Vec<Node>,
        must_not: Vec<Node>,
    },
}

impl Node {
    /// Whether all matches are sure to have the same score.
    pub(super) fn scores_all_alike(&self) -> bool {
        match self {
            Node::Constant(..) => true,
            Node::Boolean { must, should, .. } => {
                let has_choice = should.len() > usize::from(must.is_empty());
                !has_choice && must.iter().chain(should).all(Node::scores_all_alike)
            }
            _ => false,
        }
    }
}

/// The planned clauses of a group.
#[derive(Default)]
pub(super) struct Group {
    pub(super) must: Vec<Node>,
    pub(super) should: Vec<Node>,
    must_not: Vec<Node>,
}

impl Group {
    /// Returns `None` for a group without clauses. With only excluded clauses, it scores `boost`.
    pub(super) fn into_node(self, boost: Option<f32>) -> Option<Node> {
        let Group { mut must, mut should, must_not } = self;
        match (must.len() + should.len(), must_not.len()) {
            (0 | 1, 0) => return must.pop().or(should.pop()),
            (0, _) => must.push(constant(Node::All, boost)),
            _ => {}
        }
        Some(Node::Boolean { must, should, must_not })
    }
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
    pub(super) schema: &'a Schema,
    pub(super) options: &'a QueryOptions,
    default_field: &'a str,
    /// The fields that replace the default field while an edismax query is planned.
    pub(super) query_fields: Vec<WeightedField<'a>>,
    pub(super) vocabulary: Vocabulary,
    pub(super) field_names: BTreeSet<String>,
    pub(super) ranges: Vec<Arc<ValueRange>>,
    /// Likely mistakes in the text of the query.
    pub(super) warnings: Vec<String>,
    pub(super) clauses: usize,
    pub(super) words: usize,
    patterns: usize,
}

/// The field that a clause searches.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    pub(super) name: &'a str,
    pub(super) kind: Kind,
}

impl<'a> Planner<'a> {
    pub(super) fn new(schema: &'a Schema, default_field: &'a str, options: &'a QueryOptions) -> Self {
        Self {
            schema,
            options,
            default_field,
            query_fields: Vec::new(),
            vocabulary: Vocabulary::default(),
            field_names: BTreeSet::new(),
            ranges: Vec::new(),
            warnings: Vec::new(),
            clauses: 0,
            words: 0,
            patterns: 0,
        }
    }

    /// Parses and plans a query in the standard syntax.
    pub(super) fn standard(
        &mut self,
        query: &str,
        all_terms: bool,
        boost: Option<f32>,
    ) -> Result<Node, QueryError> {
        let syntax = syntax::parse(query, all_terms, &mut self.clauses)?;
        self.warnings.extend(slips::first_in(&syntax));

        Ok(self.plan(&syntax, boost)?.unwrap_or_else(|| any_of(Vec::new())))
    }

    /// Looks up the named field or the default field, and records a name that the user chose.
    pub(super) fn field<'n>(&mut self, name: Option<&'n str>) -> Result<Field<'n>, QueryError>
    where
        'a: 'n,
    {
        let field = Field::resolve(self.schema, name.unwrap_or(self.default_field))?;
        if name.is_some() || field.name != self.schema.default_field() {
            self.field_names.insert(field.name.to_owned());
        }
        Ok(field)
    }

    /// Refuses `feature` in the previous format, whose queries must mean the same on nodes of that release.
    pub(super) fn require_upgrade(&self, feature: &'static str) -> Result<(), QueryError> {
        if self.schema.format() == PREVIOUS_FORMAT { Err(QueryError::Upgrading(feature)) } else { Ok(()) }
    }

    /// Plans `syntax`. `boost` multiplies its scores, and is `None` where scores do not count.
    ///
    /// Returns `None` for a clause without words, such as a stop word. Its group ignores it.
    fn plan(&mut self, syntax: &Syntax, boost: Option<f32>) -> Result<Option<Node>, QueryError> {
        checkpoint();
        match syntax {
            Syntax::All => Ok(Some(constant(Node::All, boost))),
            Syntax::Group(clauses) => Ok(self.group(clauses, boost)?.into_node(boost)),
            Syntax::Boost(inner, factor) => self.plan(inner, multiply(boost, *factor)?),
            Syntax::Constant(inner, score) => {
                let score = multiply(boost, *score)?;
                Ok(self.plan(inner, None)?.map(|node| constant(node, score)))
            }
            Syntax::Leaf(None, leaf) if !self.query_fields.is_empty() => self.in_query_fields(leaf, boost),
            Syntax::Leaf(name, leaf) => {
                let field = self.field(name.as_deref())?;
                self.leaf(field, leaf, boost)
            }
        }
    }

    pub(super) fn group(
        &mut self,
        clauses: &[(Occur, Syntax)],
        boost: Option<f32>,
    ) -> Result<Group, QueryError> {
        let mut group = Group::default();
        for (occur, clause) in clauses {
            match occur {
                _ if self.is_filler(*occur, clause, clauses) => {}
                Occur::Must => group.must.extend(self.plan(clause, boost)?),
                Occur::Should => group.should.extend(self.plan(clause, boost)?),
                Occur::MustNot => group.must_not.extend(self.plan(clause, None)?),
            }
        }
        Ok(group)
    }

    /// Whether `clause` only stands between the words of `group`, as the dash in `rock - paper` does.
    fn is_filler(&self, occur: Occur, clause: &Syntax, group: &[(Occur, Syntax)]) -> bool {
        let Syntax::Leaf(name, Leaf::Text(Literal { text, is_quoted: false }, _)) = clause else {
            return false;
        };
        if text.contains(char::is_alphanumeric) || occur == Occur::MustNot {
            return false;
        }

        let is_punctuation =
            text.chars().all(|next| next.is_ascii_punctuation() || PUNCTUATION.contains(next));
        let is_ignored = |field: Field<'_>| {
            let is_ignorable = match field.kind {
                Kind::Auto => is_punctuation && (occur == Occur::Must || name.is_none()),
                _ => is_punctuation || occur == Occur::Should,
            };
            is_ignorable && field.has_no_words_in(text)
        };
        let is_word_of_field = |(_, other): &(Occur, Syntax)| match other {
            Syntax::Leaf(field, Leaf::Text(other, _)) => {
                field == name && other.text.contains(char::is_alphanumeric)
            }
            _ => name.is_none(),
        };

        let is_ignored = match name {
            None if !self.query_fields.is_empty() => {
                is_punctuation || self.query_fields.iter().all(|(field, _)| is_ignored(*field))
            }
            _ => Field::resolve(self.schema, name.as_deref().unwrap_or(self.default_field))
                .is_ok_and(is_ignored),
        };
        is_ignored && group.iter().any(is_word_of_field)
    }

    pub(super) fn leaf(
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
            Leaf::Range(low, high) => self.range(field, low.as_ref(), high.as_ref())?,
            Leaf::Comparison(low, high) => {
                self.require_upgrade("comparisons with `<` and `>`")?;
                let end = end_of(low.as_ref()).or(end_of(high.as_ref()));
                if matches!(field.kind, Kind::Text(_)) && end.is_some_and(|end| is_number_or_time(&end.text))
                {
                    return Err(field.error("a text field has no numbers or times to compare"));
                }
                self.range(field, low.as_ref(), high.as_ref())?
            }
            Leaf::Equal(literal) => {
                self.require_upgrade("exact matches with `:=`")?;
                self.equality(field, literal)?
            }
            Leaf::Wildcard(pieces) => {
                let mut forms = vec![self.wildcard(field, pieces)?];
                if let [Piece::Text(text), Piece::Any] | [Piece::Any, Piece::Text(text), Piece::Any] =
                    &pieces[..]
                {
                    forms.extend(self.analyzed_prefix(field, text)?);
                }
                any_of(forms)
            }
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

    pub(super) fn text(
        &mut self,
        field: Field<'_>,
        literal: &Literal,
        slop: u32,
        boost: Option<f32>,
    ) -> Result<Option<Node>, QueryError> {
        let exact = |key: Vec<u8>| constant(field.term(&key), boost);
        let text = literal.text.as_str();
        let drops_symbols = self.schema.format() == PREVIOUS_FORMAT;
        match field.kind {
            Kind::Text(analyzer) => match self.words(field, analyzer, text, slop, boost)? {
                None if !drops_symbols && !text.contains(char::is_alphanumeric) => Err(field.error(format!(
                    "only words are indexed, and `{text:.40}` has none; name a field that holds it as its whole value"
                ))),
                words => Ok(words),
            },
            Kind::Auto => {
                let words = self.words(field, Analyzer::STANDARD, text, slop, boost)?;
                let words = words.map(|words| self.without_other_number(field, text, words));
                let whole = (words.is_none() && (literal.is_quoted || !drops_symbols)).then(|| string_key(text));
                Ok(match (words, self.inferred_key(field, literal).or(whole).map(exact)) {
                    (Some(words), Some(value)) => Some(any_of(vec![words, value])),
                    (words, value) => words.or(value),
                })
            }
            _ => Ok(Some(exact(self.typed_key(field, text)?))),
        }
    }

    /// What `text*` matches besides the terms that begin with `text`, since analysis may split or stem it.
    fn analyzed_prefix(&mut self, field: Field<'_>, text: &str) -> Result<Vec<Node>, QueryError> {
        let Some(analyzer) = term::analyzer(field.kind) else { return Ok(Vec::new()) };
        if self.schema.format() == PREVIOUS_FORMAT || field.has_no_words_in(text) {
            return Ok(Vec::new());
        }
        let literal = Literal { text: text.to_owned(), is_quoted: true };
        let mut forms = Vec::from_iter(self.text(field, &literal, 0, None)?);

        // An unfinished word must not be stemmed, or dropped as a stop word.
        let last = Analyzer { stemmer: None, stop_words: None, ..analyzer }.tokens(text).pop();
        let finished = text.trim_end_matches(|next| continues_word(next) && !is_unspaced(next));
        if let Some(last) = last.filter(|last| last.position > 0 && finished.len() < text.len()) {
            let prefix = term::tagged(field.name, term::WORD, last.text.as_bytes());
            forms.push(match self.words(field, analyzer, finished, 0, None)? {
                Some(Node::Words(head)) => Node::PhrasePrefix { head, prefix, position: last.position },
                _ => field.expansion_in(&[term::WORD], &last.text, None),
            });
        }
        Ok(forms)
    }

    pub(super) fn words(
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
        check_limit(tokens.len(), PHRASE_WORDS_MAX, "words in a phrase")?;
        check_limit(self.words + tokens.len(), WORDS_MAX, "words")?;
        self.words += tokens.len();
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

    /// Selects the documents with the term of an encoded value.
    pub(super) fn term(self, encoded: &[u8]) -> Node {
        Node::Term([&term::prefix(self.name), encoded].concat())
    }

    /// Whether the field has words, and `text` is only symbols or stop words to it.
    pub(super) fn has_no_words_in(self, text: &str) -> bool {
        term::analyzer(self.kind).is_some_and(|analyzer| analyzer.tokens(text).is_empty())
    }

    pub(super) fn normalize(self, text: &str) -> String {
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
        Ok(self.expansion_in(tags, prefix, pattern))
    }

    /// Selects the terms with one of `tags` that begin with `prefix` and match `pattern`.
    pub(super) fn expansion_in(self, tags: &[u8], prefix: &str, pattern: Option<Pattern>) -> Node {
        let range = |&tag: &u8| prefix_range(&term::tagged(self.name, tag, prefix.as_bytes()));
        self.expansion_of(tags.iter().map(range).collect(), pattern)
    }

    pub(super) fn expansion_of(self, ranges: Vec<ByteRange>, pattern: Option<Pattern>) -> Node {
        Node::Expansion { ranges, payload_offset: term::tagged(self.name, term::WORD, &[]).len(), pattern }
    }
}

/// The range of the words or strings whose terms begin with `start`.
pub(super) fn prefix_range(start: &[u8]) -> ByteRange {
    // UTF-8 has no 0xFF, so this follows every text with the prefix.
    (Bound::Included(start.to_vec()), Bound::Excluded([start, &[0xFF]].concat()))
}

/// The intersection of `must`.
pub(super) fn all_of(must: Vec<Node>) -> Node {
    Node::Boolean { must, should: Vec::new(), must_not: Vec::new() }
}

/// The union of `should`.
pub(super) fn any_of(should: Vec<Node>) -> Node {
    Node::Boolean { must: Vec::new(), should, must_not: Vec::new() }
}

pub(super) fn constant(node: Node, score: Option<f32>) -> Node {
    match score {
        Some(score) => Node::Constant(Box::new(node), score),
        None => node,
    }
}

pub(super) fn multiply(boost: Option<f32>, factor: f32) -> Result<Option<f32>, QueryError> {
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

/// Punctuation beyond ASCII that is commonly written between spaces.
const PUNCTUATION: &str = "–—…·•«»“”„‘’、。";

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
