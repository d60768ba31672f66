//! Why requests fail, in words that say what to do; each says whether anything was changed.

use crate::context::BadContext;
use rondel_buckets::NameError;
use rondel_core::request::RequestError;

/// Why a get gives no answer. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GetError {
    /// A name can't be used.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The replicas did not answer as asked.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Why a put was not done as asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PutError {
    /// A name can't be used. Nothing was done.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The context is none. Nothing was done.
    #[error(transparent)]
    Context(#[from] BadContext),
    /// The object is too large. Nothing was done.
    #[error(
        "the object would have {bytes} bytes with all its siblings; at most {max} are allowed: resolve its siblings, \
         or split the value"
    )]
    TooLarge {
        /// The size of the object after the put, in bytes.
        bytes: u64,
        /// The size limit in bytes.
        max: u64,
    },
    /// The object has too many siblings. Nothing was done.
    #[error(
        "the object would have more than {max} siblings: read it, and write the resolved value with its context"
    )]
    TooManySiblings {
        /// The limit on siblings.
        max: u32,
    },
    /// [`Condition::Absent`](crate::Condition::Absent): there is an object. Nothing was done.
    #[error("there is an object under this key already")]
    MatchFound,
    /// [`Condition::Unchanged`](crate::Condition::Unchanged): somebody has written since. Nothing was done.
    #[error("the object has been written since the context was read")]
    Modified,
    /// [`Condition::Unchanged`](crate::Condition::Unchanged): there is no object. Nothing was done.
    #[error("there is no object under this key")]
    NotFound,
    /// The replicas did not answer as asked; the error says what may have been done.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Why a delete was not done as asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeleteError {
    /// What is there could not be read. Nothing was done.
    #[error("what is to be deleted can't be read: {0}")]
    Read(#[source] GetError),
    /// The tombstone could not be written as asked.
    #[error(transparent)]
    Write(#[from] PutError),
}

/// Why a listing ends early. What it gave before is not complete.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ListError {
    /// A name can't be used.
    #[error(transparent)]
    Name(#[from] NameError),
    /// A partition could not be answered for.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The time was up.
    #[error("the listing took longer than {seconds} s: allow it more time")]
    Timeout {
        /// The timeout of the listing.
        seconds: u64,
    },
}

/// Why a query of an index has no answer. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QueryError {
    /// A name can't be used, or there is no such bucket type.
    #[error(transparent)]
    Name(NameError),
    /// The index has no type.
    #[error("the index `{0}` has no type: its name must end with _bin or _int, or be $key or $bucket")]
    Field(String),
    /// A term of an index of integers is none.
    #[error("`{0}` is no integer")]
    NoInteger(String),
    /// The regular expression can't be used.
    #[error("the regular expression can't be used: {0}")]
    Pattern(String),
    /// A part of the query is too long.
    #[error("the {what} of the query has {bytes} bytes; at most {max} are allowed")]
    TooLong {
        /// Which part: the index name, a term, the first key or the continuation.
        what: &'static str,
        /// Its length in bytes.
        bytes: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// No page said so.
    #[error("the continuation is none that a page has given")]
    Continuation,
    /// A partition could not be answered for.
    #[error(transparent)]
    Request(#[from] RequestError),
}
