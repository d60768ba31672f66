//! Wildcards, regular expressions and fuzzy terms: the tests that select terms from a term dictionary.

use super::syntax::Piece;
use crate::{check_case_folding, preemption::checkpoint};
use regex_automata::{
    Anchored,
    hybrid::dfa::{Cache, DFA},
    meta::Regex,
    nfa::thompson,
    util::{start, syntax},
};
use regex_syntax::hir::{Hir, Look};
use std::{error::Error, fmt::Write};

/// A test of a whole term.
pub(super) enum Pattern {
    /// The expression, and its lazy DFA for [`Pattern::dead_prefix`]. Unicode word boundaries have none.
    Regex(Regex, Option<Box<DFA>>),
    /// The characters of a term, and the number of edits allowed.
    Fuzzy(Vec<char>, u8),
}

impl Pattern {
    /// Compiles a regular expression that must match the whole term. The error says what is wrong with it.
    pub(super) fn regex(pattern: &str, ignores_case: bool) -> Result<Self, String> {
        let syntax =
            syntax::Config::new().case_insensitive(ignores_case).dot_matches_new_line(true).nest_limit(64);
        check_case_folding(pattern, ignores_case)?;
        let parsed = syntax::parse_with(pattern, &syntax).map_err(|error| describe(&error))?;
        let anchored = Hir::concat(vec![Hir::look(Look::Start), parsed, Hir::look(Look::End)]);
        checkpoint();

        let config = Regex::config()
            .nfa_size_limit(Some(AUTOMATON_BYTES_MAX))
            .hybrid_cache_capacity(AUTOMATON_BYTES_MAX)
            .onepass(false);
        match Regex::builder().configure(config).build_from_hir(&anchored) {
            Ok(regex) => {
                checkpoint();
                let nfa_config = thompson::Config::new()
                    .nfa_size_limit(Some(AUTOMATON_BYTES_MAX))
                    .which_captures(thompson::WhichCaptures::None);
                let nfa = thompson::Compiler::new().configure(nfa_config).build_from_hir(&anchored).ok();
                let dfa_config = DFA::config().cache_capacity(AUTOMATON_BYTES_MAX);
                let dfa = nfa.and_then(|nfa| DFA::builder().configure(dfa_config).build_from_nfa(nfa).ok());
                Ok(Self::Regex(regex, dfa.map(Box::new)))
            }
            Err(error) if error.size_limit().is_some() => {
                Err(format!("the pattern's automaton exceeds the limit of {AUTOMATON_BYTES_MAX} bytes"))
            }
            Err(error) => Err(describe(error.source().unwrap_or(&error))),
        }
    }

    pub(super) fn wildcard(pieces: &[Piece]) -> Result<Self, String> {
        let mut pattern = String::new();
        for piece in pieces {
            match piece {
                Piece::One => pattern.push('.'),
                Piece::Any => pattern.push_str(".*"),
                Piece::Text(text) => text.chars().for_each(|character| {
                    write!(pattern, r"\x{{{:x}}}", u32::from(character)).expect("a string accepts any text");
                }),
            }
        }
        Self::regex(&pattern, false)
    }

    pub(super) fn matches(&self, term: &[u8]) -> bool {
        if term.len() > SHORT_TERM_BYTES_MAX {
            checkpoint();
        }

        match self {
            Self::Regex(regex, _) => regex.is_match(term),
            Self::Fuzzy(wanted, edits) => {
                str::from_utf8(term).is_ok_and(|term| is_within_edits(wanted, term, *edits))
            }
        }
    }

    /// Returns the length of a prefix of `term` with which no match begins, if it finds one.
    ///
    /// `cache` keeps the states of this pattern's DFA between calls.
    pub(super) fn dead_prefix(&self, term: &[u8], cache: &mut Option<Cache>) -> Option<usize> {
        match self {
            Self::Regex(_, dfa) => {
                let dfa = dfa.as_ref()?;
                let cache = cache.get_or_insert_with(|| dfa.create_cache());
                let mut state = dfa.start_state(cache, &start::Config::new().anchored(Anchored::Yes)).ok()?;
                for (index, &byte) in term.iter().enumerate() {
                    state = dfa.next_state(cache, state, byte).ok()?;
                    if state.is_dead() {
                        return Some(index + 1);
                    }
                }
                None
            }
            Self::Fuzzy(wanted, edits) => {
                let rest = unreachable_rest(wanted, str::from_utf8(term).ok()?, *edits);
                Some(term.len() - rest.len() + rest.chars().next()?.len_utf8())
            }
        }
    }
}

/// The last line of a syntax error. The lines before it repeat the pattern.
fn describe(error: &dyn Error) -> String {
    let message = error.to_string();
    let cause = message.lines().last().unwrap_or_default().trim_start_matches("error: ");
    format!("invalid regular expression: {cause}")
}

/// Whether at most `edits` insertions, deletions, substitutions and swaps of neighbours turn `wanted` into `term`.
///
/// With two edits at most, trying each one costs less than filling a distance matrix, and allocates nothing.
fn is_within_edits(mut wanted: &[char], term: &str, edits: u8) -> bool {
    let mut term = term.chars();
    while wanted.first().is_some_and(|&first| term.as_str().starts_with(first)) {
        wanted = &wanted[1..];
        term.next();
    }
    let whole = term.as_str();
    let (Some((&first, rest)), Some(found)) = (wanted.split_first(), term.next()) else {
        return wanted.len() + whole.chars().take(3).count() <= usize::from(edits);
    };
    let Some(edits) = edits.checked_sub(1) else { return false };
    let after_swap = term.as_str().strip_prefix(first).filter(|_| rest.first() == Some(&found));
    is_within_edits(rest, term.as_str(), edits)
        || is_within_edits(rest, whole, edits)
        || is_within_edits(wanted, term.as_str(), edits)
        || after_swap.is_some_and(|after| is_within_edits(&rest[1..], after, edits))
}

/// Returns what follows the longest prefix of `term` that is within `edits` of a prefix of `wanted`.
fn unreachable_rest<'a>(mut wanted: &[char], mut term: &'a str, edits: u8) -> &'a str {
    while let Some(rest) = wanted.first().and_then(|&first| term.strip_prefix(first)) {
        (wanted, term) = (&wanted[1..], rest);
    }
    let mut characters = term.chars();
    let (Some(found), Some(edits)) = (characters.next(), edits.checked_sub(1)) else { return term };
    let after = characters.as_str();
    let inserted = unreachable_rest(wanted, after, edits);
    let Some((&first, rest)) = wanted.split_first() else { return inserted };
    let after_swap = after.strip_prefix(first).filter(|_| rest.first() == Some(&found));
    [unreachable_rest(rest, after, edits), unreachable_rest(rest, term, edits)]
        .into_iter()
        .chain(after_swap.map(|after| unreachable_rest(&rest[1..], after, edits)))
        .fold(inserted, |shortest, other| if other.len() < shortest.len() { other } else { shortest })
}

/// The memory that each automaton of a pattern may take, and again its cache.
const AUTOMATON_BYTES_MAX: usize = 256 << 10;

/// Matching a longer term can take so long that the caller's sampled checkpoints are too far apart.
const SHORT_TERM_BYTES_MAX: usize = 32;
