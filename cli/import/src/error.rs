//! Errors that end the reading of a file ([`ReadError`]) and errors that affect one record ([`RecordError`]).
//!
//! The messages state the problem. A remedy that depends on the caller's interface, such as a flag, is left to the caller.

use crate::{ColumnType, ForeignFormat, ReadOptions};
use std::{fmt, io};

/// The rest of a file cannot be read. The records before the error have been delivered. Lines count from 1.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The first bytes, which identify the compression and the encoding, cannot be read.
    #[error(transparent)]
    Open(io::Error),
    /// Reading, decompressing or transcoding failed, or a multi-line JSON value exceeds the size limit.
    ///
    /// The kind is [`io::ErrorKind::UnexpectedEof`] for a truncated compressed file, and [`io::ErrorKind::InvalidData`]
    /// for bytes that are invalid in the encoding.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file has the signature of a format that cannot be imported.
    #[error("this is {0}, not text")]
    NotText(ForeignFormat),
    /// A line or a table row exceeds the size limit.
    #[error("the record in line {line} is longer than {} MiB", bytes_max >> 20)]
    TooLong {
        /// The line in which the record begins.
        line: u64,
        /// The size limit.
        bytes_max: u64,
    },
    /// A table row exceeds the size limit inside a quoted cell, which suggests an unbalanced quote.
    #[error(
        "the record in line {line} is longer than {} MiB, and the cell that begins with a quote in line \
         {quote_line} is not closed by then",
        bytes_max >> 20
    )]
    TooLongInQuotes {
        /// The line in which the row begins.
        line: u64,
        /// The size limit.
        bytes_max: u64,
        /// The line of the opening quote.
        quote_line: u64,
    },
    /// A table row has more than [`ReadOptions::COLUMNS_MAX`] cells.
    #[error("line {line} has more than {} columns", ReadOptions::COLUMNS_MAX)]
    TooManyColumns {
        /// The line in which the row begins.
        line: u64,
    },
    /// The header of a table is longer than [`ReadOptions::HEADER_BYTES_MAX`].
    #[error("the header in line {line} is longer than {} MiB", ReadOptions::HEADER_BYTES_MAX >> 20)]
    HeaderTooLong {
        /// The line in which the header begins.
        line: u64,
    },
    /// The file ends inside a JSON array or a multi-line JSON value.
    #[error("line {line}: the file ends in the middle of a record")]
    TruncatedJson {
        /// The line in which the last record begins.
        line: u64,
    },
    /// A JSON array or a multi-line JSON value has a syntax error, so the start of the next record is unknown.
    #[error("line {line}: {cause}")]
    InvalidJson {
        /// The line in which the record begins.
        line: u64,
        /// The defect of the record.
        cause: RecordError,
    },
    /// The header of a table is not UTF-8, or its quotes are unbalanced.
    #[error("line {line}: {cause}")]
    InvalidHeader {
        /// The line of the header.
        line: u64,
        /// The defect of the header.
        cause: RecordError,
    },
    /// Two columns of a table have the same name.
    #[error("line {line}: two columns are named `{name}`")]
    DuplicateColumn {
        /// The line of the header.
        line: u64,
        /// The repeated name.
        name: String,
    },
    /// The table lacks the column that [`ReadOptions::key_column`](crate::ReadOptions::key_column) names.
    #[error("line {line}: there is no column `{wanted}`")]
    NoKeyColumn {
        /// The line of the header.
        line: u64,
        /// The name of the key column.
        wanted: String,
        /// The columns of the header.
        columns: FieldNames,
    },
    /// No key column is named, and the first line is neither JSON nor a header of record fields.
    #[error(
        "line {line} is neither JSON nor the header of a table with the columns `key` and `value`: it has {columns}"
    )]
    UnknownFormat {
        /// The first line that is not blank.
        line: u64,
        /// The cells of that line.
        columns: FieldNames,
    },
    /// The text has nothing below the lines of [`ReadOptions::skip_lines`](crate::ReadOptions::skip_lines).
    #[error("nothing follows the skipped lines")]
    AllLinesSkipped,
}

/// One record is invalid. The records after it can still be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The record is not valid UTF-8.
    #[error("it is not UTF-8")]
    NotUtf8,
    /// The line ends inside a JSON value.
    #[error(
        "the JSON ends with the line, and is not complete: write each record in one line, or all of them as one array"
    )]
    Incomplete,
    /// The JSON has a syntax error, or a field has the wrong type.
    #[error("not a record: {}", without_first_line_number(.0))]
    Json(#[from] serde_json::Error),
    /// The JSON object has a field that a [`Record`](crate::Record) does not have.
    #[error("not a record: {}", without_first_line_number(.0))]
    UnknownField(#[source] serde_json::Error),
    /// The JSON is nested deeper than [`ReadOptions::DEPTH_MAX`].
    #[error(
        "its JSON is nested more than {} levels deep: give the value as a string",
        ReadOptions::DEPTH_MAX
    )]
    TooDeep,
    /// The JSON object has more than [`ReadOptions::COLUMNS_MAX`] fields.
    #[error("it has more than {} fields: give it as the `value` of a record", ReadOptions::COLUMNS_MAX)]
    TooManyFields,
    /// A table cell does not have the form that its column requires.
    #[error("its cell in the column `{column}` is invalid: {reason}")]
    InvalidCell {
        /// The name of the column.
        column: &'static str,
        /// The defect of the cell.
        reason: String,
    },
    /// A `*_base64` field is not valid Base64.
    #[error("{field} is not Base64: {source}")]
    Base64 {
        /// The name of the field.
        field: &'static str,
        /// The decoder's error.
        source: base64::DecodeError,
    },
    /// The named optional field is given both as text and as Base64.
    #[error("give one of {0} and {0}_base64, not both")]
    Both(&'static str),
    /// The named required field is missing, or is given both as text and as Base64.
    #[error("give one of {0} and {0}_base64")]
    NotOne(&'static str),
    /// The named field, `key`, `bucket` or `bucket_type`, is empty.
    #[error("the {0} is empty")]
    Empty(&'static str),
    /// The JSON object lacks the field that [`ReadOptions::key_column`](crate::ReadOptions::key_column) names.
    #[error("it has no `{wanted}`, which is the key column")]
    NoKey {
        /// The name of the key field.
        wanted: String,
        /// The fields of the object.
        fields: FieldNames,
    },
    /// A table row has a non-blank cell in a column that the header does not name.
    #[error("its cell {column} has no column in the header: are quotes missing around a cell?")]
    ExtraCell {
        /// The position of the cell, from 1.
        column: usize,
    },
    /// A table row has unbalanced quotes.
    #[error(transparent)]
    Quote(QuoteError),
    /// A cell does not have the type that was chosen for its column.
    #[error("its cell in the column `{column}` is not of the type {}", expected.name())]
    WrongType {
        /// The name of the column.
        column: String,
        /// The type of the column.
        expected: ColumnType,
    },
}

impl RecordError {
    /// Classifies an error of the JSON parser.
    pub(crate) fn from_json(error: serde_json::Error) -> Self {
        if error.is_eof() {
            Self::Incomplete
        } else if error.to_string().starts_with("unknown field") {
            Self::UnknownField(error)
        } else {
            Self::Json(error)
        }
    }
}

/// A quoted cell is malformed, and may have swallowed the rows below it. Lines count from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QuoteError {
    /// The file ends inside a quoted cell.
    #[error(
        "the cell that begins with a quote in line {opened} is not closed: check that the file is complete"
    )]
    Unclosed {
        /// The line of the opening quote.
        opened: u64,
    },
    /// Text follows the closing quote of a cell.
    #[error(
        "the cell that begins with a quote in line {opened} ends in line {closed}, and text follows it there"
    )]
    TrailingText {
        /// The line of the opening quote.
        opened: u64,
        /// The line of the closing quote.
        closed: u64,
    },
}

/// The names of an object's fields or a table's columns, displayed as a list of bounded length.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldNames(pub(crate) Vec<String>);

impl FieldNames {
    /// Returns all names.
    pub fn as_slice(&self) -> &[String] {
        &self.0
    }
}

impl FromIterator<String> for FieldNames {
    fn from_iter<I: IntoIterator<Item = String>>(names: I) -> Self {
        Self(names.into_iter().collect())
    }
}

/// These bound a message about a file whose first line is data instead of a header.
const NAMES_SHOWN: usize = 12;
const NAME_CHARS_SHOWN: usize = 40;

impl fmt::Display for FieldNames {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names = self.0.iter().filter(|name| !name.is_empty());
        let shown = names.by_ref().take(NAMES_SHOWN).map(|name| format!("`{name:.NAME_CHARS_SHOWN$}`"));
        out.write_str(&shown.collect::<Vec<_>>().join(", "))?;
        if names.next().is_some() { out.write_str(" …") } else { Ok(()) }
    }
}

/// The parser counts lines within the record, and "line 1" would contradict the record's line in the file.
fn without_first_line_number(error: &serde_json::Error) -> String {
    error.to_string().replace(" at line 1 column ", " at column ")
}
