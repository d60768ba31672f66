//! The parser for Solr's standard query syntax. It knows no schema; [`plan`](super::plan) resolves the fields.
//!
//! `AND` and `OR` have no precedence. As in Lucene, they mark the clauses next to them as required or optional.

use super::comparison::is_number_or_time;
use crate::QueryError;
use std::ops::Bound;

/// A parsed query.
#[derive(Debug, PartialEq)]
pub(super) enum Syntax {
    /// `*:*`
    All,
    Group(Vec<(Occur, Syntax)>),
    /// A condition on the named field, or on the default field.
    Leaf(Option<String>, Leaf),
    /// `clause^2`
    Boost(Box<Syntax>, f32),
    /// `clause^=2`, and `filter(clause)` with a score of zero.
    Constant(Box<Syntax>, f32),
}

/// What a group requires of one of its clauses.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Occur {
    Must,
    Should,
    MustNot,
}

/// A condition on one field. Escapes are already resolved.
#[derive(Debug, PartialEq)]
pub(super) enum Leaf {
    /// `field:*`
    Present,
    /// A term or a phrase, and its slop.
    Text(Literal, u32),
    Wildcard(Vec<Piece>),
    Regex(String),
    /// A term, and the number of edits allowed.
    Fuzzy(String, u8),
    Range(Bound<Literal>, Bound<Literal>),
    /// `field:>value` and the like, as a range with one open end.
    Comparison(Bound<Literal>, Bound<Literal>),
    /// `field:=value`
    Equal(Literal),
}

#[derive(Debug, PartialEq)]
pub(super) struct Literal {
    pub(super) text: String,
    pub(super) is_quoted: bool,
}

/// A part of a wildcard term.
#[derive(Debug, PartialEq)]
pub(super) enum Piece {
    Text(String),
    /// `?`
    One,
    /// `*`
    Any,
}

/// Parses `text`. With `all_terms`, clauses without an operator are required.
///
/// `clauses` counts the clauses of a query and its filters together.
pub(super) fn parse(text: &str, all_terms: bool, clauses: &mut usize) -> Result<Syntax, QueryError> {
    let mut parser = Parser { text, rest: text, all_terms, clauses };
    let query = parser.group(None, 0)?;
    if parser.rest.is_empty() { Ok(query) } else { Err(parser.error("`)` has no matching `(`")) }
}

/// Reads a malformed query as words, in which only a leading `+` or `-` is special. Restarts the count of `clauses`.
pub(super) fn plain_words(
    text: &str,
    all_terms: bool,
    clauses: &mut usize,
) -> Result<Vec<(Occur, Syntax)>, QueryError> {
    *clauses = text.split_whitespace().count();
    super::check_limit(*clauses, CLAUSES_MAX, "clauses")?;

    let clause = |word: &str| {
        let (occur, text) = match word.split_at_checked(1) {
            Some(("-", rest)) => (Occur::MustNot, rest),
            Some(("+", rest)) => (Occur::Must, rest),
            _ => (if all_terms { Occur::Must } else { Occur::Should }, word),
        };
        (occur, Syntax::Leaf(None, Leaf::Text(Literal { text: text.to_owned(), is_quoted: false }, 0)))
    };
    let words = text.split_whitespace().filter(|word| !word.chars().all(|next| next.is_ascii_punctuation()));
    Ok(words.map(clause).collect())
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    all_terms: bool,
    clauses: &'a mut usize,
}

impl Parser<'_> {
    /// Parses clauses up to a `)` or the end.
    fn group(&mut self, field: Option<&str>, depth: usize) -> Result<Syntax, QueryError> {
        super::check_limit(depth, DEPTH_MAX, "levels of parentheses")?;
        let mut clauses: Vec<(Occur, Syntax)> = Vec::new();
        // Whether the last clause has a `+`, `-` or `NOT`, which the following operator does not override.
        let mut has_modifier = false;
        loop {
            self.skip_space();
            if !clauses.is_empty() && (self.rest.is_empty() || self.rest.starts_with(')')) {
                return Ok(Syntax::Group(clauses));
            }
            let operator = clauses.last().and_then(|_| self.operator());
            if let (Some(operator), Some(last)) = (operator, clauses.last_mut())
                && !has_modifier
                && (operator == Occur::Must || self.all_terms)
            {
                last.0 = operator;
            }
            let modifier = self.modifier();
            has_modifier = modifier.is_some();
            let default = if self.all_terms { Occur::Must } else { Occur::Should };
            clauses.push((modifier.or(operator).unwrap_or(default), self.clause(field, depth)?));
        }
    }

    fn operator(&mut self) -> Option<Occur> {
        if self.keyword("AND") || self.eat("&&") {
            Some(Occur::Must)
        } else {
            (self.keyword("OR") || self.eat("||")).then_some(Occur::Should)
        }
    }

    fn modifier(&mut self) -> Option<Occur> {
        self.skip_space();
        if self.keyword("NOT") {
            return Some(Occur::MustNot);
        }
        let (sign, rest) = self.rest.split_at_checked(1)?;
        // As in Solr, a sign before a space is text, such as the dash in `rock - paper`.
        if !matches!(sign, "+" | "-" | "!") || rest.starts_with(char::is_whitespace) {
            return None;
        }
        self.rest = rest;
        Some(if sign == "+" { Occur::Must } else { Occur::MustNot })
    }

    fn clause(&mut self, group_field: Option<&str>, depth: usize) -> Result<Syntax, QueryError> {
        self.skip_space();
        let clause = if self.eat("*:*") {
            self.count_clause()?;
            Syntax::All
        } else if self.eat("filter(") {
            Syntax::Constant(Box::new(self.parenthesized(group_field, depth)?), 0.0)
        } else {
            let field = self.field()?;
            let field = field.as_deref().or(group_field);
            if field.is_none() && self.is_at_bare_comparison() {
                return Err(self.error("a comparison needs a field and a colon, as in `born:>1984`; use quotes to search for this text"));
            }
            if self.eat("(") {
                self.parenthesized(field, depth)?
            } else {
                self.count_clause()?;
                let comparison = if field.is_some() { self.comparison()? } else { None };
                match (field, comparison.map_or_else(|| self.leaf(), Ok)?) {
                    (None, Leaf::Present) => Syntax::All,
                    (_, leaf) => Syntax::Leaf(field.map(str::to_owned), leaf),
                }
            }
        };
        if self.eat("^=") {
            Ok(Syntax::Constant(Box::new(clause), self.boost()?))
        } else if self.eat("^") {
            Ok(Syntax::Boost(Box::new(clause), self.boost()?))
        } else {
            Ok(clause)
        }
    }

    fn parenthesized(&mut self, field: Option<&str>, depth: usize) -> Result<Syntax, QueryError> {
        let group = self.group(field, depth + 1)?;
        if self.eat(")") { Ok(group) } else { Err(self.error("expected `)`")) }
    }

    /// Consumes `name:` if it is next.
    fn field(&mut self) -> Result<Option<String>, QueryError> {
        if self.rest.starts_with('/') {
            return Ok(None);
        }
        let start = self.rest;
        let pieces = self.term()?;
        self.skip_space();
        if pieces.is_empty() || !self.eat(":") {
            self.rest = start;
            return Ok(None);
        }
        self.skip_space();
        match <[Piece; 1]>::try_from(pieces) {
            Ok([Piece::Text(name)]) => Ok(Some(name)),
            _ => Err(QueryError::Unsupported("wildcards in field names")),
        }
    }

    /// Consumes `>value`, `>=value`, `<value`, `<=value` or `=value` if one is next.
    fn comparison(&mut self) -> Result<Option<Leaf>, QueryError> {
        let operators = [">=", "<=", "!=", "==", ">", "<", "="];
        let Some(operator) = operators.into_iter().find(|operator| self.rest.starts_with(operator)) else {
            return Ok(None);
        };

        // Symbols such as `>` or `=>`, and text in angle brackets such as `<id@host>`, are terms.
        let after = &self.rest[operator.len()..];
        let operand = first_operand(after);
        let is_plain = operand.contains(|next: char| !matches!(next, '<' | '>' | '='))
            && !(operator == "<" && operand.ends_with('>'))
            && (after.starts_with(operand) || is_number_or_time(operand));
        let is_before_value = is_number_or_time(first_operand(after.trim_start_matches(['<', '>', '='])));
        if !is_plain && !is_before_value && !operand.starts_with('"') {
            return Ok(None);
        }
        if operator == "!=" {
            return Err(self.error("write `-field:=value` to exclude a value"));
        }
        if operand.starts_with(['<', '>', '=']) {
            let problem =
                "the comparisons are `<`, `<=`, `>`, `>=` and `=`; write `-field:=value` to exclude a value";
            return Err(self.error(problem));
        }

        self.rest = after.trim_start();
        let literal = self.operand()?;
        Ok(Some(match operator {
            ">" => Leaf::Comparison(Bound::Excluded(literal), Bound::Unbounded),
            ">=" => Leaf::Comparison(Bound::Included(literal), Bound::Unbounded),
            "<" => Leaf::Comparison(Bound::Unbounded, Bound::Excluded(literal)),
            "<=" => Leaf::Comparison(Bound::Unbounded, Bound::Included(literal)),
            _ => Leaf::Equal(literal),
        }))
    }

    /// Consumes the value of a comparison. The colons of a timestamp need no escape.
    fn operand(&mut self) -> Result<Literal, QueryError> {
        if self.eat("\"") {
            return Ok(Literal { text: self.quoted()?, is_quoted: true });
        }

        let mut text = String::new();
        while let Some(next) = self.next_if(|next| !ends_operand(next)) {
            if matches!(next, '*' | '?' | '(' | '[' | '{') {
                return Err(
                    self.error(format!("a comparison takes one value; use quotes if it has a `{next}`"))
                );
            }
            text.push(if next == '\\' { self.escaped()? } else { next });
        }
        Ok(Literal { text, is_quoted: false })
    }

    /// Whether something like `born>1984`, `price=0.3` or `> 1984` is next, which as words would match other documents.
    fn is_at_bare_comparison(&self) -> bool {
        let after_name =
            self.rest.trim_start_matches(|next: char| next.is_alphanumeric() || matches!(next, '_' | '.'));
        let after_operator = after_name.trim_start_matches(['<', '>', '=', '!']);

        let operator = &after_name[..after_name.len() - after_operator.len()];
        operator.contains(['<', '>', '=']) && is_number_or_time(first_operand(after_operator))
    }

    fn leaf(&mut self) -> Result<Leaf, QueryError> {
        if self.rest.starts_with("{!") {
            return Err(QueryError::Unsupported("local parameters `{!...}`"));
        }
        if self.rest.starts_with(['[', '{']) {
            return self.range();
        }
        if self.eat("/") {
            return self.regex();
        }
        if self.eat("\"") {
            let text = self.quoted()?;
            let slop = if self.eat("~") { self.number("a whole number as the phrase's slop")? } else { 0 };
            return Ok(Leaf::Text(Literal { text, is_quoted: true }, slop));
        }
        if let Some(keyword) = ["AND", "OR", "NOT", "&&", "||"].into_iter().find(|word| self.is_at(word)) {
            return Err(self.error(format!("expected a term, but found `{keyword}`")));
        }
        let pieces = self.term()?;
        if self.rest.starts_with(':') {
            return Err(self.error("unexpected `:`; write `\\:` or use quotes to search for a colon"));
        }
        match pieces.as_slice() {
            [] => Err(self.error(match self.rest.chars().next() {
                Some(found) => format!("expected a term, but found `{found}`"),
                None => "expected a term, but the query ends".to_owned(),
            })),
            [Piece::Text(text)] if self.eat("~") => Ok(Leaf::Fuzzy(text.clone(), self.edits()?)),
            [Piece::Text(text)] => Ok(Leaf::Text(Literal { text: text.clone(), is_quoted: false }, 0)),
            [Piece::Any] => Ok(Leaf::Present),
            _ => Ok(Leaf::Wildcard(pieces)),
        }
    }

    /// Consumes characters up to the next one that ends a term. The result may be empty.
    fn term(&mut self) -> Result<Vec<Piece>, QueryError> {
        let mut pieces = Vec::new();
        while let Some(character) = self.next_if(|character| !ends_term(character)) {
            let literal = if character == '\\' { self.escaped()? } else { character };
            match (character, pieces.last_mut()) {
                ('*', Some(Piece::Any)) => {}
                ('*', _) => pieces.push(Piece::Any),
                ('?', _) => pieces.push(Piece::One),
                (_, Some(Piece::Text(text))) => text.push(literal),
                _ => pieces.push(Piece::Text(literal.into())),
            }
        }
        Ok(pieces)
    }

    /// Consumes the rest of a quoted string.
    fn quoted(&mut self) -> Result<String, QueryError> {
        let mut text = String::new();
        loop {
            match self.next_if(|_| true) {
                None => return Err(self.error("expected a closing `\"`")),
                Some('"') => return Ok(text),
                Some('\\') => text.push(self.escaped()?),
                Some(character) => text.push(character),
            }
        }
    }

    /// Consumes what follows a backslash.
    fn escaped(&mut self) -> Result<char, QueryError> {
        let Some(character) = self.next_if(|_| true) else {
            return Err(self.error("expected a character after `\\`"));
        };
        if character != 'u' {
            return Ok(character);
        }
        let mut units = Vec::from_iter(self.utf16_unit());
        if matches!(units[..], [0xD800..=0xDBFF]) && self.eat("\\u") {
            units.extend(self.utf16_unit());
        }
        let decoded = char::decode_utf16(units).next().and_then(Result::ok);
        decoded.ok_or_else(|| self.error("expected the four hexadecimal digits of a character after `\\u`"))
    }

    fn utf16_unit(&mut self) -> Option<u16> {
        let (digits, rest) = self.rest.split_at_checked(4).filter(|(digits, _)| !digits.starts_with('+'))?;
        let unit = u16::from_str_radix(digits, 16).ok()?;
        self.rest = rest;
        Some(unit)
    }

    fn regex(&mut self) -> Result<Leaf, QueryError> {
        let mut pattern = String::new();
        loop {
            match self.next_if(|_| true) {
                None => return Err(self.error("expected a `/` to end the regular expression")),
                Some('/') => return Ok(Leaf::Regex(pattern)),
                Some('\\') if self.eat("/") => pattern.push('/'),
                Some('\\') => pattern.extend(['\\'].into_iter().chain(self.next_if(|_| true))),
                Some(character) => pattern.push(character),
            }
        }
    }

    fn range(&mut self) -> Result<Leaf, QueryError> {
        let includes_low = self.next_if(|_| true) == Some('[');
        let low = self.endpoint()?;
        if !self.keyword("TO") {
            return Err(self.error("expected `TO` between the ends of the range"));
        }
        let high = self.endpoint()?;
        let Some(bracket) = self.next_if(|character| matches!(character, ']' | '}')) else {
            return Err(self.error("expected `]` or `}` to end the range"));
        };
        let bound = |end: Option<Literal>, is_included| {
            end.map_or(Bound::Unbounded, if is_included { Bound::Included } else { Bound::Excluded })
        };
        Ok(Leaf::Range(bound(low, includes_low), bound(high, bracket == ']')))
    }

    /// Consumes one end of a range and the space around it. Returns `None` for `*`.
    fn endpoint(&mut self) -> Result<Option<Literal>, QueryError> {
        self.skip_space();
        let is_open = self.rest.starts_with('*');
        let is_quoted = self.eat("\"");
        let mut text = String::new();
        if is_quoted {
            text = self.quoted()?;
        } else {
            while let Some(next) = self.next_if(|next| !next.is_whitespace() && !matches!(next, ']' | '}')) {
                text.push(if next == '\\' { self.escaped()? } else { next });
            }
            if text.is_empty() {
                return Err(self.error("expected a value or `*` as an end of the range"));
            }
        }
        self.skip_space();
        Ok((!is_open || text != "*").then_some(Literal { text, is_quoted }))
    }

    fn edits(&mut self) -> Result<u8, QueryError> {
        if !self.rest.starts_with(|next: char| next.is_ascii_digit() || next == '.') {
            return Ok(2);
        }
        let expected = "0, 1 or 2 as the number of edits";
        let edits = self.number(expected)?;
        if edits <= 2 { Ok(edits) } else { Err(self.error(format!("expected {expected}"))) }
    }

    fn boost(&mut self) -> Result<f32, QueryError> {
        self.number("a number that is not negative after `^`")
    }

    fn number<T: std::str::FromStr>(&mut self, expected: &str) -> Result<T, QueryError> {
        let rest = self.rest.trim_start_matches(|next: char| next.is_ascii_digit() || next == '.');
        let digits = &self.rest[..self.rest.len() - rest.len()];
        let number = digits.parse().ok().filter(|_| rest.is_empty() || rest.starts_with(ends_term));
        let number = number.ok_or_else(|| self.error(format!("expected {expected}")))?;
        self.rest = rest;
        Ok(number)
    }

    fn count_clause(&mut self) -> Result<(), QueryError> {
        *self.clauses += 1;
        super::check_limit(*self.clauses, CLAUSES_MAX, "clauses")
    }

    /// Whether the next term is exactly `word`.
    fn is_at(&self, word: &str) -> bool {
        let after = self.rest.strip_prefix(word);
        after.is_some_and(|after| {
            after.is_empty() || (after.starts_with(ends_term) && !after.starts_with(':'))
        })
    }

    fn keyword(&mut self, word: &str) -> bool {
        self.is_at(word) && self.eat(word)
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn next_if(&mut self, accept: impl Fn(char) -> bool) -> Option<char> {
        let character = self.rest.chars().next().filter(|&character| accept(character))?;
        self.rest = &self.rest[character.len_utf8()..];
        Some(character)
    }

    fn skip_space(&mut self) {
        self.rest = self.rest.trim_start();
    }

    fn error(&self, problem: impl Into<String>) -> QueryError {
        let at = self.text[..self.text.len() - self.rest.len()].chars().count() + 1;
        QueryError::Syntax { at, problem: problem.into() }
    }
}

fn first_operand(text: &str) -> &str {
    text.trim_start().split(ends_operand).next().unwrap_or_default()
}

fn ends_operand(character: char) -> bool {
    character.is_whitespace() || matches!(character, ')' | '^')
}

fn ends_term(character: char) -> bool {
    character.is_whitespace()
        || matches!(character, '(' | ')' | '[' | ']' | '{' | '}' | ':' | '^' | '~' | '"')
}

/// Bounds the recursion of the parser and the evaluator, and the score buffers that a search holds at once.
const DEPTH_MAX: usize = 32;

/// Solr's default `maxBooleanClauses`.
const CLAUSES_MAX: usize = 1024;
