//! Text analysis: splits text into the terms that a segment stores and a query looks up.
//!
//! Documents and queries pass through the same [`Analyzer`], so a text always matches itself as a phrase.
//! A change to the terms of any text requires a new [`FORMAT`](crate::FORMAT).
//!
//! Scripts that are written without spaces yield each character and each pair of neighbours, as Lucene's
//! `CJKBigramFilter` does with `outputUnigrams`. A phrase of those terms finds any substring, without a dictionary.

#[cfg(test)]
mod tests;

use std::{borrow::Cow, sync::LazyLock};
use tantivy::tokenizer::{
    AsciiFoldingFilter, Language, RawTokenizer, Stemmer, StopWordFilter, TokenFilter, TokenStream, Tokenizer,
};
use unicode_normalization::{IsNormalized, UnicodeNormalization, char::is_combining_mark, is_nfkc_quick};

/// The rules by which a text field becomes terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Analyzer {
    pub(crate) split: Split,
    pub(crate) case: Case,
    /// Whether the English `'s` is dropped from the end of a word.
    pub(crate) drops_possessives: bool,
    pub(crate) stop_words: Option<Language>,
    pub(crate) stemmer: Option<Language>,
    pub(crate) ascii_folding: Option<AsciiFolding>,
}

/// One term of a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The term. Never empty.
    pub text: String,
    /// The number of words before this one, stop words included. A character of a script without spaces counts as
    /// a word, and shares its position with the pair that it begins.
    pub position: u32,
}

impl Analyzer {
    /// Lower-cased runs of letters and digits, without stemming or stop words.
    ///
    /// On ASCII text the terms are those of SQLite FTS5's `unicode61` tokenizer.
    pub const STANDARD: Analyzer = Analyzer { case: Case::Lower, ..Analyzer::new(Split::Words) };

    /// An analyzer that only splits.
    pub(crate) const fn new(split: Split) -> Analyzer {
        Analyzer {
            split,
            case: Case::Keep,
            drops_possessives: false,
            stop_words: None,
            stemmer: None,
            ascii_folding: None,
        }
    }

    /// Returns the terms of `text`, ordered by position. A word is cut after 255 bytes.
    pub fn tokens(&self, text: &str) -> Vec<Token> {
        let mut tokens = Vec::with_capacity(text.len() / 6);
        self.for_each_word(text, |word, position| tokens.push(Token { text: word.to_owned(), position }));
        if let Some(stop_words) = self.stop_words.and_then(stop_word_filter) {
            apply(stop_words, &mut tokens);
        }
        if self.ascii_folding == Some(AsciiFolding::BeforeStemming) {
            apply(AsciiFoldingFilter, &mut tokens);
        }
        if let Some(language) = self.stemmer {
            apply(Stemmer::new(language), &mut tokens);
        }
        if self.ascii_folding == Some(AsciiFolding::AfterStemming) {
            apply(AsciiFoldingFilter, &mut tokens);
        }
        tokens
    }

    /// Calls `visit` with the text and position of each of [`tokens`](Self::tokens).
    ///
    /// An analyzer without filters allocates only for words that folding changes.
    pub(crate) fn for_each_token(&self, text: &str, mut visit: impl FnMut(&str, u32)) {
        if self.stop_words.is_none() && self.stemmer.is_none() && self.ascii_folding.is_none() {
            self.for_each_word(text, visit);
        } else {
            self.tokens(text).iter().for_each(|token| visit(&token.text, token.position));
        }
    }

    /// Splits `text` and folds its case, without applying the filters.
    fn for_each_word(&self, text: &str, visit: impl FnMut(&str, u32)) {
        let mut output = Output { analyzer: self, visit, position: 0 };
        match self.split {
            Split::Words if self.case == Case::Lower && !self.drops_possessives && text.is_ascii() => {
                output.push_folded_ascii(&text.to_ascii_lowercase());
            }
            Split::Words => output.push_text(text),
            Split::Whitespace => text.split_whitespace().for_each(|word| output.push_word(word)),
            Split::Whole { trims: true } => output.push_word(text.trim()),
            Split::Whole { trims: false } => output.push_word(text),
        }
    }

    /// Folds case and character forms as [`tokens`](Self::tokens) does, without splitting or stemming.
    ///
    /// Wildcard, fuzzy and range queries compare the result with the terms of a segment.
    pub fn normalize(&self, text: &str) -> String {
        let text = if self.split == Split::Words { nfkc(text) } else { Cow::Borrowed(text) };
        let mut tokens = vec![Token { text: self.case.fold(&text).into_owned(), position: 0 }];
        if self.ascii_folding.is_some() {
            apply(AsciiFoldingFilter, &mut tokens);
        }
        tokens.pop().map(|token| token.text).unwrap_or_default()
    }
}

/// Where a text is split into words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Split {
    /// At every character that is not a letter, a digit or a combining mark.
    Words,
    Whitespace,
    /// Nowhere. With `trims`, whitespace at both ends is removed.
    Whole {
        trims: bool,
    },
}

/// How letter case is folded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Case {
    Keep,
    Lower,
    /// Lower case in which `I` becomes the dotless `ı`.
    Turkish,
}

impl Case {
    #[inline]
    fn fold(self, word: &str) -> Cow<'_, str> {
        match self {
            Case::Keep => word.into(),
            _ if word.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) => word.into(),
            Case::Lower if word.is_ascii() => word.to_ascii_lowercase().into(),
            Case::Lower | Case::Turkish => {
                let mut folded = String::with_capacity(word.len());
                for character in word.chars() {
                    match character {
                        'I' if self == Case::Turkish => folded.push('ı'),
                        // Unicode's lower case of `İ` has a combining dot, which nobody types.
                        'İ' => folded.push('i'),
                        // A prefix of a Greek word must fold like the whole word.
                        'ς' => folded.push('σ'),
                        _ => folded.extend(character.to_lowercase()),
                    }
                }
                folded.into()
            }
        }
    }
}

/// When accented Latin letters are replaced by ASCII. Stemmers depend on accents, so the order changes the terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum AsciiFolding {
    BeforeStemming,
    AfterStemming,
}

/// Passes the words of one text, with their positions, to `visit`.
struct Output<'a, F> {
    analyzer: &'a Analyzer,
    visit: F,
    position: u32,
}

impl<F: FnMut(&str, u32)> Output<'_, F> {
    fn push_text(&mut self, text: &str) {
        let mut rest = text;
        while let Some(start) = rest.find(begins_word) {
            let from_word = &rest[start..];
            let length = from_word.find(|character| !continues_word(character)).unwrap_or(from_word.len());
            let word;
            (word, rest) = from_word.split_at(length);
            if word.is_ascii() {
                self.push_word(word);
            } else {
                // Normalizing before the split would turn symbols into letters, and `Rondel™` into one word.
                self.push_scripts(&nfkc(word));
            }
            if self.analyzer.drops_possessives {
                rest = without_possessive(rest);
            }
        }
    }

    /// A faster [`push_text`](Self::push_text) for ASCII text whose case is already folded.
    fn push_folded_ascii(&mut self, text: &str) {
        let separators = text.bytes().enumerate().filter(|(_, byte)| !byte.is_ascii_alphanumeric());
        let mut start = 0;
        for end in separators.map(|(index, _)| index).chain([text.len()]) {
            if start < end {
                let position = self.next_position();
                (self.visit)(&text[start..end.min(start + WORD_BYTES_MAX)], position);
            }
            start = end + 1;
        }
    }

    /// Splits a run of letters where it changes between scripts with and without spaces.
    fn push_scripts(&mut self, mut run: &str) {
        while let Some(first) = run.chars().next() {
            let unspaced = is_unspaced(first);
            let length = run.find(|character| is_unspaced(character) != unspaced).unwrap_or(run.len());
            let part;
            (part, run) = run.split_at(length);
            if unspaced {
                self.push_bigrams(part);
            } else {
                // A variation selector after an ideograph is a mark without a word.
                self.push_word(part.trim_start_matches(|character| !begins_word(character)));
            }
        }
    }

    fn push_bigrams(&mut self, run: &str) {
        for (start, character) in run.char_indices() {
            let (position, end) = (self.next_position(), start + character.len_utf8());
            (self.visit)(&run[start..end], position);
            if let Some(next) = run[end..].chars().next() {
                (self.visit)(&run[start..end + next.len_utf8()], position);
            }
        }
    }

    fn push_word(&mut self, word: &str) {
        if word.is_empty() {
            return;
        }
        let bytes_max = match self.analyzer.split {
            Split::Words | Split::Whitespace => WORD_BYTES_MAX,
            Split::Whole { .. } => WHOLE_BYTES_MAX,
        };
        let (text, position) = (self.analyzer.case.fold(word), self.next_position());
        (self.visit)(&text[..text.floor_char_boundary(bytes_max)], position);
    }

    fn next_position(&mut self) -> u32 {
        let position = self.position;
        self.position = position.saturating_add(1);
        position
    }
}

/// Returns `word` without accents and with Latin letters such as `ß` and `ø` in ASCII, if that changes it.
pub(crate) fn without_accents(word: &str) -> Option<String> {
    if word.is_ascii() || word.starts_with(is_unspaced) {
        return None;
    }

    // The marks of other scripts, such as the vowels of Devanagari, are not optional.
    let is_accent = |character| {
        matches!(character,
            '\u{0300}'..='\u{036F}' // Latin, Greek, Cyrillic
            | '\u{0591}'..='\u{05C7}' // Hebrew
            | '\u{064B}'..='\u{065F}' // Arabic
        )
    };
    let text = word.nfd().filter(|&character| !is_accent(character)).nfc().collect();
    let mut tokens = vec![Token { text, position: 0 }];
    apply(AsciiFoldingFilter, &mut tokens);
    tokens.pop().map(|token| token.text).filter(|plain| !plain.is_empty() && plain != word)
}

fn begins_word(character: char) -> bool {
    character.is_alphanumeric()
}

pub(crate) fn continues_word(character: char) -> bool {
    character.is_alphanumeric() || (!character.is_ascii() && is_combining_mark(character))
}

/// Whether the character belongs to a script in which spaces do not delimit the words that people search for.
pub(crate) fn is_unspaced(character: char) -> bool {
    matches!(character,
        '\u{0E00}'..='\u{0EFF}' // Thai, Lao
        | '\u{1000}'..='\u{109F}' // Myanmar
        | '\u{1100}'..='\u{11FF}' // Hangul jamo
        | '\u{1780}'..='\u{17FF}' // Khmer
        | '\u{3005}'..='\u{31FF}' // iteration marks, kana, Bopomofo
        | '\u{3400}'..='\u{9FFF}' // Han
        | '\u{AC00}'..='\u{D7FF}' // Hangul syllables
        | '\u{F900}'..='\u{FAFF}' // Han compatibility ideographs
        | '\u{20000}'..='\u{3FFFF}' // Han extensions
    )
}

/// Skips an `'s` at the start of `rest`, which is the text after a word.
fn without_possessive(rest: &str) -> &str {
    let after = rest.strip_prefix(['\'', '’']).and_then(|rest| rest.strip_prefix(['s', 'S']));
    after.filter(|after| !after.starts_with(continues_word)).unwrap_or(rest)
}

/// Unicode's normalization form KC, which unifies composed and decomposed accents, ligatures and character widths.
fn nfkc(text: &str) -> Cow<'_, str> {
    match is_nfkc_quick(text.chars()) {
        IsNormalized::Yes => Cow::Borrowed(text),
        IsNormalized::No | IsNormalized::Maybe => Cow::Owned(text.nfkc().collect()),
    }
}

/// Passes each token through one of tantivy's filters, which rewrites or removes it.
fn apply(filter: impl TokenFilter, tokens: &mut Vec<Token>) {
    let mut tokenizer = filter.transform(RawTokenizer::default());
    tokens.retain_mut(|token| {
        let mut stream = tokenizer.token_stream(&token.text);
        let is_kept = stream.advance();
        let filtered = std::mem::take(&mut stream.token_mut().text);
        drop(stream);
        // A stemmer may reduce a word that looks like a suffix to nothing.
        if !filtered.is_empty() {
            token.text = filtered;
        }
        is_kept
    });
}

/// The stop words of a language, if tantivy has a list. The lists are built once.
pub(crate) fn stop_word_filter(language: Language) -> Option<StopWordFilter> {
    static FILTERS: LazyLock<Vec<(Language, StopWordFilter)>> = LazyLock::new(|| {
        let filter = |&(_, _, language): &(_, _, Language)| Some((language, StopWordFilter::new(language)?));
        LANGUAGES.iter().filter_map(filter).collect()
    });
    FILTERS.iter().find(|(listed, _)| *listed == language).map(|(_, filter)| filter.clone())
}

/// The languages that have a stemmer, with their ISO 639-1 codes and their names in Snowball.
pub(crate) const LANGUAGES: [(&str, &str, Language); 18] = [
    ("ar", "Arabic", Language::Arabic),
    ("da", "Danish", Language::Danish),
    ("de", "German", Language::German),
    ("el", "Greek", Language::Greek),
    ("en", "English", Language::English),
    ("es", "Spanish", Language::Spanish),
    ("fi", "Finnish", Language::Finnish),
    ("fr", "French", Language::French),
    ("hu", "Hungarian", Language::Hungarian),
    ("it", "Italian", Language::Italian),
    ("nl", "Dutch", Language::Dutch),
    ("no", "Norwegian", Language::Norwegian),
    ("pt", "Portuguese", Language::Portuguese),
    ("ro", "Romanian", Language::Romanian),
    ("ru", "Russian", Language::Russian),
    ("sv", "Swedish", Language::Swedish),
    ("ta", "Tamil", Language::Tamil),
    ("tr", "Turkish", Language::Turkish),
];

/// Longer words are cut, not dropped, so that a query for the same long word still finds its document.
const WORD_BYTES_MAX: usize = 255;

/// The limit for a text that is not split: Lucene's longest term.
const WHOLE_BYTES_MAX: usize = 32_766;
