//! The errors of segments and queries.

use crate::preemption::Interrupted;
use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

/// Why a segment could not be built, opened or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SegmentError {
    /// The [`SegmentFile`](crate::SegmentFile) failed, or tantivy could not decode what it returned.
    #[error("cannot read an index segment: {0}")]
    Io(#[from] io::Error),
    /// The file is not a valid segment. It must be rebuilt from the rows.
    #[error("an index segment is corrupt: {0}")]
    Corrupt(&'static str),
    /// The segment has the given format, which is not [`FORMAT`](crate::FORMAT). It must be rebuilt.
    #[error("an index segment has format {0}, but this release reads format {current}", current = crate::FORMAT)]
    Format(u32),
    /// The segment would have more documents than doc ids can number.
    #[error("an index segment cannot hold more than 2,147,483,646 documents")]
    TooLarge,
    /// tantivy returned an error or panicked, as it may on corrupt postings.
    #[error("an operation on an index segment failed: {0}")]
    Failed(String),
}

/// Why a query was refused. The user must change the query; a retry does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QueryError {
    /// The text does not follow the query syntax.
    #[error("syntax error at character {at} of the query: {problem}")]
    Syntax {
        /// Where the parser stopped, counted from 1.
        at: usize,
        /// What the parser expected or found.
        problem: String,
    },
    /// The schema does not define the field, or ignores it.
    #[error("undefined field {0}")]
    UndefinedField(String),
    /// The clause or sort order does not fit the field.
    #[error("field {field}: {problem}")]
    Field {
        /// The field's name.
        field: String,
        /// What does not fit.
        problem: String,
    },
    /// The `sort` parameter is malformed.
    #[error("invalid sort `{0}`: expected a field or `score`, followed by `asc` or `desc`")]
    Sort(String),
    /// The query uses a feature of Solr that Rondel lacks.
    #[error("{0} are not supported")]
    Unsupported(&'static str),
    /// One of the [`QueryOptions`](crate::QueryOptions) is malformed.
    #[error("invalid `{name}`: expected {expected}")]
    Parameter {
        /// Solr's name of the parameter.
        name: &'static str,
        /// The form that the parameter must have.
        expected: &'static str,
    },
    /// The query uses a feature that [`PREVIOUS_FORMAT`](crate::PREVIOUS_FORMAT) lacks. It works after the upgrade.
    #[error("{0} are not available yet: the index is being upgraded")]
    Upgrading(&'static str),
    /// The query exceeds a limit.
    #[error("the query exceeds the limit of {max} {what}")]
    Limit {
        /// What is counted.
        what: &'static str,
        /// The largest count allowed.
        max: usize,
    },
}

/// Why a search failed.
#[derive(Debug, thiserror::Error)]
pub enum SearchError {
    /// The user must change the query.
    #[error(transparent)]
    Query(#[from] QueryError),
    /// A segment could not be read.
    #[error(transparent)]
    Segment(#[from] SegmentError),
}

impl From<tantivy::TantivyError> for SegmentError {
    fn from(error: tantivy::TantivyError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Runs `operation`, and returns a panic as [`SegmentError::Failed`]. tantivy panics on some corrupt files.
pub(crate) fn catch_panic<T, E: From<SegmentError>>(
    operation: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    catch_unwind(AssertUnwindSafe(operation)).unwrap_or_else(|panic| {
        if panic.is::<Interrupted>() {
            resume_unwind(panic);
        }

        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        Err(SegmentError::Failed(format!("panic: {message}")).into())
    })
}
