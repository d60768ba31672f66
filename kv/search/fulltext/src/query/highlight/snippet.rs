//! Snippets: passages around matches. They hold no markup, so each front end escapes them for its own medium.

use crate::preemption::sampled_checkpoint;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, ops::Range};

/// A passage of stored text with at least one match.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
#[non_exhaustive]
pub struct Snippet {
    /// Context and matches in turn. The first and the last part are context, and may be empty.
    pub parts: Vec<String>,
}

impl Snippet {
    /// Passes all stored text through `escape`, and puts each match between `before` and `after`.
    pub fn render(&self, before: &str, after: &str, escape: impl Fn(&str) -> String) -> String {
        let tags = [("", ""), (before, after)].into_iter().cycle();
        self.parts
            .iter()
            .zip(tags)
            .map(|(part, (before, after))| [before, &escape(part), after].concat())
            .collect()
    }

    /// Ranks by the number of different matches, and then of all.
    pub(super) fn relevance(&self) -> (usize, usize) {
        sampled_checkpoint();
        let matches = self.parts.iter().skip(1).step_by(2).map(|part| part.to_lowercase());
        (matches.collect::<BTreeSet<_>>().len(), self.parts.len())
    }
}

/// Cuts `text` into passages of about `chars` characters that together have all `spans`. With 0 it stays whole.
pub(super) fn cut(text: &str, spans: Vec<Range<usize>>, chars: usize) -> Vec<Snippet> {
    let is_whole = chars == 0 || text.chars().nth(chars).is_none();
    let mut spans = spans.into_iter().peekable();
    let mut snippets = Vec::new();
    let mut at = 0;

    while let Some(first) = spans.peek() {
        sampled_checkpoint();
        let mut end = text.len();
        if !is_whole {
            // A third of a passage leads up to its first match.
            at = first.start - last_words(&text[at..first.start], chars / 3).len();
            end = first.end.max(at + first_words(&text[at..], chars).len());
        }

        let mut parts = Vec::new();
        while let Some(span) = spans.next_if(|span| span.start < end) {
            parts.push(text[at..span.start].to_owned());
            at = span.end;
            parts.push(text[span].to_owned());
        }
        end = end.max(at);
        parts.push(text[at..end].to_owned());
        at = end;
        snippets.push(Snippet { parts });
    }
    snippets
}

/// The start of `text`, up to about `chars` characters. It ends at a space if there is one.
fn first_words(text: &str, chars: usize) -> &str {
    let Some((end, _)) = text.char_indices().nth(chars + 1) else { return text };
    text[..end].rsplit_once(char::is_whitespace).map_or(&text[..end], |(words, _)| words)
}

/// The end of `text`, up to about `chars` characters. It begins behind a space if there is one.
fn last_words(text: &str, chars: usize) -> &str {
    let Some((start, _)) = text.char_indices().nth_back(chars) else { return text };
    text[start..].split_once(char::is_whitespace).map_or(&text[start..], |(_, words)| words)
}
