//! Maps the cells of a table row to an object, by the names in the header.
//!
//! Either the columns are the fields of a record (`key`, `value` …), or the caller names the key column and each row
//! becomes a JSON object. Cells stay strings, so `007` keeps its zeroes.

use crate::{
    FieldNames, Item, Pairs, ReadError, RecordError,
    escape::Escape,
    record::{Link, parse_attribute},
};
use bytes::Bytes;
use rondel_proto::riak::messages::RpbContent;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The columns that hold the fields of a record, in the order of a CSV export.
pub(crate) const FIELDS: [&str; 11] = [
    "bucket",
    "key",
    "value",
    "content_type",
    "charset",
    "content_encoding",
    "expires_at_ms",
    "metadata_json",
    "indexes_json",
    "links_json",
    "bucket_type",
];
/// The column in which a CSV export lists the escaped cells of each row, such as `key:text value:base64`.
pub(crate) const ESCAPES: &str = "rondel_escapes";

/// The last column of a table of rows, if it lists the cells that have got an apostrophe against a spreadsheet's formulas.
/// They count from 1.
pub const APOSTROPHES_COLUMN: &str = "rondel_apostrophes";

/// The header of a table.
pub(crate) struct Columns {
    names: Vec<String>,
    layout: Layout,
}

enum Layout {
    /// Each row is stored as a JSON object, under the key in this column.
    Object { key: usize },
    /// Each row is a record. The map has the position of each known column.
    Record(BTreeMap<&'static str, usize>),
}

impl Columns {
    /// Parses a header.
    ///
    /// # Errors
    /// The header is not UTF-8, repeats a name, or lacks the key or value column.
    pub(crate) fn new(header: &[Vec<u8>], line: u64, key_column: Option<&str>) -> Result<Self, ReadError> {
        let name = |cell: &Vec<u8>| std::str::from_utf8(cell).map(|name| name.trim().to_owned());
        let names = header.iter().map(name).collect::<Result<Vec<_>, _>>();
        let names = names.map_err(|_| ReadError::InvalidHeader { line, cause: RecordError::NotUtf8 })?;
        let mut seen = BTreeSet::new();
        if let Some(name) = names.iter().find(|name| !name.is_empty() && !seen.insert(*name)) {
            return Err(ReadError::DuplicateColumn { line, name: name.clone() });
        }
        let Some(wanted) = key_column else { return Self::of_fields(names, line) };
        let find = |is: &dyn Fn(&String) -> bool| names.iter().position(is);
        match find(&|name| name == wanted).or_else(|| find(&|name| name.eq_ignore_ascii_case(wanted))) {
            Some(key) => Ok(Self { names, layout: Layout::Object { key } }),
            None => {
                Err(ReadError::NoKeyColumn { line, wanted: wanted.to_owned(), columns: FieldNames(names) })
            }
        }
    }

    fn of_fields(names: Vec<String>, line: u64) -> Result<Self, ReadError> {
        let mut positions = BTreeMap::new();
        for (at, name) in names.iter().enumerate() {
            if let Some(field) = known_column(name)
                && positions.insert(field, at).is_some()
            {
                return Err(ReadError::DuplicateColumn { line, name: field.to_owned() });
            }
        }
        if !positions.contains_key("key") || !positions.contains_key("value") {
            return Err(ReadError::UnknownFormat { line, columns: FieldNames(names) });
        }
        Ok(Self { names, layout: Layout::Record(positions) })
    }

    /// Returns the named columns whose cells are not stored, if there are any.
    pub(crate) fn ignored(&self) -> Option<FieldNames> {
        let Layout::Record(_) = self.layout else { return None };
        let ignored = self.names.iter().filter(|name| !name.is_empty() && known_column(name).is_none());
        Some(FieldNames(ignored.cloned().collect())).filter(|names| !names.0.is_empty())
    }

    /// Returns the object that a row describes. Empty cells at the end of the row may be missing.
    pub(crate) fn item(&self, row: &[Vec<u8>]) -> Result<Item, RecordError> {
        let cells = row.iter().map(|cell| std::str::from_utf8(cell)).collect::<Result<Vec<_>, _>>();
        let mut cells = cells.map_err(|_| RecordError::NotUtf8)?;
        self.remove_apostrophes(&mut cells);

        let nameless = cells
            .iter()
            .enumerate()
            .find(|(at, cell)| !cell.trim().is_empty() && self.names.get(*at).is_none_or(String::is_empty));
        if let Some((at, _)) = nameless {
            return Err(RecordError::ExtraCell { column: at + 1 });
        }
        match &self.layout {
            Layout::Object { key } => self.object(&cells, *key),
            Layout::Record(positions) => RecordCells::new(&cells, positions)?.item(),
        }
    }

    fn remove_apostrophes(&self, cells: &mut [&str]) {
        let position = self.names.len().checked_sub(1).filter(|last| self.names[*last] == APOSTROPHES_COLUMN);
        let listed = position.and_then(|at| cells.get(at).copied()).unwrap_or_default();
        for at in listed.split_whitespace().filter_map(|number| number.parse::<usize>().ok()?.checked_sub(1))
        {
            if let Some(cell) = cells.get_mut(at) {
                *cell = cell.strip_prefix('\'').unwrap_or(cell);
            }
        }
    }

    fn object(&self, cells: &[&str], key: usize) -> Result<Item, RecordError> {
        let cell = |at: usize| cells.get(at).copied().unwrap_or_default();
        let named =
            self.names.iter().enumerate().filter(|(_, name)| !name.is_empty() && *name != APOSTROPHES_COLUMN);
        let object: Map<_, _> = named.map(|(at, name)| (name.clone(), Value::from(cell(at)))).collect();
        let content = RpbContent {
            value: Bytes::from(serde_json::to_vec(&object)?),
            content_type: Some(Bytes::from_static(b"application/json")),
            ..RpbContent::default()
        };
        Item::new(None, Bytes::copy_from_slice(cell(key).trim().as_bytes()), content)
    }
}

fn known_column(name: &str) -> Option<&'static str> {
    FIELDS.into_iter().chain([ESCAPES, APOSTROPHES_COLUMN]).find(|field| field.eq_ignore_ascii_case(name))
}

/// A row whose columns are the fields of a record.
struct RecordCells<'a> {
    cells: &'a [&'a str],
    positions: &'a BTreeMap<&'static str, usize>,
    escapes: BTreeMap<&'static str, Escape>,
}

impl<'a> RecordCells<'a> {
    fn new(cells: &'a [&'a str], positions: &'a BTreeMap<&'static str, usize>) -> Result<Self, RecordError> {
        let mut row = Self { cells, positions, escapes: BTreeMap::new() };
        for entry in row.cell(ESCAPES).split_whitespace() {
            let parsed = entry
                .split_once(':')
                .and_then(|(column, escape)| Some((known_column(column)?, Escape::from_name(escape)?)));
            let (column, escape) =
                parsed.ok_or_else(|| invalid(ESCAPES, "expected COLUMN:text or COLUMN:base64"))?;
            row.escapes.insert(column, escape);
        }
        Ok(row)
    }

    fn item(&self) -> Result<Item, RecordError> {
        // An export leaves the cell empty only for an object that has no content type.
        let default_type = (!self.positions.contains_key(ESCAPES)).then(|| Bytes::from_static(b"text/plain"));
        let content = RpbContent {
            value: self.bytes("value")?.unwrap_or_default(),
            content_type: self.bytes("content_type")?.or(default_type),
            charset: self.bytes("charset")?,
            content_encoding: self.bytes("content_encoding")?,
            expires_at_ms: self.json("expires_at_ms")?,
            usermeta: self.json::<Pairs>("metadata_json")?.0,
            indexes: self.json::<Pairs>("indexes_json")?.0,
            links: self.json::<Vec<Link>>("links_json")?.into_iter().map(|link| link.0).collect(),
            ..RpbContent::default()
        };
        let item = Item::new(self.name("bucket")?, self.name("key")?.unwrap_or_default(), content)?;
        item.in_bucket_type(self.name("bucket_type")?)
    }

    fn cell(&self, column: &str) -> &'a str {
        self.positions.get(column).and_then(|at| self.cells.get(*at)).copied().unwrap_or_default()
    }

    /// The content of a cell, or `None` if it is empty and not escaped.
    fn bytes(&self, column: &'static str) -> Result<Option<Bytes>, RecordError> {
        let cell = self.cell(column);
        match self.escapes.get(column) {
            Some(escape) => escape.decode(cell).map(Some).map_err(|error| invalid(column, error)),
            None => Ok((!cell.is_empty()).then(|| Bytes::copy_from_slice(cell.as_bytes()))),
        }
    }

    /// Like [`Self::bytes`], but trims a cell that is not escaped: spaces around a name come from fixed-width columns.
    fn name(&self, column: &'static str) -> Result<Option<Bytes>, RecordError> {
        if self.escapes.contains_key(column) {
            return self.bytes(column);
        }
        let cell = self.cell(column);
        Ok((!cell.is_empty()).then(|| Bytes::copy_from_slice(cell.trim().as_bytes())))
    }

    fn json<T: DeserializeOwned + Default>(&self, column: &'static str) -> Result<T, RecordError> {
        let Some(json) = self.bytes(column)? else { return Ok(T::default()) };
        parse_attribute(&json).map_err(|error| invalid(column, error))
    }
}

fn invalid(column: &'static str, reason: impl ToString) -> RecordError {
    RecordError::InvalidCell { column, reason: reason.to_string() }
}
