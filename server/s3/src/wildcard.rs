//! The wildcard patterns of bucket policies: `*` matches any text, and `?` any one character.
//!
//! Matching never backtracks. After a `*` it keeps the set of all positions in the text that the pattern can have
//! reached, one bit each, so a character of the pattern costs one step per 64 characters of the text.

use std::{cell::OnceCell, collections::BTreeMap};

/// Returns whether `pattern` matches all of `text`.
pub(crate) fn matches(pattern: &str, text: &str) -> bool {
    Subject::new(text).matches(pattern)
}

/// A text to match many patterns against.
pub(crate) struct Subject<'a> {
    text: &'a str,
    /// Built only for a pattern that continues after a `*`.
    index: OnceCell<CharIndex>,
}

/// The positions of each character in a text, as bit sets.
struct CharIndex {
    positions: BTreeMap<char, Vec<u64>>,
    length: usize,
}

impl<'a> Subject<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Self { text, index: OnceCell::new() }
    }

    pub(crate) fn text(&self) -> &'a str {
        self.text
    }

    /// Returns whether `pattern` matches the whole text.
    pub(crate) fn matches(&self, pattern: &str) -> bool {
        let mut text = self.text.chars();
        for (position, (offset, wanted)) in pattern.char_indices().enumerate() {
            if wanted == '*' {
                let rest = &pattern[offset..];
                return rest == "*"
                    || self.index.get_or_init(|| CharIndex::new(self.text)).matches_from(position, rest);
            }
            if text.next().is_none_or(|found| wanted != '?' && wanted != found) {
                return false;
            }
        }
        text.next().is_none()
    }
}

impl CharIndex {
    fn new(text: &str) -> Self {
        let length = text.chars().count();
        let mut positions = BTreeMap::new();
        for (at, character) in text.chars().enumerate() {
            positions.entry(character).or_insert_with(|| vec![0; length / 64 + 1])[at / 64] |= 1 << (at % 64);
        }
        Self { positions, length }
    }

    fn matches_from(&self, start: usize, pattern: &str) -> bool {
        let mut reached = vec![0_u64; self.length / 64 + 1];
        reached[start / 64] = 1 << (start % 64);

        for wanted in pattern.chars() {
            if wanted == '*' {
                let Some(first) = reached.iter().position(|word| *word != 0) else { return false };
                reached[first] = u64::MAX << reached[first].trailing_zeros();
                reached[first + 1..].fill(u64::MAX);
                continue;
            }
            if wanted != '?' {
                let Some(found) = self.positions.get(&wanted) else { return false };
                reached.iter_mut().zip(found).for_each(|(word, found)| *word &= found);
            }

            let mut carry = 0;
            for word in &mut reached {
                let shifted = (*word << 1) | carry;
                carry = *word >> 63;
                *word = shifted;
            }
        }
        reached[self.length / 64] & (1 << (self.length % 64)) != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::env::Rng;

    /// The definition, which takes exponential time.
    fn reference(pattern: &[char], text: &[char]) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            (['*', rest @ ..], _) => (0..=text.len()).any(|skipped| reference(rest, &text[skipped..])),
            ([wanted, rest @ ..], [found, others @ ..]) => {
                (*wanted == '?' || wanted == found) && reference(rest, others)
            }
            (_, []) => false,
        }
    }

    #[test]
    fn random_patterns_match_as_defined() {
        let mut rng = Rng::from_seed(1);
        let mut word = |letters: &[char]| -> Vec<char> {
            (0..rng.below(8)).map(|_| *rng.choose(letters).unwrap()).collect()
        };
        for _ in 0..20_000 {
            let (pattern, text) = (word(&['a', 'ü', '*', '?']), word(&['a', 'ü', '*']));
            let expected = reference(&pattern, &text);
            let (pattern, text) = (String::from_iter(pattern), String::from_iter(text));
            assert_eq!(matches(&pattern, &text), expected, "{pattern} on {text}");

            let padding = "-".repeat(60);
            let across_words = matches(&format!("*{padding}{pattern}"), &format!("{padding}{text}"));
            assert_eq!(across_words, expected, "{pattern} on {text}");
        }
    }

    #[test]
    fn many_stars_do_not_take_exponential_time() {
        assert!(!matches(&format!("{}b", "*a".repeat(500)), &"a".repeat(1_024)));
    }
}
