//! Errors of key-value requests. Each says whether anything was changed.

use crate::context::BadContext;
use rondel_buckets::NameError;
use rondel_core::request::RequestError;

/// Why a get failed. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GetError {
    /// A name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The request to the replicas failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Why a put failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PutError {
    /// A name is invalid. Nothing was done.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The causal context is invalid. Nothing was done.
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
    /// [`Condition::Absent`](crate::Condition::Absent): the object exists. Nothing was done.
    #[error("there is an object under this key already")]
    MatchFound,
    /// [`Condition::Unchanged`](crate::Condition::Unchanged): the object was written after the context was read.
    /// Nothing was done.
    #[error("the object has been written since the context was read")]
    Modified,
    /// [`Condition::Unchanged`](crate::Condition::Unchanged): there is no object. Nothing was done.
    #[error("there is no object under this key")]
    NotFound,
    /// The request to the replicas failed. The error says whether the write may have been applied.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Why a delete failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeleteError {
    /// The read that precedes the delete failed. Nothing was done.
    #[error("cannot read the object before deleting it: {0}")]
    Read(#[source] GetError),
    /// Writing the tombstone failed.
    #[error(transparent)]
    Write(#[from] PutError),
}

/// Why a listing failed. The results so far are incomplete.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ListError {
    /// A name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// Too few replicas of a partition are available.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The listing timed out.
    #[error("the listing took longer than {seconds} s: allow it more time")]
    Timeout {
        /// The timeout of the listing.
        seconds: u64,
    },
}

/// Why a secondary index query failed. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QueryError {
    /// A name is invalid, or the bucket type does not exist.
    #[error(transparent)]
    Name(NameError),
    /// The index name has no type suffix.
    #[error("the index `{0}` has no type: its name must end with _bin or _int, or be $key or $bucket")]
    Field(String),
    /// A term for an integer index is not an integer.
    #[error("`{0}` is no integer")]
    NoInteger(String),
    /// The regular expression is invalid or too expensive.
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
    /// The continuation is malformed.
    #[error("the continuation is none that a page has given")]
    Continuation,
    /// The cursor is malformed, or belongs to another range.
    #[error("the cursor is invalid, or belongs to another bucket, index or direction")]
    Cursor,
    /// The index of a range has no type suffix.
    #[error(
        "the index `{0}` has no type: its name must end with _bin or _int. Leave it out for a range of keys"
    )]
    RangeIndex(String),
    /// A range of integers has a prefix.
    #[error("an integer index has no prefixes: use bounds instead")]
    IntegerPrefix,
    /// Too few replicas of a partition are available.
    #[error(transparent)]
    Request(#[from] RequestError),
}
