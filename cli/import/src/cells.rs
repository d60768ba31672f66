//! Splits CSV and TSV text into rows and cells (RFC 4180).
//!
//! A literal quote or a truncated file makes a cell swallow the rows below it. The `csv` crate accepts such input
//! silently; this splitter marks the row with a [`QuoteError`].

use crate::{QuoteError, ReadError, ReadOptions};
use std::io::BufRead;

/// The cells of one row, before the header gives them a meaning.
pub(crate) struct RawRow {
    /// The line in which the row begins, from 1.
    pub(crate) line: u64,
    /// The size of the row's text.
    pub(crate) bytes: u64,
    pub(crate) cells: Vec<Vec<u8>>,
    /// Set if the cell boundaries are unreliable.
    pub(crate) quote_error: Option<QuoteError>,
}

/// Reads a table row by row.
pub(crate) struct Splitter<R> {
    text: R,
    delimiter: u8,
    /// Whether cells may be quoted. Otherwise quotes are literal.
    has_quotes: bool,
    /// Whether spaces at the start of a cell belong to the delimiter.
    pub(crate) skips_spaces: bool,
    row_bytes_max: u64,
    line: u64,
}

/// The parser's state within a cell.
#[derive(Clone, Copy, PartialEq, Eq)]
enum At {
    Begin,
    Plain,
    Quoted,
    /// After a quote that ends the cell, unless another one follows.
    Closed,
    /// After a closing quote and whitespace, which is kept, as it is around unquoted cells.
    Past,
}

impl<R: BufRead> Splitter<R> {
    /// Creates a splitter for a text that begins at line `line`.
    pub(crate) fn new(text: R, delimiter: u8, options: &ReadOptions, line: u64) -> Self {
        Self {
            text,
            delimiter,
            has_quotes: options.has_quotes,
            skips_spaces: false,
            row_bytes_max: options.record_bytes_max,
            line,
        }
    }

    /// The next row that is not blank.
    ///
    /// # Errors
    /// The text can't be read, or the row exceeds the limit on its size or its cells.
    pub(crate) fn next(&mut self) -> Result<Option<RawRow>, ReadError> {
        let mut row = RawRow { line: self.line, bytes: 0, cells: Vec::new(), quote_error: None };
        let (mut cell, mut at, mut opened) = (Vec::new(), At::Begin, self.line);
        loop {
            let byte = self.text.fill_buf()?.first().copied();
            self.text.consume(usize::from(byte.is_some()));
            row.bytes += 1;
            if row.bytes > self.row_bytes_max {
                let (line, bytes_max) = (row.line, self.row_bytes_max);
                return Err(match at {
                    At::Quoted => ReadError::TooLongInQuotes { line, bytes_max, quote_line: opened },
                    _ => ReadError::TooLong { line, bytes_max },
                });
            }
            if at == At::Quoted && byte.is_none() {
                row.quote_error.get_or_insert(QuoteError::Unclosed { opened });
            }
            let ends = matches!(byte, None | Some(b'\n' | b'\r')) && (at != At::Quoted || byte.is_none());
            self.line += u64::from(byte == Some(b'\n'));
            match byte {
                _ if ends && at == At::Begin && row.cells.is_empty() => {
                    if byte.is_none() {
                        return Ok(None);
                    }
                    // A blank line, or the rest of the previous line ending.
                    (row.line, row.bytes) = (self.line, 0);
                }
                _ if ends => {
                    row.cells.push(cell);
                    return Ok(Some(row));
                }
                Some(byte) if byte == self.delimiter && at != At::Quoted => {
                    row.cells.push(std::mem::take(&mut cell));
                    if row.cells.len() >= ReadOptions::COLUMNS_MAX {
                        return Err(ReadError::TooManyColumns { line: row.line });
                    }
                    at = At::Begin;
                }
                Some(b' ') if self.skips_spaces && at == At::Begin && !row.cells.is_empty() => {}
                Some(b'"') if self.has_quotes && !matches!(at, At::Plain | At::Past) => {
                    if at == At::Closed {
                        cell.push(b'"');
                    }
                    if at == At::Begin {
                        opened = self.line;
                    }
                    at = if at == At::Quoted { At::Closed } else { At::Quoted };
                }
                Some(byte) => {
                    cell.push(byte);
                    // A multi-line cell may really be two cells with literal quotes.
                    let may_follow = matches!(byte, b' ' | b'\t') && opened == self.line;
                    at = match at {
                        At::Quoted => At::Quoted,
                        At::Begin | At::Plain => At::Plain,
                        At::Closed | At::Past if may_follow => At::Past,
                        At::Closed | At::Past => {
                            row.quote_error
                                .get_or_insert(QuoteError::TrailingText { opened, closed: self.line });
                            At::Plain
                        }
                    };
                }
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn cut(text: &str, has_quotes: bool) -> Vec<(u64, Vec<String>, Option<String>)> {
        let options = ReadOptions { has_quotes, ..ReadOptions::default() };
        let mut cells = Splitter::new(text.as_bytes(), b',', &options, 1);
        let mut rows = Vec::new();
        while let Some(row) = cells.next().unwrap() {
            let text = row.cells.into_iter().map(|cell| String::from_utf8(cell).unwrap());
            rows.push((row.line, text.collect(), row.quote_error.map(|error| error.to_string())));
        }
        rows
    }

    #[test]
    fn a_quote_that_is_not_closed_is_told_with_its_line() {
        let text = "k,v\n1,\"Heroes\n2,Low\n3,\"Lodger\n4,x\n5,\"cut \"\"off";
        let rows = cut(text, true);
        assert_eq!(rows.iter().map(|(line, ..)| *line).collect::<Vec<_>>(), [1, 2, 5, 6]);
        let told = |at: usize| rows[at].2.as_deref().unwrap_or_default();
        assert!(told(1).contains("in line 2 ends in line 4, and text follows"), "{}", told(1));
        assert!(told(3).contains("in line 6 is not closed"), "{}", told(3));
        assert_eq!((told(0), told(2)), ("", ""));
        let plain = cut(text, false);
        assert_eq!(plain.len(), 6);
        assert_eq!(plain[3].1, ["3", "\"Lodger"]);
    }

    #[test]
    fn blanks_may_follow_a_quoted_cell_in_its_line() {
        let rows = cut("\"Berlin\" ,3\n\"a, b\"\t,\"c\"  \r\n", true);
        let cells = rows.iter().map(|(_, row, _)| row.join("|")).collect::<Vec<_>>();
        assert_eq!(cells, ["Berlin |3", "a, b\t|c  "]);
        assert!(rows.iter().all(|(.., wrong)| wrong.is_none()), "{rows:?}");
        for text in ["\"a\" b", "\"a\" \"b\"", "1,\"a\n2,\" \n"] {
            assert!(cut(text, true)[0].2.is_some(), "{text}");
        }
    }

    fn cut_by_others(text: &str) -> Vec<Vec<String>> {
        let mut rows =
            csv::ReaderBuilder::new().flexible(true).has_headers(false).from_reader(text.as_bytes());
        rows.records().map(|row| row.unwrap().iter().map(str::to_owned).collect()).collect()
    }

    proptest! {
        /// Differential test against the `csv` crate.
        #[test]
        fn rows_are_cut_as_others_do(rows in prop::collection::vec(prop::collection::vec("[a,\"\r\n ]{0,4}", 1..4), 0..6)) {
            let mut text = csv::WriterBuilder::new().flexible(true).from_writer(Vec::new());
            rows.iter().for_each(|row| text.write_record(row).unwrap());
            let text = String::from_utf8(text.into_inner().unwrap()).unwrap();
            let found = cut(&text, true);
            prop_assert!(found.iter().all(|(.., wrong)| wrong.is_none()));
            prop_assert_eq!(found.into_iter().map(|(_, row, _)| row).collect::<Vec<_>>(), cut_by_others(&text));
        }

        /// The `csv` crate accepts any input, so only input that this splitter accepts is compared.
        #[test]
        fn what_is_taken_is_what_others_take(text in "([a ]{0,2}|\"[a,\n ]{0,2}\"[\" ]?|[,\r\n\"]){0,8}") {
            let found = cut(&text, true);
            if found.iter().all(|(.., wrong)| wrong.is_none()) {
                prop_assert_eq!(found.into_iter().map(|(_, row, _)| row).collect::<Vec<_>>(), cut_by_others(&text));
            }
        }
    }
}
