//! Tokens, and the rules that all expressions share: paths, values, lists and the arguments of functions.
//!
//! ```text
//! path = name { "." name | "[" digits "]" }
//! name = word | "#" word
//! ```

use super::{ExpressionParser, Placeholder, reserved::is_reserved};
use crate::{AttributePath, AttributeValue, LEVELS_MAX, NESTING_MAX, PathStep};
use std::{mem::discriminant, ops::Range, sync::Arc};

/// The result of a rule. The error becomes the reason of an `ExpressionError::Invalid`.
pub(super) type Parsed<T> = Result<T, String>;

/// A position in the tokens of one expression.
pub(super) struct Cursor<'a> {
    placeholders: &'a mut ExpressionParser,
    text: &'a str,
    tokens: Vec<Range<usize>>,
    position: usize,
    nesting: usize,
    /// The tokens of the parenthesis that was closed last.
    last_group: Range<usize>,
}

impl<'a> Cursor<'a> {
    /// Applies `rule` to the whole of `text`.
    pub(super) fn parse<T>(
        placeholders: &'a mut ExpressionParser,
        text: &'a str,
        rule: fn(&mut Self) -> Parsed<T>,
    ) -> Parsed<T> {
        let size = text.len();
        if size > EXPRESSION_BYTES_MAX {
            return Err(format!(
                "Expression size has exceeded the maximum allowed size; expression size: {size}"
            ));
        }
        let tokens = tokenize(text);
        if tokens.is_empty() {
            return Err("The expression can not be empty;".into());
        }

        let mut cursor = Self { placeholders, text, tokens, position: 0, nesting: 0, last_group: 0..0 };
        let tree = rule(&mut cursor)?;
        cursor.require(END)?;
        Ok(tree)
    }

    /// The token that is `ahead` places after the next one, or [`END`].
    pub(super) fn peek(&self, ahead: usize) -> &'a str {
        self.tokens.get(self.position + ahead).map_or(END, |token| &self.text[token.clone()])
    }

    /// Consumes the next token if it is `token`, in any case.
    pub(super) fn accept(&mut self, token: &str) -> bool {
        let is_next = self.peek(0).eq_ignore_ascii_case(token);
        self.position += usize::from(is_next);
        is_next
    }

    pub(super) fn require(&mut self, token: &str) -> Parsed<()> {
        if self.accept(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    /// Rejects the next token, and quotes it with its neighbours.
    pub(super) fn syntax_error(&self) -> String {
        let first = &self.tokens[self.position.saturating_sub(1)];
        let last = &self.tokens[(self.position + 1).min(self.tokens.len() - 1)];
        format!("Syntax error; token: \"{}\", near: \"{}\"", self.peek(0), &self.text[first.start..last.end])
    }

    /// Applies `rule` once, and again after each `separator`.
    pub(super) fn separated<T>(
        &mut self,
        separator: &str,
        rule: impl Fn(&mut Self) -> Parsed<T>,
    ) -> Parsed<Vec<T>> {
        let mut all = Vec::new();
        while all.is_empty() || self.accept(separator) {
            all.push(rule(self)?);
        }
        Ok(all)
    }

    /// Applies `rule` one level deeper. Every recursion of the grammars passes through here.
    pub(super) fn nested<T>(&mut self, rule: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.nesting == NESTING_MAX {
            return Err(format!("The expression has more than {NESTING_MAX} nesting levels;"));
        }

        self.nesting += 1;
        let result = rule(self);
        self.nesting -= 1;
        result
    }

    /// Applies `rule` between parentheses.
    pub(super) fn group<T>(&mut self, rule: fn(&mut Self) -> Parsed<T>) -> Parsed<T> {
        let start = self.position;
        self.require("(")?;
        let inner = self.nested(rule)?;
        self.require(")")?;

        if self.last_group == (start + 1..self.position - 1) {
            return Err("The expression has redundant parentheses;".into());
        }
        self.last_group = start..self.position;
        Ok(inner)
    }

    /// The token after the parenthesis that opens here.
    pub(super) fn peek_after_group(&self) -> &'a str {
        let mut open = 0;
        for ahead in 0.. {
            match self.peek(ahead) {
                "(" => open += 1,
                ")" if open > 1 => open -= 1,
                ")" => return self.peek(ahead + 1),
                END => break,
                _ => {}
            }
        }
        END
    }

    /// The name of the function that is called here, if any.
    pub(super) fn function(&self) -> Option<&'a str> {
        Some(self.peek(0)).filter(|name| self.peek(1) == "(" && is_identifier(name))
    }

    /// Consumes the call of a function with `N` arguments.
    pub(super) fn arguments<T, const N: usize>(
        &mut self,
        rule: fn(&mut Self) -> Parsed<T>,
    ) -> Parsed<[T; N]> {
        let function = self.peek(0);
        self.position += 1;

        let arguments = self.list(rule)?;
        let count = arguments.len();
        arguments.try_into().map_err(|_| {
            format!(
                "Incorrect number of operands for operator or function; operator or function: {function}, \
                 number of operands: {count}"
            )
        })
    }

    /// Consumes `(a, b, c)`.
    pub(super) fn list<T>(&mut self, rule: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        self.require("(")?;
        let all = self.nested(|cursor| cursor.separated(",", rule))?;
        self.require(")")?;
        Ok(all)
    }

    pub(super) fn is_at_value(&self) -> bool {
        matches!(self.peek(0).as_bytes(), [b':', _, ..])
    }

    pub(super) fn value(&mut self) -> Parsed<Arc<AttributeValue>> {
        if !self.is_at_value() {
            return Err(self.syntax_error());
        }

        let token = self.peek(0);
        self.position += 1;
        self.placeholders.values.get_mut(token).map(Placeholder::resolve).ok_or_else(|| {
            format!(
                "An expression attribute value used in expression is not defined; attribute value: {token}"
            )
        })
    }

    pub(super) fn path(&mut self) -> Parsed<AttributePath> {
        let name = self.name()?;
        let mut steps = Vec::new();
        loop {
            if self.accept(".") {
                steps.push(PathStep::Key(self.name()?));
            } else if self.accept("[") {
                let index: u32 = self.peek(0).parse().map_err(|_| self.syntax_error())?;
                self.position += 1;
                self.require("]")?;
                steps.push(PathStep::Index(index as usize));
            } else {
                break;
            }
        }

        let levels = steps.len() + 1;
        if levels > LEVELS_MAX {
            return Err(format!("The document path has too many nesting levels; nesting levels: {levels}"));
        }
        Ok(AttributePath { name, steps })
    }

    fn name(&mut self) -> Parsed<Arc<str>> {
        let token = self.peek(0);
        let name = match token.as_bytes() {
            [b'#', _, ..] => {
                self.placeholders.names.get_mut(token).map(Placeholder::resolve).ok_or_else(|| {
                    format!(
                        "An expression attribute name used in the document path is not defined; \
                     attribute name: {token}"
                    )
                })
            }
            _ if !is_identifier(token) => Err(self.syntax_error()),
            _ if is_reserved(token) => {
                Err(format!("Attribute name is a reserved keyword; reserved keyword: {token}"))
            }
            _ => Ok(token.into()),
        };
        self.position += 1;
        name
    }
}

/// Checks that no path contains another, and that none takes for a list what another takes for a map.
///
/// Each path comes with its place in the expression, which is the order in the message.
pub(super) fn check_disjoint(mut paths: Vec<(&AttributePath, usize)>) -> Parsed<()> {
    // If any two paths clash, then two neighbours in sorted order do.
    paths.sort();
    for (&(left, left_place), &(right, right_place)) in paths.iter().zip(paths.iter().skip(1)) {
        let clash = match left.steps.iter().zip(&right.steps).find(|(left, right)| left != right) {
            _ if left.name != right.name => continue,
            Some((left, right)) if discriminant(left) == discriminant(right) => continue,
            Some(_) => "conflict",
            None => "overlap",
        };
        let (one, two) = if left_place < right_place { (left, right) } else { (right, left) };
        return Err(format!(
            "Two document paths {clash} with each other; must remove or rewrite one of these paths; \
             path one: {one}, path two: {two}"
        ));
    }
    Ok(())
}

pub(super) fn check_type(operator: &str, code: &str, allowed: &[&str]) -> Parsed<()> {
    if allowed.contains(&code) {
        return Ok(());
    }
    Err(format!(
        "Incorrect operand type for operator or function; operator or function: {operator}, operand type: {code}"
    ))
}

pub(super) fn path_required(function: &str) -> String {
    format!("Operator or function requires a document path; operator or function: {function}")
}

pub(super) fn unknown_function(function: &str) -> String {
    format!("Invalid function name; function: {function}")
}

pub(super) fn is_word_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

fn is_identifier(token: &str) -> bool {
    token.starts_with(|first: char| first.is_ascii_alphabetic())
        && !KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(token))
}

/// Splits `text` into words, placeholders, comparators and single characters.
fn tokenize(text: &str) -> Vec<Range<usize>> {
    let mut tokens = Vec::new();
    let mut characters = text.char_indices().peekable();
    while let Some((start, first)) = characters.next() {
        if first.is_ascii_whitespace() {
            continue;
        }

        if first.is_ascii_alphanumeric() || matches!(first, '#' | ':') {
            while characters.next_if(|&(_, next)| is_word_char(next)).is_some() {}
        } else {
            characters.next_if(|&(_, next)| matches!((first, next), ('<', '=' | '>') | ('>', '=')));
        }
        tokens.push(start..characters.peek().map_or(text.len(), |&(end, _)| end));
    }
    tokens
}

/// Stands for the end of the text, in messages too. No token is equal to it.
const END: &str = "<EOF>";
const KEYWORDS: [&str; 8] = ["ADD", "AND", "BETWEEN", "DELETE", "IN", "NOT", "OR", "SET"];
/// DynamoDB's limit for the text of one expression.
const EXPRESSION_BYTES_MAX: usize = 4096;
