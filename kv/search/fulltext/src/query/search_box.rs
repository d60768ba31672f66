//! The search-box parser: any text is a list of words, each of which may be misspelt or unfinished.
//!
//! A word scores by the closest way in which it matches. BM25 and the weights of fields only order the documents
//! that match equally closely. Text beyond the limits is cut, so only the options can cause an error.

use super::{
    edismax::WeightedField,
    pattern::Pattern,
    plan::{Field, Node, Planner, any_of, constant},
    syntax::Literal,
};
use crate::{
    Kind, QueryError,
    analysis::{continues_word, is_unspaced, without_accents},
    number,
    preemption::checkpoint,
    term,
};
use std::collections::BTreeMap;

/// How a word matches a term, from the loosest way to the closest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Closeness {
    TwoTypos,
    OneTypo,
    Prefix,
    OtherAccents,
    Exact,
}

impl Planner<'_> {
    /// Plans `q`. All of its words must match, unless `mm` is given.
    pub(super) fn search_box(&mut self, q: &str) -> Result<Node, QueryError> {
        self.require_upgrade("search-box queries")?;
        let fields = self.searched_fields()?;
        let q = q[..q.floor_char_boundary(TEXT_BYTES_MAX)].trim();
        let words = split(q);

        let mut clauses = Vec::new();
        let mut stop_words = Vec::new();
        for (index, word) in words.iter().enumerate() {
            let is_prefix = index + 1 == words.len() || word.chars().count() >= PREFIX_CHARACTERS_MIN;
            let clause = self.tolerant_word(&fields, word, is_prefix, words.len());
            if fields.iter().any(|(field, _)| field.has_no_words_in(word)) {
                stop_words.push(clause);
            } else {
                clauses.push(clause);
            }
        }

        let count = self.minimum_match(clauses.len())?.unwrap_or(clauses.len()).max(1);
        let must = Vec::from_iter((!clauses.is_empty()).then_some(Node::AtLeast { clauses, count }));
        let mut alternatives = vec![Node::Boolean { must, should: stop_words, must_not: Vec::new() }];

        // Splitting destroys a symbol, and a value such as `AB-12` in a string field.
        if q.is_empty() {
            alternatives.push(constant(Node::All, Some(1.0)));
        } else if words != [q] {
            let mut whole = fields;
            whole.retain(|(field, _)| words.is_empty() || term::analyzer(field.kind).is_none());
            alternatives.push(self.tolerant_word(&whole, q, true, words.len().max(1).pow(2)));
        }
        self.with_boosts(any_of(alternatives), &words)
    }

    /// Each level of closeness is worth `step`, which must be at least the number of words: the relevance of a
    /// word is below 1, so that of all words then cannot outweigh one level.
    fn tolerant_word(
        &mut self,
        fields: &[WeightedField<'_>],
        word: &str,
        is_prefix: bool,
        step: usize,
    ) -> Node {
        let literal = Literal { text: word.to_owned(), is_quoted: true };
        let mut levels: BTreeMap<Closeness, Vec<Node>> = BTreeMap::new();
        for &(field, weight) in fields {
            checkpoint();

            // The search box has its own limits, and leaves the shared one to filters.
            let words_before = self.words;
            let exact = self.text(field, &literal, 0, Some(weight)).ok().flatten();
            self.words = words_before;

            levels.entry(Closeness::Exact).or_default().extend(exact);
            for (closeness, node) in approximations(field, word, is_prefix) {
                levels.entry(closeness).or_default().push(constant(node, Some(weight)));
            }
        }

        let tier = |(closeness, clauses): (Closeness, Vec<Node>)| {
            let relevance = Node::DisMax { clauses, tie: self.options.tie };
            Node::Tier(Box::new(relevance), ((closeness as usize + 1) * step) as f32)
        };
        Node::DisMax { clauses: levels.into_iter().map(tier).collect(), tie: 0.0 }
    }
}

/// The ways in which `word` can match a field other than exactly.
fn approximations(field: Field<'_>, word: &str, is_prefix: bool) -> Vec<(Closeness, Node)> {
    let unaccented = |text: String| without_accents(&text).unwrap_or(text);
    let (tags, plain): (&[u8], _) = match field.kind {
        Kind::String => (&[term::STRING], word.to_owned()),
        // In a script without spaces, the exact match already finds every substring.
        Kind::Text(_) | Kind::Auto if !word.contains(is_unspaced) => {
            (&[term::WORD, term::UNACCENTED], unaccented(field.normalize(word)))
        }
        _ => return Vec::new(),
    };

    let mut ways = Vec::new();
    if is_prefix {
        ways.push((Closeness::Prefix, field.expansion_in(tags, &plain, None)));
    }

    let mut stem = plain;
    if let Some([token]) = term::analyzer(field.kind).map(|analyzer| analyzer.tokens(word)).as_deref() {
        stem = unaccented(token.text.clone());
        let terms = tags.iter().map(|&tag| Node::Term(term::tagged(field.name, tag, stem.as_bytes())));
        ways.extend(
            number::parse(word).is_none().then(|| (Closeness::OtherAccents, any_of(terms.collect()))),
        );
    }

    // Another digit makes another number or identifier, not a typo.
    for (closeness, edits) in [(Closeness::OneTypo, 1), (Closeness::TwoTypos, 2)] {
        if word.chars().count() >= usize::from(edits) * CHARACTERS_PER_TYPO
            && !word.contains(char::is_numeric)
        {
            let pattern = Pattern::Fuzzy(stem.chars().collect(), edits);
            ways.push((closeness, field.expansion_in(tags, "", Some(pattern))));
        }
    }
    ways
}

/// The words of `text` within the limits. A number such as `-1.5` is one word.
fn split(text: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for part in text.split_whitespace() {
        if number::parse(part).is_some() {
            words.push(part);
            continue;
        }

        // An English field has no term for the `s` of a possessive.
        let part = part.trim_end_matches(|character| !continues_word(character));
        let part =
            part.strip_suffix(['s', 'S']).and_then(|rest| rest.strip_suffix(['\'', '’'])).unwrap_or(part);
        words.extend(part.split(|character| !continues_word(character)));
    }

    let words = words.into_iter().filter(|word| word.contains(char::is_alphanumeric));
    words.take(WORDS_MAX).map(|word| &word[..word.floor_char_boundary(WORD_BYTES_MAX)]).collect()
}

/// Bounds the terms of text without spaces, which has two for each character.
const TEXT_BYTES_MAX: usize = 512;

/// Each word searches the term dictionary of each field several times.
const WORDS_MAX: usize = 32;

/// As in the index. It also keeps a word without spaces within the limit of a phrase.
const WORD_BYTES_MAX: usize = 255;

/// A shorter word begins too many others. It is a prefix only at the end, where it may be unfinished.
const PREFIX_CHARACTERS_MIN: usize = 3;

/// With more typos, a word matches mostly unrelated ones.
const CHARACTERS_PER_TYPO: usize = 4;
