//! Reads CSV and TSV tables that have a header. The delimiter is detected, since spreadsheets choose it by locale.

use crate::{
    ReadError, ReadOptions, RecordError, Row,
    cells::{RawRow, Splitter},
    columns::Columns,
    rows::RowConsumer,
};
use std::io::BufRead;

/// Candidate delimiters. Of equally frequent ones, the first wins.
const DELIMITERS: [u8; 4] = *b",;\t|";

/// Reads all rows below the header, and returns the delimiter; `first` is the first line that is not blank.
///
/// # Errors
/// The header is invalid, or the text can't be read.
pub(crate) fn read(
    text: impl BufRead,
    first: &[u8],
    options: &ReadOptions,
    take: &mut impl RowConsumer,
) -> Result<u8, ReadError> {
    let first = first.split(|byte| *byte == b'\r').next().unwrap_or(first);
    // Excel reads a first line such as `sep=;` as the name of the delimiter.
    let named_delimiter = match first {
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', delimiter] => Some(*delimiter),
        _ => None,
    };
    let delimiter = named_delimiter.unwrap_or_else(|| delimiter(first, options.has_quotes));
    let mut rows = Splitter::new(text, delimiter, options, 1);
    rows.skips_spaces = named_delimiter.is_none() && is_spaced(first, delimiter);
    if named_delimiter.is_some() {
        next_filled(&mut rows)?;
    }
    let Some(header) = next_filled(&mut rows)? else { return Ok(delimiter) };
    let columns = columns(header, options)?;
    let mut ignored_columns = columns.ignored();
    while let Some(RawRow { line, bytes, cells, quote_error }) = next_filled(&mut rows)? {
        let item = quote_error.map_or_else(|| columns.item(&cells), |error| Err(RecordError::Quote(error)));
        if take(Row { line, bytes, item, ignored_columns: ignored_columns.take() }).is_break() {
            break;
        }
    }
    Ok(delimiter)
}

/// Whether the header has a space after each delimiter, as people type a table.
fn is_spaced(header: &[u8], delimiter: u8) -> bool {
    header.contains(&delimiter)
        && header.split(|byte| *byte == delimiter).skip(1).all(|cell| cell.starts_with(b" "))
}

/// Returns the next row that has a cell which is not blank.
fn next_filled(rows: &mut Splitter<impl BufRead>) -> Result<Option<RawRow>, ReadError> {
    while let Some(row) = rows.next()? {
        if row.quote_error.is_some() || row.cells.iter().any(|cell| !cell.trim_ascii().is_empty()) {
            return Ok(Some(row));
        }
    }
    Ok(None)
}

fn columns(header: RawRow, options: &ReadOptions) -> Result<Columns, ReadError> {
    let RawRow { line, bytes, cells, quote_error } = header;
    if let Some(error) = quote_error {
        return Err(ReadError::InvalidHeader { line, cause: RecordError::Quote(error) });
    }
    if bytes > ReadOptions::HEADER_BYTES_MAX {
        return Err(ReadError::HeaderTooLong { line });
    }
    Columns::new(&cells, line, options.key_column.as_deref())
}

fn delimiter(header: &[u8], has_quotes: bool) -> u8 {
    let count = |delimiter: u8| {
        let mut quoted = false;
        let outside = header.iter().filter(|byte| {
            quoted ^= has_quotes && **byte == b'"';
            !quoted && **byte == delimiter
        });
        outside.count()
    };
    let most = DELIMITERS.into_iter().rev().max_by_key(|delimiter| count(*delimiter));
    most.unwrap_or(DELIMITERS[0])
}
