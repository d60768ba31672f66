//! Regular expressions that filter the terms of an index query, in bounded time and memory.
//!
//! Only the node that coordinates a query sees its pattern: replicas return plain index entries. That node compiles and
//! matches on blocking threads, a few at a time and in short slices, so no pattern delays other requests.

use crate::error::QueryError;
use bytes::Bytes;
use regex_automata::{
    meta::{BuildError, Regex},
    nfa::thompson::WhichCaptures,
    util::syntax,
};
use rondel_core::{env::Env, request::RequestError};
use std::{sync::Arc, time::Duration};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The longest pattern. It bounds the work of the parser, which no other limit interrupts.
const PATTERN_BYTES_MAX: usize = 4 << 10;
/// The deepest nesting of groups, repetitions and classes. The compiler recurses once for each level.
const NESTING_MAX: u32 = 64;
/// The largest automaton of a pattern.
const AUTOMATON_BYTES_MAX: usize = 2 << 20;
/// The largest product of a compiled pattern's bytes and a term's bytes. The worst-case time of one match is proportional
/// to it, and a match can't be interrupted.
const MATCH_COST_MAX: u64 = 1 << 32;
/// Queries that hold a compiled pattern at once.
const PATTERNS_MAX: usize = 32;
/// Threads that compile or match at once.
const THREADS_MAX: usize = 2;
/// After matching for this long, a query gives its thread to the next one.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// The memory and the threads that a node has for patterns. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PatternPool {
    env: Env,
    patterns: Arc<Semaphore>,
    threads: Arc<Semaphore>,
}

impl PatternPool {
    pub(crate) fn new(env: &Env) -> Self {
        let [patterns, threads] =
            [PATTERNS_MAX, THREADS_MAX].map(|permits| Arc::new(Semaphore::new(permits)));
        Self { env: env.clone(), patterns, threads }
    }

    /// Compiles a pattern as soon as there is room for it.
    pub(crate) async fn compile(&self, pattern: &str) -> Result<TermFilter, QueryError> {
        if pattern.len() > PATTERN_BYTES_MAX {
            let bytes = pattern.len();
            return Err(QueryError::Pattern(format!(
                "it has {bytes} bytes; at most {PATTERN_BYTES_MAX} are allowed: split the query"
            )));
        }
        let (permit, source) = (acquire(&self.patterns).await?, pattern.to_owned());
        let pattern = Arc::new(self.run(move || Pattern::new(&source)).await?);
        Ok(TermFilter { pool: self.clone(), pattern, _permit: permit })
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, QueryError> + Send + 'static,
    ) -> Result<T, QueryError> {
        let permit = acquire(&self.threads).await?;
        // The work owns the permit, because it goes on when the query times out.
        let done = self.env.block(move || {
            let _permit = permit;
            work()
        });
        done.await.map_err(|lost| RequestError::NotServing(lost.to_string()))?
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, RequestError> {
    Arc::clone(semaphore).acquire_owned().await.map_err(|_| RequestError::Overloaded)
}

/// The compiled pattern of one query.
pub(crate) struct TermFilter {
    pool: PatternPool,
    pattern: Arc<Pattern>,
    _permit: OwnedSemaphorePermit,
}

impl TermFilter {
    /// Says for each term from index `first` on whether it matches. Stops after `wanted` matches or one time slice, but
    /// not before the first term.
    pub(crate) async fn match_some(
        &self,
        terms: &Arc<[Bytes]>,
        first: usize,
        mut wanted: usize,
    ) -> Result<Vec<bool>, QueryError> {
        let (env, pattern, terms) = (self.pool.env.clone(), Arc::clone(&self.pattern), Arc::clone(terms));
        let work = move || {
            let (until, mut verdicts) = (env.now() + TIME_SLICE, Vec::new());
            for term in &terms[first..] {
                let is_match = pattern.is_match(term)?;
                verdicts.push(is_match);
                wanted = wanted.saturating_sub(is_match.into());
                if wanted == 0 || env.now() >= until {
                    break;
                }
            }
            Ok(verdicts)
        };
        self.pool.run(work).await
    }
}

/// A pattern compiled both as text and as bytes. Riak matches bytes, while users who write text expect characters. A
/// term matches if either form does, so no binary term is missed, even one that happens to be valid UTF-8.
struct Pattern {
    /// The forms that compile: at least one.
    readings: Vec<Regex>,
    /// The text form exceeds [`AUTOMATON_BYTES_MAX`]. The byte form can replace it for ASCII terms only.
    is_ascii_only: bool,
    /// The memory used by all forms.
    bytes: usize,
}

impl Pattern {
    fn new(pattern: &str) -> Result<Self, QueryError> {
        let (readings, is_ascii_only) = match (compile(pattern, true), compile(pattern, false)) {
            (Ok(text), Ok(bytes)) => (vec![text, bytes], false),
            (Ok(_), Err(error)) if error.size_limit().is_some() => return Err(unusable(&error)),
            (Ok(text), Err(_)) => (vec![text], false),
            (Err(error), Ok(bytes)) => (vec![bytes], error.size_limit().is_some()),
            (Err(error), Err(_)) => return Err(unusable(&error)),
        };
        let bytes = readings.iter().map(Regex::memory_usage).sum();
        Ok(Self { readings, is_ascii_only, bytes })
    }

    fn is_match(&self, term: &[u8]) -> Result<bool, QueryError> {
        let term_bytes_max = MATCH_COST_MAX / self.bytes.max(1) as u64;
        if term.len() as u64 > term_bytes_max {
            return Err(QueryError::Pattern(format!(
                "a term has {} bytes; a pattern of this size is matched against at most {term_bytes_max}: simplify the \
                 pattern, or narrow the range",
                term.len()
            )));
        }
        let is_match = self.readings.iter().any(|regex| regex.is_match(term));
        if !is_match && self.is_ascii_only && !term.is_ascii() {
            return Err(too_large());
        }
        Ok(is_match)
    }
}

fn compile(pattern: &str, is_text: bool) -> Result<Regex, Box<BuildError>> {
    let syntax = syntax::Config::new().utf8(false).unicode(is_text).nest_limit(NESTING_MAX);
    // With captures, a search would need memory for every pair of a group and a state.
    let config = Regex::config()
        .utf8_empty(false)
        .which_captures(WhichCaptures::Implicit)
        .nfa_size_limit(Some(AUTOMATON_BYTES_MAX));
    Regex::builder().syntax(syntax).configure(config).build(pattern).map_err(Box::new)
}

fn unusable(error: &BuildError) -> QueryError {
    match (error.size_limit(), error.syntax_error()) {
        (Some(_), _) => too_large(),
        (None, Some(syntax)) => QueryError::Pattern(syntax.to_string()),
        (None, None) => QueryError::Pattern(error.to_string()),
    }
}

fn too_large() -> QueryError {
    QueryError::Pattern(format!(
        "it compiles to more than {AUTOMATON_BYTES_MAX} bytes: use smaller repetition counts, or ASCII classes such as \
         [a-z] in place of \\w"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn verdict(pattern: &str, term: &[u8]) -> Result<bool, String> {
        Pattern::new(pattern).and_then(|pattern| pattern.is_match(term)).map_err(|error| error.to_string())
    }

    #[test]
    fn a_pattern_matches_text_and_bytes() {
        let is_match = |pattern: &str, term: &[u8]| verdict(pattern, term).unwrap();
        let packed = [&0x0000_018f_c3a9_41ff_u64.to_be_bytes()[..], b"login"].concat();
        for (pattern, term) in [
            ("^K.ln$", &b"K\xf6ln"[..]),
            ("^K.ln$", "Köln".as_bytes()),
            ("^K..ln$", "Köln".as_bytes()),
            (r"^K\xf6ln$", b"K\xf6ln"),
            (r"^K\xf6ln$", "Köln".as_bytes()),
            ("^K[äö]ln$", "Köln".as_bytes()),
            (r"^K\p{L}ln$", "Köln".as_bytes()),
            (r"(?s)^.{8}login$", &packed),
            // The 8-byte timestamp is also valid UTF-8, of seven characters.
            (r"(?s)^.{8}login$", b"\0\0\0\0\0\0\xc3\xa9login"),
        ] {
            assert!(is_match(pattern, term), "{pattern} {}", term.escape_ascii());
        }
        assert!(!is_match("^K.ln$", b"K\xf6\xf6ln") && !is_match("^k", b"K\xf6ln"));
        assert!(verdict("(a", b"a").unwrap_err().contains("unclosed group"));
    }

    #[test]
    fn a_pattern_beyond_a_limit_is_refused_with_that_limit() {
        let nested = |levels| format!("{}a{}", "(".repeat(levels), ")".repeat(levels));
        assert_eq!(verdict(&nested(64), b"a"), Ok(true));
        assert!(verdict(&nested(65), b"a").unwrap_err().contains("(64)"));
        assert!(verdict("([ab]{1000}){1000}", b"a").unwrap_err().contains("more than 2097152 bytes"));
    }

    #[test]
    fn a_long_term_is_matched_by_a_small_pattern_only() {
        let term = vec![b'a'; 64 << 10];
        assert_eq!(verdict("^a+$", &term), Ok(true));
        assert!(verdict("(a?){9000}b", &term).unwrap_err().contains("a term has 65536 bytes"));
    }

    #[test]
    fn a_pattern_too_large_for_unicode_never_misses_a_term_silently() {
        let pattern = Pattern::new(r"^\w{1,255}$").unwrap();
        assert_eq!((pattern.is_match(b"Bonn"), pattern.is_match(b"Bad Ems")), (Ok(true), Ok(false)));
        assert_eq!(pattern.is_match("Köln".as_bytes()), Err(too_large()));
    }

    proptest! {
        #[test]
        fn no_pattern_panics(pattern in r"[a(){}\[\]|*?^$.,0-2\\-]{0,12}", term: Vec<u8>) {
            let _ = verdict(&pattern, &term);
        }
    }
}
