//! Parsers for the JSON, CSV and TSV files that Rondel imports, and the formats in which it exports.
//!
//! [`read`] streams the records of a file to a callback, and holds one record in memory at a time. It detects the
//! compression, the encoding and the format from the content. An invalid record is passed on as a [`RecordError`] and
//! reading continues; only a [`ReadError`] ends it.
//!
//! ```
//! use rondel_import::{ReadOptions, read};
//! use std::ops::ControlFlow;
//!
//! let mut keys = Vec::new();
//! read(&b"key;value\nberlin;3.9\nparis;2.1\n"[..], &ReadOptions::default(), |row| {
//!     keys.extend(row.item.map(|item| item.key));
//!     ControlFlow::Continue(())
//! })?;
//! assert_eq!(keys, ["berlin", "paris"]);
//! # Ok::<(), rondel_import::ReadError>(())
//! ```

#![forbid(unsafe_code)]

mod cells;
mod columns;
mod crdt;
mod csv_export;
mod encoding;
mod error;
mod escape;
mod file;
mod record;
mod rows;
mod table;
#[cfg(test)]
mod tests;
mod types;

pub use columns::APOSTROPHES_COLUMN;
pub use crdt::{CrdtFields, CrdtValue};
pub use csv_export::{
    CsvCaveats, SPREADSHEET_CELL_CHARS_MAX, write_csv_header, write_csv_row, write_table_header,
    write_table_row,
};
pub use encoding::{decode_text, read_text};
pub use encoding_rs::Encoding;
pub use error::{FieldNames, QuoteError, ReadError, RecordError};
pub use file::ForeignFormat;
pub use record::{Item, Pairs, Record, Text, json_value, text_or_base64};
pub use rows::{ReadOptions, Row, open_text, read, read_lines};
pub use types::{ColumnType, InferredType, TypeInference, convert_row, row_fields};
