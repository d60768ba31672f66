//! Reads CSV and TSV tables that have a header. The delimiter is detected, since spreadsheets choose it by locale.
//!
//! Either the columns are the fields of a record (`key`, `value` …), or the caller names the key column and each row
//! becomes a JSON object. Cells stay strings, so `007` keeps its zeroes.

use crate::{
    FieldNames, Item, ReadError, ReadOptions, RecordError, Row,
    cells::{RawRow, Splitter},
    rows::Take,
};
use bytes::Bytes;
use rondel_proto::riak::messages::RpbContent;
use serde_json::{Map, Value};
use std::io::{self, BufRead};

/// What may stand between two cells; of equally frequent ones the first.
const DELIMITERS: [u8; 4] = [b',', b';', b'\t', b'|'];
/// The fields of a record that a column can be.
const FIELDS: [&str; 6] = ["key", "value", "bucket", "content_type", "charset", "content_encoding"];

/// Reads all rows below the header; `first` is the first line that is not blank.
///
/// # Errors
/// The header is none, or the text can't be read.
pub(crate) fn read(
    mut text: impl BufRead,
    first: &[u8],
    options: &ReadOptions,
    take: &mut impl Take,
) -> Result<(), ReadError> {
    let first = first.split(|byte| *byte == b'\r').next().unwrap_or(first);
    let mut lines_before = 0;
    let delimiter = match first {
        // A line for Excel alone, which says what the others are cut by.
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', delimiter] => {
            lines_before = skip_line(&mut text)?;
            *delimiter
        }
        _ => delimiter(first, options.has_quotes),
    };
    let mut rows = Splitter::new(text, delimiter, options, lines_before + 1);
    let mut columns = None;
    while let Some(RawRow { line, bytes, cells, quote_error }) = rows.next()? {
        if quote_error.is_none() && cells.iter().all(|cell| cell.trim_ascii().is_empty()) {
            continue;
        }
        let Some(columns) = &columns else {
            if let Some(error) = quote_error {
                return Err(ReadError::InvalidHeader { line, cause: RecordError::Quote(error) });
            }
            columns = Some(Columns::new(&cells, line, options.key_column.as_deref())?);
            continue;
        };
        let item = quote_error.map_or_else(|| columns.item(&cells), |error| Err(RecordError::Quote(error)));
        if take(Row { line, bytes, item }).is_break() {
            break;
        }
    }
    Ok(())
}

fn skip_line(text: &mut impl BufRead) -> io::Result<u64> {
    let mut lines = 0;
    let mut line = Vec::new();
    while line.trim_ascii().is_empty() {
        line.clear();
        text.read_until(b'\n', &mut line)?;
        lines += 1;
    }
    Ok(lines)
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

/// What the columns of a table mean.
struct Columns {
    names: Vec<String>,
    /// The column of the keys if a row is an object; else the columns are fields.
    key: Option<usize>,
}

impl Columns {
    fn new(header: &[Vec<u8>], line: u64, key_column: Option<&str>) -> Result<Self, ReadError> {
        let name = |cell: &Vec<u8>| std::str::from_utf8(cell).map(|name| name.trim().to_owned());
        let names = header.iter().map(name).collect::<Result<Vec<_>, _>>();
        let names = names.map_err(|_| ReadError::InvalidHeader { line, cause: RecordError::NotUtf8 })?;
        let twice =
            names.iter().enumerate().find(|(at, name)| !name.is_empty() && names[..*at].contains(name));
        if let Some((_, name)) = twice {
            return Err(ReadError::DuplicateColumn { line, name: name.clone() });
        }
        let Some(wanted) = key_column else { return Self::of_fields(names, line) };
        let find = |is: &dyn Fn(&String) -> bool| names.iter().position(is);
        let key = find(&|name| name == wanted).or_else(|| find(&|name| name.eq_ignore_ascii_case(wanted)));
        match key {
            Some(_) => Ok(Self { names, key }),
            None => {
                Err(ReadError::NoKeyColumn { line, wanted: wanted.to_owned(), columns: FieldNames(names) })
            }
        }
    }

    fn of_fields(names: Vec<String>, line: u64) -> Result<Self, ReadError> {
        let fields: Vec<_> = names.iter().map(|name| name.to_ascii_lowercase()).collect();
        let known = |name: &String| name.is_empty() || FIELDS.contains(&&**name);
        if fields.iter().all(known) && FIELDS[..2].iter().all(|field| fields.iter().any(|name| name == field))
        {
            return Ok(Self { names: fields, key: None });
        }
        Err(ReadError::UnknownFormat { line, columns: FieldNames(names) })
    }

    fn item(&self, row: &[Vec<u8>]) -> Result<Item, RecordError> {
        let cells = row.iter().map(|cell| std::str::from_utf8(cell)).collect::<Result<Vec<_>, _>>();
        let cells = cells.map_err(|_| RecordError::NotUtf8)?;
        let nameless = cells
            .iter()
            .enumerate()
            .find(|(at, cell)| !cell.trim().is_empty() && self.names.get(*at).is_none_or(String::is_empty));
        if let Some((at, _)) = nameless {
            return Err(RecordError::ExtraCell { column: at + 1 });
        }
        // Cells at the end that are empty may be left out.
        let cell = |at: usize| cells.get(at).copied().unwrap_or_default();
        if let Some(key) = self.key {
            let named = self.names.iter().enumerate().filter(|(_, name)| !name.is_empty());
            let object: Map<_, _> = named.map(|(at, name)| (name.clone(), Value::from(cell(at)))).collect();
            let content = RpbContent {
                value: Bytes::from(serde_json::to_vec(&object)?),
                content_type: Some(Bytes::from_static(b"application/json")),
                ..RpbContent::default()
            };
            return Item::new(None, Bytes::copy_from_slice(cell(key).trim().as_bytes()), content);
        }
        let field = |name: &str| self.names.iter().position(|field| field == name).map(cell);
        let filled = |name: &str| field(name).filter(|cell| !cell.is_empty());
        let bytes = |name: &str| filled(name).map(|cell| Bytes::copy_from_slice(cell.as_bytes()));
        let content = RpbContent {
            value: bytes("value").unwrap_or_default(),
            content_type: Some(bytes("content_type").unwrap_or(Bytes::from_static(b"text/plain"))),
            charset: bytes("charset"),
            content_encoding: bytes("content_encoding"),
            ..RpbContent::default()
        };
        // Spaces around a name are left from typing or from fixed widths, and nobody would find it with them.
        let name_of = |text: &str| Bytes::copy_from_slice(text.trim().as_bytes());
        Item::new(filled("bucket").map(name_of), filled("key").map(name_of).unwrap_or_default(), content)
    }
}
