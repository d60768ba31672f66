//! Splits a line into words as a POSIX shell does, except where that would silently change a value.
//!
//! A JSON object or array is taken as typed, with its quotes and spaces. A backslash before a letter or digit is kept,
//! as in `C:\temp`. `#word` and quotes inside brackets that are not JSON are ambiguous, and are refused.

use serde_json::{Deserializer, Value};

/// Why a line is not run.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SplitError {
    #[error("a quote is not closed, or the line ends with a backslash")]
    Unclosed,
    #[error("the text in brackets is not valid JSON; correct it, or put the whole value in single quotes")]
    InvalidJson,
    #[error("a word begins with `#`; put it in quotes, or put a space after the `#` of a comment")]
    Hash,
}

/// Returns the words of a line.
pub(super) fn split(line: &str) -> Result<Vec<String>, SplitError> {
    let mut splitter = Splitter { rest: line, open_brackets: 0 };
    let mut words = Vec::new();
    loop {
        splitter.rest = splitter.rest.trim_start_matches(is_blank);
        match splitter.rest.strip_prefix('#') {
            Some(comment) if is_word_end(comment) => return Ok(words),
            Some(_) => return Err(SplitError::Hash),
            None if splitter.rest.is_empty() => return Ok(words),
            None => words.push(splitter.word()?),
        }
    }
}

struct Splitter<'a> {
    rest: &'a str,
    /// Unquoted brackets that did not begin valid JSON and are not closed yet.
    open_brackets: usize,
}

impl Splitter<'_> {
    fn word(&mut self) -> Result<String, SplitError> {
        let mut word = String::new();
        while !is_word_end(self.rest) {
            if let Some(bytes) = (self.open_brackets == 0).then(|| json_bytes(self.rest)).flatten() {
                let (json, rest) = self.rest.split_at(bytes);
                self.rest = rest;
                return Ok(word + json);
            }
            match self.next()? {
                '"' | '\'' if self.open_brackets > 0 => return Err(SplitError::InvalidJson),
                quote @ ('"' | '\'') => self.quoted(quote, &mut word)?,
                '\\' if self.rest.starts_with(char::is_alphanumeric) => word.push('\\'),
                '\\' => word.push(self.next()?),
                other => {
                    match other {
                        '{' | '[' => self.open_brackets += 1,
                        '}' | ']' => self.open_brackets = self.open_brackets.saturating_sub(1),
                        _ => {}
                    }
                    word.push(other);
                }
            }
        }
        Ok(word)
    }

    fn quoted(&mut self, quote: char, word: &mut String) -> Result<(), SplitError> {
        loop {
            match self.next()? {
                end if end == quote => return Ok(()),
                '\\' if quote == '"' && self.rest.starts_with(['$', '`', '"', '\\']) => {
                    word.push(self.next()?)
                }
                other => word.push(other),
            }
        }
    }

    fn next(&mut self) -> Result<char, SplitError> {
        let mut chars = self.rest.chars();
        let next = chars.next().ok_or(SplitError::Unclosed)?;
        self.rest = chars.as_str();
        Ok(next)
    }
}

/// Returns the length of the JSON object or array at the start of `text`, if it ends the word.
fn json_bytes(text: &str) -> Option<usize> {
    if !text.starts_with(['{', '[']) {
        return None;
    }
    let mut values = Deserializer::from_str(text).into_iter::<Value>();
    values.next()?.ok()?;
    Some(values.byte_offset()).filter(|bytes| is_word_end(&text[*bytes..]))
}

fn is_word_end(rest: &str) -> bool {
    rest.chars().next().is_none_or(is_blank)
}

fn is_blank(char: char) -> bool {
    matches!(char, ' ' | '\t' | '\n')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_and_backslashes_are_kept_as_typed() {
        for value in [
            r#"{"name":"Ann"}"#,
            r#"{ "name": "O'Hara \"Red\"", "tags": ["a b", 1.50, "\u00e9\n"] }"#,
            r#"["a", "b"]"#,
            r#"hook=[{"mod": "m"}]"#,
            r"C:\temp\new",
            "[::1]:8087",
        ] {
            assert_eq!(split(&format!("set {value} 'a b' # remark")).unwrap(), ["set", value, "a b"]);
        }
        for quoted in [r#"'{"a":1}'"#, r#""{\"a\":1}""#, r#"{\"a\":1}"#] {
            assert_eq!(split(quoted).unwrap(), [r#"{"a":1}"#]);
        }
    }

    #[test]
    fn a_line_that_would_lose_characters_is_refused() {
        for broken in [r#"{"a":1"#, r#"{ "a": 1, }"#, "{'a':1}", r#"{"a":1}x"#] {
            assert_eq!(split(broken), Err(SplitError::InvalidJson), "{broken}");
        }
        assert_eq!(split("dt set add tags k red #rust"), Err(SplitError::Hash));
        assert_eq!(split("set b k it's"), Err(SplitError::Unclosed));
    }

    #[test]
    fn arbitrary_lines_split_as_in_a_posix_shell_outside_the_exceptions() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut line = |alphabet: &str| -> String {
            let alphabet: Vec<char> = alphabet.chars().collect();
            (0..random.usize(0..12)).map(|_| alphabet[random.usize(..alphabet.len())]).collect()
        };
        for _ in 0..5_000 {
            let plain = line("-€$ \t'\"\\");
            assert_eq!(split(&plain).ok(), shlex::split(&plain), "{plain}");
            let any = line("é1 '\"\\{}[]:,#");
            assert!(split(&any).unwrap_or_default().concat().len() <= any.len(), "{any}");
        }
    }
}
