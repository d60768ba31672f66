//! Writes objects as CSV (RFC 4180) that spreadsheets show as text and that [`read`](crate::read) restores exactly.

use crate::{
    Pairs,
    columns::{ESCAPES, FIELDS},
    escape::Escape,
    record::Link,
};
use rondel_proto::riak::messages::RpbContent;
use serde::Serialize;
use std::io::{self, Write};

/// The number of characters after which Excel truncates a cell.
pub const SPREADSHEET_CELL_CHARS_MAX: usize = 32_767;

/// The parts of a CSV row that a spreadsheet cannot show as they are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CsvCaveats {
    /// A cell is not text, and was written in Base64.
    pub has_base64: bool,
    /// A cell is longer than [`SPREADSHEET_CELL_CHARS_MAX`].
    pub has_long_cell: bool,
}

/// Writes the header, after the byte-order mark that Excel needs to recognise UTF-8.
///
/// # Errors
/// `out` fails.
pub fn write_csv_header(out: &mut impl Write) -> io::Result<()> {
    write_table_header(out, b',')
}

/// As [`write_csv_header`], with a comma, a semicolon or a tab as the delimiter.
///
/// # Errors
/// `out` fails.
pub fn write_table_header(out: &mut impl Write, delimiter: u8) -> io::Result<()> {
    let delimiter = char::from(delimiter).to_string();
    writeln!(out, "\u{feff}{}{delimiter}{ESCAPES}", FIELDS.join(&delimiter))
}

/// Writes one value of a key as a row. `bucket_type` is `None` for the default type.
///
/// # Errors
/// `out` fails.
pub fn write_csv_row(
    out: &mut impl Write,
    bucket_type: Option<&str>,
    bucket: &[u8],
    key: &[u8],
    content: &RpbContent,
) -> io::Result<CsvCaveats> {
    write_table_row(out, b',', bucket_type, bucket, key, content)
}

/// As [`write_csv_row`], with the delimiter of [`write_table_header`].
///
/// # Errors
/// `out` fails.
pub fn write_table_row(
    out: &mut impl Write,
    delimiter: u8,
    bucket_type: Option<&str>,
    bucket: &[u8],
    key: &[u8],
    content: &RpbContent,
) -> io::Result<CsvCaveats> {
    let delimiter = char::from(delimiter);
    let expires_at_ms = content.expires_at_ms.map(|at| at.to_string());
    let metadata = json_unless(content.usermeta.is_empty(), &Pairs(content.usermeta.clone()))?;
    let indexes = json_unless(content.indexes.is_empty(), &Pairs(content.indexes.clone()))?;
    let links: Vec<_> = content.links.iter().cloned().map(Link).collect();
    let links = json_unless(links.is_empty(), &links)?;
    let fields: [Option<&[u8]>; FIELDS.len()] = [
        Some(bucket),
        Some(key),
        Some(&content.value[..]).filter(|value| !value.is_empty()),
        content.content_type.as_deref(),
        content.charset.as_deref(),
        content.content_encoding.as_deref(),
        expires_at_ms.as_deref().map(str::as_bytes),
        metadata.as_deref(),
        indexes.as_deref(),
        links.as_deref(),
        bucket_type.map(str::as_bytes),
    ];
    let (mut caveats, mut escapes) = (CsvCaveats::default(), Vec::new());
    for (column, field) in FIELDS.into_iter().zip(fields) {
        let (cell, escape) = field.map(Escape::encode).unwrap_or_default();
        caveats.has_base64 |= escape == Some(Escape::Base64);
        caveats.has_long_cell |= cell.encode_utf16().nth(SPREADSHEET_CELL_CHARS_MAX).is_some();
        escapes.extend(escape.map(|escape| format!("{column}:{}", escape.name())));
        // Spreadsheets may also split at semicolons and tabs, which would let a formula begin inside a cell.
        match cell.contains([',', ';', '\t', '"', '\r', '\n']) {
            true => write!(out, "\"{}\"{delimiter}", cell.replace('"', "\"\""))?,
            false => write!(out, "{cell}{delimiter}")?,
        }
    }
    writeln!(out, "{}", escapes.join(" "))?;
    Ok(caveats)
}

fn json_unless(is_empty: bool, value: &impl Serialize) -> serde_json::Result<Option<Vec<u8>>> {
    (!is_empty).then(|| serde_json::to_vec(value)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Item, tests::rows};
    use bytes::Bytes;
    use proptest::{collection::vec, option, prelude::*};
    use rondel_proto::riak::messages::{RpbLink, RpbPair};

    fn bytes() -> impl Strategy<Value = Bytes> {
        let text = "[a0=' ,;\"\t\r\né]{0,4}".prop_map(String::into_bytes);
        prop_oneof![3 => text, 1 => vec(any::<u8>(), 0..4)].prop_map(Bytes::from)
    }

    fn name() -> impl Strategy<Value = Bytes> {
        bytes().prop_filter("names are not empty", |name| !name.is_empty())
    }

    fn pairs() -> impl Strategy<Value = Vec<RpbPair>> {
        vec((bytes(), option::of(bytes())).prop_map(|(key, value)| RpbPair { key, value }), 0..3)
    }

    prop_compose! {
        fn content()(
            value in bytes(),
            content_type in option::of(bytes()),
            charset in option::of(bytes()),
            content_encoding in option::of(bytes()),
            expires_at_ms: Option<u64>,
            usermeta in pairs(),
            indexes in pairs(),
            links in vec(option::of(bytes()).prop_map(|key| RpbLink { key, ..RpbLink::default() }), 0..2),
        ) -> RpbContent {
            let rest = RpbContent { expires_at_ms, usermeta, indexes, links, ..RpbContent::default() };
            RpbContent { value, content_type, charset, content_encoding, ..rest }
        }
    }

    proptest! {
        #[test]
        fn an_exported_row_imports_unchanged(
            bucket_type in option::of("[a=]{1,2}"), bucket in name(), key in name(), content in content(),
        ) {
            let mut file = Vec::new();
            write_csv_header(&mut file).unwrap();
            write_csv_row(&mut file, bucket_type.as_deref(), &bucket, &key, &content).unwrap();
            let items: Vec<_> = rows(&file).unwrap().into_iter().map(|row| row.item.unwrap()).collect();
            let bucket_type = bucket_type.map(Bytes::from);
            prop_assert_eq!(items, [Item { bucket_type, bucket: Some(bucket), key, content }]);
        }
    }

    #[test]
    fn binary_and_overlong_cells_are_reported() {
        let caveats = |value: Vec<u8>| {
            let content = RpbContent { value: value.into(), ..RpbContent::default() };
            let caveats = write_csv_row(&mut io::sink(), None, b"b", b"k", &content).unwrap();
            (caveats.has_base64, caveats.has_long_cell)
        };
        assert_eq!(caveats(vec![b'a'; SPREADSHEET_CELL_CHARS_MAX]), (false, false));
        assert_eq!(caveats(vec![b'a'; SPREADSHEET_CELL_CHARS_MAX + 1]), (false, true));
        assert_eq!(caveats(vec![0xff]), (true, false));
    }
}
