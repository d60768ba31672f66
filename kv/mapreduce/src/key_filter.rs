//! Key filters, which select a bucket's keys before any object is read.
//!
//! A filter is a list of steps. A transform changes the key's value, and a predicate tests it. A key matches if all
//! predicates hold. It does not match if a transform does not apply to it.

use crate::json::quoted;
use regex_automata::meta::Regex;
use rondel_search::{check_case_folding, scheduler::checkpoint};
use serde_json::Value;
use std::cmp::Ordering;

/// The most steps in a filter, nested ones included.
const STEPS_MAX: usize = 64;
/// The length limit of a regular expression, and of the text of `similar_to`.
const PATTERN_BYTES_MAX: usize = 1 << 10;
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// A regular expression counts as a further step for each this many compiled bytes. Its cache has the same size.
const STEP_BYTES: usize = 256 << 10;

#[derive(Debug, Clone, Default)]
pub(crate) struct KeyFilter(Vec<Step>);

#[derive(Debug, Clone)]
enum Term {
    Text(String),
    Integer(i128),
    Float(f64),
}

#[derive(Debug, Clone)]
enum Step {
    ToText,
    ToInteger,
    ToFloat,
    ToUpper,
    ToLower,
    UrlDecode,
    Token {
        separators: String,
        index: usize,
    },
    Compare(Term, fn(Ordering) -> bool),
    /// Sorted by [`Term::order`].
    Member(Vec<Term>),
    Matches(Regex),
    SimilarTo {
        text: String,
        distance: usize,
    },
    StartsWith(String),
    EndsWith(String),
    All(Vec<KeyFilter>),
    Any(Vec<KeyFilter>),
    Not(KeyFilter),
}

impl KeyFilter {
    pub(crate) fn parse(steps: &Value) -> Result<Self, String> {
        Parser { is_text: true, steps_left: &mut { STEPS_MAX } }.filter(steps)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        self.0.is_empty() || self.holds(Term::Text(String::from_utf8_lossy(key).into_owned()))
    }

    fn holds(&self, term: Term) -> bool {
        self.0.iter().try_fold(term, |term, step| step.apply(term)).is_some()
    }
}

impl Term {
    /// A total order of texts, or of numbers. Terms that compare as equal are equal in it, and so are large integers
    /// that round to the same float.
    fn order(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Integer(left), Self::Integer(_)) => Self::Float(*left as f64).order(other),
            _ => self.compare(other).unwrap_or(Ordering::Equal),
        }
    }

    fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Text(left), Self::Text(right)) => Some(left.cmp(right)),
            (Self::Integer(left), Self::Integer(right)) => Some(left.cmp(right)),
            (Self::Integer(left), Self::Float(right)) => (*left as f64).partial_cmp(right),
            (Self::Float(left), Self::Integer(right)) => left.partial_cmp(&(*right as f64)),
            (Self::Float(left), Self::Float(right)) => left.partial_cmp(right),
            _ => None,
        }
    }
}

impl Step {
    /// Returns the term for the next step, or `None` if the key does not match.
    fn apply(&self, term: Term) -> Option<Term> {
        checkpoint();
        let text = if let Term::Text(text) = &term { text.as_str() } else { "" };
        let holds = match self {
            Self::ToText => {
                return Some(match term {
                    Term::Integer(number) => Term::Text(number.to_string()),
                    Term::Float(number) => Term::Text(format!("{number:?}")),
                    text @ Term::Text(_) => text,
                });
            }
            Self::ToInteger => return text.parse().ok().map(Term::Integer),
            Self::ToFloat => return text.parse().ok().filter(|it: &f64| it.is_finite()).map(Term::Float),
            Self::ToUpper => return Some(Term::Text(text.to_uppercase())),
            Self::ToLower => return Some(Term::Text(text.to_lowercase())),
            Self::UrlDecode => {
                let text = text.replace('+', " ");
                return Some(Term::Text(
                    percent_encoding::percent_decode_str(&text).decode_utf8_lossy().into(),
                ));
            }
            Self::Token { separators, index } => {
                let mut tokens = text.split(|letter| separators.contains(letter)).filter(|it| !it.is_empty());
                return tokens.nth(*index).map(|token| Term::Text(token.into()));
            }
            Self::Compare(other, holds) => term.compare(other).is_some_and(holds),
            Self::Member(set) => {
                let first = set.partition_point(|member| member.order(&term).is_lt());
                let mut nearest = set[first..].iter().take_while(|member| member.order(&term).is_eq());
                nearest.any(|member| term.compare(member) == Some(Ordering::Equal))
            }
            Self::Matches(regex) => regex.is_match(text),
            Self::SimilarTo { text: other, distance } => {
                text.chars().count().abs_diff(other.chars().count()) <= *distance
                    && strsim::levenshtein(text, other) <= *distance
            }
            Self::StartsWith(prefix) => text.starts_with(prefix),
            Self::EndsWith(suffix) => text.ends_with(suffix),
            Self::All(filters) => filters.iter().all(|filter| filter.holds(term.clone())),
            Self::Any(filters) => filters.iter().any(|filter| filter.holds(term.clone())),
            Self::Not(filter) => !filter.holds(term.clone()),
        };
        holds.then_some(term)
    }
}

/// Tracks the term's type, so that a comparison of text with a number is an error and not an empty result.
struct Parser<'a> {
    is_text: bool,
    steps_left: &'a mut usize,
}

impl Parser<'_> {
    fn filter(mut self, steps: &Value) -> Result<KeyFilter, String> {
        let steps =
            steps.as_array().ok_or_else(|| format!("the key filters {} are not a list", quoted(steps)))?;
        let mut parsed = Vec::new();
        for step in steps {
            checkpoint();
            *self.steps_left =
                self.steps_left.checked_sub(1).ok_or(format!("a job has at most {STEPS_MAX} key filters"))?;
            let Some([Value::String(name), args @ ..]) = step.as_array().map(Vec::as_slice) else {
                return Err(format!("the key filter {} is not [name, arguments…]", quoted(step)));
            };
            parsed.push(
                self.step(name, args).map_err(|why| format!("the key filter {}: {why}", quoted(name)))?,
            );
        }
        Ok(KeyFilter(parsed))
    }

    fn step(&mut self, name: &str, args: &[Value]) -> Result<Step, String> {
        let count = |value: &Value| value.as_u64().and_then(|count| usize::try_from(count).ok());
        let of_text = match (name, args) {
            ("and", [_, ..]) => return self.operands(args).map(Step::All),
            ("or", [_, ..]) => return self.operands(args).map(Step::Any),
            ("not", [_]) => return self.operands(args).map(|mut one| Step::Not(one.remove(0))),
            ("int_to_string" | "float_to_string", []) => {
                self.is_text = true;
                return Ok(Step::ToText);
            }
            ("eq", [other]) => return self.compare(other, Ordering::is_eq),
            ("neq", [other]) => return self.compare(other, Ordering::is_ne),
            ("greater_than", [other]) => return self.compare(other, Ordering::is_gt),
            ("greater_than_eq", [other]) => return self.compare(other, Ordering::is_ge),
            ("less_than", [other]) => return self.compare(other, Ordering::is_lt),
            ("less_than_eq", [other]) => return self.compare(other, Ordering::is_le),
            ("between", [low, high] | [low, high, Value::Bool(true)]) => {
                let steps = vec![self.compare(low, Ordering::is_ge)?, self.compare(high, Ordering::is_le)?];
                return Ok(Step::All(vec![KeyFilter(steps)]));
            }
            ("between", [low, high, Value::Bool(false)]) => {
                let steps = vec![self.compare(low, Ordering::is_gt)?, self.compare(high, Ordering::is_lt)?];
                return Ok(Step::All(vec![KeyFilter(steps)]));
            }
            ("set_member", _) => {
                let mut set = args.iter().map(|member| self.term(member)).collect::<Result<Vec<_>, _>>()?;
                set.sort_unstable_by(Term::order);
                return Ok(Step::Member(set));
            }
            ("string_to_int", []) => Step::ToInteger,
            ("string_to_float", []) => Step::ToFloat,
            ("to_upper", []) => Step::ToUpper,
            ("to_lower", []) => Step::ToLower,
            ("urldecode", []) => Step::UrlDecode,
            ("tokenize", [Value::String(separators), number]) => {
                let index = count(number).and_then(|number| number.checked_sub(1));
                Step::Token {
                    separators: short(separators)?,
                    index: index.ok_or("tokens are counted from 1")?,
                }
            }
            ("starts_with", [Value::String(prefix)]) => Step::StartsWith(prefix.clone()),
            ("ends_with", [Value::String(suffix)]) => Step::EndsWith(suffix.clone()),
            ("similar_to", [Value::String(text), distance]) => Step::SimilarTo {
                text: short(text)?,
                distance: count(distance).ok_or("the distance is no count")?,
            },
            ("matches", [Value::String(pattern)]) => Step::Matches(self.regex(&short(pattern)?)?),
            _ => return Err(format!("there is no such filter with these {} arguments", args.len())),
        };
        if !self.is_text {
            return Err("it takes text, but the key has become a number".into());
        }
        self.is_text = !matches!(of_text, Step::ToInteger | Step::ToFloat);
        Ok(of_text)
    }

    fn regex(&mut self, pattern: &str) -> Result<Regex, String> {
        check_case_folding(pattern, false)?;
        let config =
            Regex::config().nfa_size_limit(Some(COMPILED_BYTES_MAX)).hybrid_cache_capacity(STEP_BYTES);
        let regex = Regex::builder().configure(config).build(pattern);
        let regex =
            regex.map_err(|error| error.syntax_error().map_or(error.to_string(), ToString::to_string))?;

        let steps_left = self.steps_left.checked_sub(regex.memory_usage() / STEP_BYTES);
        *self.steps_left = steps_left.ok_or("the job's regular expressions are too large together")?;
        Ok(regex)
    }

    fn operands(&mut self, args: &[Value]) -> Result<Vec<KeyFilter>, String> {
        args.iter()
            .map(|steps| Parser { is_text: self.is_text, steps_left: self.steps_left }.filter(steps))
            .collect()
    }

    fn compare(&self, other: &Value, holds: fn(Ordering) -> bool) -> Result<Step, String> {
        Ok(Step::Compare(self.term(other)?, holds))
    }

    fn term(&self, value: &Value) -> Result<Term, String> {
        match (value, self.is_text) {
            (Value::String(text), true) => Ok(Term::Text(text.clone())),
            (Value::Number(number), false) => {
                Ok(number.as_i128().map_or(Term::Float(number.as_f64().unwrap_or_default()), Term::Integer))
            }
            (_, true) => Err(format!("the key is text, but {} is not; see `string_to_int`", quoted(value))),
            (_, false) => Err(format!("the key has become a number, but {} is none", quoted(value))),
        }
    }
}

fn short(text: &str) -> Result<String, String> {
    match text.len() <= PATTERN_BYTES_MAX {
        true => Ok(text.into()),
        false => Err(format!("its text has {} bytes; at most {PATTERN_BYTES_MAX} are allowed", text.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> Result<KeyFilter, String> {
        KeyFilter::parse(&serde_json::from_str(json).unwrap())
    }

    #[test]
    fn each_filter_accepts_one_key_and_rejects_another() {
        for (filter, accepted, rejected) in [
            (r#"[["tokenize","-_",2],["eq","b"]]"#, "-a_-b", "b"),
            (r#"[["string_to_int"],["between",9,10]]"#, "10", "x"),
            (r#"[["string_to_int"],["between",9,11,false]]"#, "10", "11"),
            (r#"[["string_to_int"],["int_to_string"],["neq","7"]]"#, "08", "007"),
            (r#"[["string_to_float"],["greater_than",1]]"#, "1.5", "inf"),
            (r#"[["string_to_float"],["float_to_string"],["eq","2.0"]]"#, "2", "2.5"),
            (r#"[["to_upper"],["starts_with","Ä"],["to_lower"],["ends_with","b"]]"#, "äB", "ab"),
            (r#"[["urldecode"],["set_member","a b","/"]]"#, "a+b", "a%2Bb"),
            (r#"[["string_to_int"],["set_member",9,2.0,-1,3.5]]"#, "2", "3"),
            (
                r#"[["string_to_int"],["set_member",9007199254740993]]"#,
                "9007199254740993",
                "9007199254740992",
            ),
            (r#"[["matches","^a.c$"]]"#, "aæc", "abcd"),
            (r#"[["similar_to","riak",1]]"#, "rik", "rk"),
            (r#"[["less_than_eq","b"],["greater_than_eq","b"]]"#, "b", "c"),
            (r#"[["or",[["eq","a"]],[["not",[["less_than","x"]]]]]]"#, "y", "b"),
            (r#"[["and",[["tokenize","-",1],["eq","a"]],[["tokenize","-",2],["eq","b"]]]]"#, "a-b", "a-a"),
        ] {
            let parsed = parse(filter).unwrap();
            assert!(parsed.matches(accepted.as_bytes()) && !parsed.matches(rejected.as_bytes()), "{filter}");
        }
    }

    #[test]
    fn a_filter_that_could_never_match_is_refused_by_name() {
        let many = format!("[{}]", vec![r#"["to_lower"]"#; 65].join(","));
        for (filter, why) in [
            (r#"[["greater_than",5]]"#, "see `string_to_int`"),
            (r#"[["string_to_int"],["ends_with","5"]]"#, "`ends_with`: it takes text"),
            (r#"[["tokenize","-",0]]"#, "counted from 1"),
            (r#"[["matches","("]]"#, "unclosed group"),
            (r#"[["equals","a"]]"#, "`equals`: there is no such filter"),
            (&many, "at most 64"),
        ] {
            let error = parse(filter).unwrap_err();
            assert!(error.contains(why), "{filter}: {error}");
        }
    }
}
