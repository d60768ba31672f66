//! `rondel kv export --rows`: writes the fields of JSON objects as the columns of a table.
//!
//! The columns are known only after the last object, so the rows wait in a temporary file.

use super::format::Syntax;
use crate::output::visible;
use rondel_import::{APOSTROPHES_COLUMN, ReadOptions, json_value, row_fields};
use rondel_proto::riak::messages::RpbContent;
use serde::Serializer as _;
use serde_json::value::{RawValue, to_raw_value};
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write},
};

type RowFields = Vec<(String, Box<RawValue>)>;

pub(super) struct RowSpool {
    /// Each line has a key and its fields, in JSON.
    file: BufWriter<File>,
    /// The position of each column, in the order in which they have appeared.
    columns: BTreeMap<String, usize>,
    /// The columns that have held the key in every row.
    key_columns: Option<Vec<String>>,
    is_ascii: bool,
    has_formulas: bool,
}

impl RowSpool {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            file: BufWriter::new(tempfile::tempfile()?),
            columns: BTreeMap::new(),
            key_columns: None,
            is_ascii: true,
            has_formulas: false,
        })
    }

    /// Adds a row. A value that is no JSON object has the one column `value`.
    pub(super) fn push(&mut self, key: &[u8], content: &RpbContent) -> io::Result<()> {
        let refusal = |why: &str| {
            io::Error::other(format!("`{}` {why}; export the bucket without --rows", visible(key)))
        };
        let (Ok(name), Ok(text)) = (str::from_utf8(key), str::from_utf8(&content.value)) else {
            return Err(refusal("has a binary key or value"));
        };
        // Objects that were stored as plain text count too.
        let as_json = RpbContent { content_type: Some("application/json".into()), ..content.clone() };
        let fields = match json_value(&as_json).and_then(|json| row_fields(json.get().as_bytes()).ok()) {
            Some(fields) => fields,
            None => vec![("value".into(), json_value(content).map_or_else(|| to_raw_value(text), Ok)?)],
        };

        for (column, _) in &fields {
            let next = self.columns.len();
            self.columns.entry(column.clone()).or_insert(next);
        }
        if self.columns.len() > ReadOptions::COLUMNS_MAX {
            return Err(refusal(&format!("brings the columns above {}", ReadOptions::COLUMNS_MAX)));
        }
        let with_key = Vec::from_iter(
            fields.iter().filter(|(_, value)| cell(value).trim() == name).map(|(column, _)| column.clone()),
        );
        self.key_columns.get_or_insert_with(|| with_key.clone()).retain(|column| with_key.contains(column));

        self.has_formulas |= is_formula(name) || fields.iter().any(|(_, value)| is_formula(&cell(value)));
        let line = serde_json::to_vec(&(name, fields))?;
        self.is_ascii &= line.is_ascii();
        self.file.write_all(&line)?;
        self.file.write_all(b"\n")
    }

    /// Writes the table, and returns the number of cells that were kept from being read as formulas.
    pub(super) fn write(mut self, syntax: Syntax, out: &mut impl Write) -> io::Result<u64> {
        let key_column = self.add_key_column();
        let mut file = self.file.into_inner()?;
        file.rewind()?;
        let rows = BufReader::new(file).split(b'\n').map(|line| {
            let (key, mut fields): (Box<RawValue>, RowFields) = serde_json::from_slice(&line?)?;
            fields.splice(..0, key_column.clone().map(|column| (column, key)));
            io::Result::Ok(fields)
        });

        match syntax.delimiter() {
            None => write_json(rows, syntax, out).map(|()| 0),
            Some(_) if self.columns.is_empty() => Ok(0),
            Some(delimiter) => {
                // Excel needs the byte-order mark to recognise UTF-8.
                out.write_all(if self.is_ascii { b"" } else { "\u{feff}".as_bytes() })?;
                write_cells(rows, &self.columns, delimiter, self.has_formulas, out)
            }
        }
    }

    /// Puts a column for the keys first, unless the rows have one.
    fn add_key_column(&mut self) -> Option<String> {
        self.key_columns.as_ref().filter(|columns| columns.is_empty())?;
        let mut name = "key".to_owned();
        while self.columns.contains_key(&name) {
            name.insert(0, '_');
        }

        self.columns.values_mut().for_each(|position| *position += 1);
        self.columns.insert(name.clone(), 0);
        Some(name)
    }
}

fn write_json(
    rows: impl Iterator<Item = io::Result<RowFields>>,
    syntax: Syntax,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut count = 0;
    for fields in rows {
        let mut json = serde_json::Serializer::new(Vec::new());
        json.collect_map(fields?)?;
        syntax.write_json(count, &json.into_inner(), out)?;
        count += 1;
    }
    syntax.end(count, out)
}

fn write_cells(
    rows: impl Iterator<Item = io::Result<RowFields>>,
    columns: &BTreeMap<String, usize>,
    delimiter: u8,
    has_formulas: bool,
    out: &mut impl Write,
) -> io::Result<u64> {
    let mut formulas = 0;
    let mut header = Some(APOSTROPHES_COLUMN.to_owned());
    let mut write_row = |cells: &mut dyn Iterator<Item = (&String, String)>| {
        let mut escaped = Vec::new();
        let mut row = vec![String::new(); columns.len()];
        for (column, text) in cells {
            let apostrophe = if is_formula(&text) { "'" } else { "" };
            escaped.extend((!apostrophe.is_empty()).then(|| (columns[column] + 1).to_string()));
            // Spreadsheets may also split at the other delimiters, which would let a formula begin inside a cell.
            let needs_quotes = text.contains([char::from(delimiter), '"', '\r', '\n'])
                || text.split([',', ';', '\t']).skip(1).any(is_formula);
            row[columns[column]] = if needs_quotes {
                format!("\"{apostrophe}{}\"", text.replace('"', "\"\""))
            } else {
                format!("{apostrophe}{text}")
            };
        }

        formulas += escaped.len() as u64;
        row.extend(has_formulas.then(|| header.take().unwrap_or_else(|| escaped.join(" "))));
        writeln!(out, "{}", row.join(&char::from(delimiter).to_string()))
    };

    write_row(&mut columns.keys().map(|column| (column, column.clone())))?;
    for fields in rows {
        write_row(&mut fields?.iter().map(|(column, value)| (column, cell(value))))?;
    }
    Ok(formulas)
}

/// Returns the text of a string, nothing for `null`, and the JSON of anything else.
fn cell(value: &RawValue) -> String {
    serde_json::from_str::<Option<String>>(value.get())
        .map_or_else(|_| value.get().to_owned(), Option::unwrap_or_default)
}

/// Whether a spreadsheet may call a function for this cell. Signed numbers and telephone numbers call none.
fn is_formula(text: &str) -> bool {
    let text = text.trim_start();
    let is_signed = text.starts_with(['+', '-', '@', '＋', '－', '＠']);
    text.starts_with(['=', '＝'])
        || is_signed && text.contains(char::is_alphabetic) && !text.parse::<f64>().is_ok_and(f64::is_finite)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(syntax: Syntax, objects: &[(&str, &'static str)]) -> String {
        let mut spool = RowSpool::new().unwrap();
        for (key, value) in objects {
            spool
                .push(key.as_bytes(), &RpbContent { value: (*value).into(), ..RpbContent::default() })
                .unwrap();
        }
        let mut out = Vec::new();
        spool.write(syntax, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn rows_keep_their_columns_and_digits_and_get_a_key_only_if_they_lack_it() {
        let rows =
            [("7", "{\"id\": 7,\n\"rent\":1250.50}"), ("8", r#"{"id":"8","tags":["a","b"],"rent":null}"#)];
        assert_eq!(table(Syntax::Csv, &rows), "id,rent,tags\n7,1250.50,\n8,,\"[\"\"a\"\",\"\"b\"\"]\"\n");
        assert_eq!(table(Syntax::JsonArray, &rows[..1]), "[\n{\"id\":7,\"rent\":1250.50}\n]\n");
        assert_eq!(
            table(Syntax::Tsv, &[("a", "Gent"), ("b", r#"{"key":"x"}"#)]),
            "_key\tvalue\tkey\na\tGent\t\nb\t\tx\n"
        );
    }

    #[test]
    fn only_formulas_get_an_apostrophe() {
        let rows = [("a", "=1+2"), ("b", "-1e5"), ("c", "+49 30"), ("d", "@SUM(A1)"), ("e", "x;=A1")];
        let expected =
            "key,value,rondel_apostrophes\na,'=1+2,2\nb,-1e5,\nc,+49 30,\nd,'@SUM(A1),2\ne,\"x;=A1\",\n";
        assert_eq!(table(Syntax::Csv, &rows), expected);
    }
}
