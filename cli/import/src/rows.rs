//! Detects the format of a text and streams its records: JSON Lines, a JSON array, concatenated JSON values, or a table.
//!
//! The text is never held in memory as a whole. An invalid record is delivered with its error, and reading continues
//! unless the end of that record cannot be found.

use crate::{Encoding, FieldNames, Item, ReadError, Record, RecordError, file, table};
use serde::{
    Deserializer as _,
    de::{Error as _, SeqAccess, Visitor},
};
use serde_json::{Deserializer, value::RawValue};
use std::{
    cell::Cell,
    fmt,
    io::{self, BufRead, Cursor, Read},
    ops::ControlFlow,
    rc::Rc,
};

/// How much of the first line is inspected to detect the format.
const FIRST_LINE_BYTES_MAX: u64 = 64 << 10;

/// The properties of a file that [`read`] cannot detect.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ReadOptions {
    /// The encoding of a file that has no byte-order mark and is not UTF-16. The default is UTF-8.
    pub encoding: Option<&'static Encoding>,
    /// The column or JSON field that holds the key; the whole row or object then becomes a JSON value. Case is ignored
    /// if no name matches exactly. By default, rows and objects must have the fields of a [`Record`].
    pub key_column: Option<String>,
    /// Whether a table's cells may be quoted, which is the default. Otherwise quotes are literal, as in database dumps.
    pub has_quotes: bool,
    /// The number of lines to ignore at the start of the text, such as a title above the header. Blank lines count.
    pub skip_lines: u16,
    /// The size limit of one record's text, which bounds memory use. The default is [`Self::RECORD_BYTES_MAX`].
    pub record_bytes_max: u64,
}

impl ReadOptions {
    /// The default size limit of a record: 128 MiB. No server accepts a larger object.
    pub const RECORD_BYTES_MAX: u64 = 128 << 20;
    /// The limit on the cells of a table row and on the top-level fields of a JSON record. It is also Excel's.
    pub const COLUMNS_MAX: usize = 16_384;
    /// The size limit of a table's header, whose names may be copied into every value.
    pub const HEADER_BYTES_MAX: u64 = 1 << 20;
    /// The limit on the nesting of arrays and objects in a JSON record, the record itself included.
    pub const DEPTH_MAX: usize = 1_000;
    /// The size limit of a record's metadata, of its indexes and of its links, each as JSON. Parsed, they take up to 32
    /// times as much memory.
    pub const ATTRIBUTE_BYTES_MAX: usize = 8 << 20;
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self {
            encoding: None,
            key_column: None,
            has_quotes: true,
            skip_lines: 0,
            record_bytes_max: Self::RECORD_BYTES_MAX,
        }
    }
}

/// One record of a file, with its position.
#[derive(Debug)]
pub struct Row {
    /// The line in which the record begins, from 1.
    pub line: u64,
    /// The approximate size of the record's text, after decompression.
    pub bytes: u64,
    /// The object that the record describes, or the reason why the record is invalid.
    pub item: Result<Item, RecordError>,
    /// The columns beside `key` and `value` whose cells are not stored. Only the first row of a table reports them.
    pub ignored_columns: Option<FieldNames>,
}

impl Row {
    fn of_json(line: u64, bytes: u64, json: &[u8], key_column: Option<&str>) -> Self {
        Self { line, bytes, item: Record::parse(json, key_column), ignored_columns: None }
    }
}

/// Passes each record of `file` to `take`, in order, until the file ends or `take` breaks. Blocks while reading.
///
/// # Errors
/// A [`ReadError`] if the rest of the file cannot be read. An invalid record is not an error: see [`Row::item`].
pub fn read(
    file: impl Read,
    options: &ReadOptions,
    mut take: impl FnMut(Row) -> ControlFlow<()>,
) -> Result<(), ReadError> {
    records(file::text(file, options.encoding)?, options, &mut take).map(drop)
}

/// As [`read`], for a caller with its own parser: passes the number and text of each line that is not blank.
///
/// # Errors
/// A [`ReadError`] if the rest of the file cannot be read, or if a line reaches `bytes_max`.
pub fn read_lines(
    file: impl Read,
    bytes_max: u64,
    mut take: impl FnMut(u64, &[u8]) -> ControlFlow<()>,
) -> Result<(), ReadError> {
    lines(file::text(file, None)?, bytes_max, |number, _, text| take(number, text))
}

/// Returns the text of a file that may be compressed or in UTF-16, for a caller with its own parser. UTF-8 is not validated.
///
/// # Errors
/// A [`ReadError`] if the file cannot be read, or is no text.
pub fn open_text<'a>(file: impl Read + 'a) -> Result<impl BufRead, ReadError> {
    file::text(file, None)
}

/// The consumer of records. It stops the reading by returning a break.
pub(crate) trait RowConsumer: FnMut(Row) -> ControlFlow<()> {}

impl<F: FnMut(Row) -> ControlFlow<()>> RowConsumer for F {}

/// Chooses the parser by the first line that is not blank. Returns the delimiter, if the text is a table.
pub(crate) fn records(
    mut text: impl BufRead,
    options: &ReadOptions,
    take: &mut impl RowConsumer,
) -> Result<Option<u8>, ReadError> {
    for _ in 0..options.skip_lines {
        skip_line(&mut text)?;
    }

    let key_column = options.key_column.as_deref();
    let mut head = Vec::new();
    let mut line_start = 0;
    while head[line_start..].trim_ascii().is_empty() {
        line_start = head.len();
        let room = FIRST_LINE_BYTES_MAX - head.len() as u64;
        if (&mut text).take(room).read_until(b'\n', &mut head)? == 0 {
            break;
        }
    }
    let first = head.trim_ascii().to_vec();
    let ends = head.ends_with(b"\n");
    if options.skip_lines > 0 && first.is_empty() {
        return Err(ReadError::AllLinesSkipped);
    }

    // Blank lines stand in for the skipped ones, so that line numbers are those of the file.
    let skipped = vec![b'\n'; options.skip_lines.into()];
    let text = Cursor::new([skipped, head].concat()).chain(text);
    match first.first() {
        Some(b'[') => values(text, options, take, true)?,
        Some(b'{') if ends && matches!(Record::parse(&first, key_column), Err(RecordError::Incomplete)) => {
            values(text, options, take, false)?;
        }
        Some(b'{') | None => lines(text, options.record_bytes_max, |line, bytes, json| {
            take(Row::of_json(line, bytes, json, key_column))
        })?,
        Some(_) => return table::read(text, &first, options, take).map(Some),
    }
    Ok(None)
}

/// Consumes a line of any length, which ends in LF, CRLF or CR.
fn skip_line(text: &mut impl BufRead) -> io::Result<()> {
    let end = text.by_ref().bytes().find(|byte| matches!(byte, Ok(b'\n' | b'\r') | Err(_))).transpose()?;
    if end == Some(b'\r') && text.fill_buf()?.starts_with(b"\n") {
        text.consume(1);
    }
    Ok(())
}

/// Passes the number, size and trimmed text of each line that is not blank.
fn lines(
    mut text: impl BufRead,
    bytes_max: u64,
    mut take: impl FnMut(u64, u64, &[u8]) -> ControlFlow<()>,
) -> Result<(), ReadError> {
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        let bytes = (&mut text).take(bytes_max).read_until(b'\n', &mut line)? as u64;
        if bytes == bytes_max {
            return Err(ReadError::TooLong { line: number, bytes_max });
        }
        let json = line.trim_ascii();
        if bytes == 0 {
            break;
        }
        if !json.is_empty() && take(number, bytes, json).is_break() {
            break;
        }
    }
    Ok(())
}

/// Reads JSON values that may span lines: the elements of an array, or concatenated values.
fn values(
    text: impl Read,
    options: &ReadOptions,
    take: &mut impl RowConsumer,
    is_array: bool,
) -> Result<(), ReadError> {
    let key_column = options.key_column.as_deref();
    let (text, place) = TrackingReader::new(text, options.record_bytes_max);
    let enough = Cell::new(false);
    let mut taken = |json: Box<RawValue>| {
        let (line, bytes) = place.next();
        enough.set(take(Row::of_json(line, bytes, json.get().as_bytes(), key_column)).is_break());
        !enough.get()
    };
    let mut json = Deserializer::from_reader(text);
    let read = if is_array {
        json.deserialize_seq(Elements(&mut taken)).and_then(|()| json.end())
    } else {
        json.into_iter()
            .map(|json| json.map(&mut taken))
            .take_while(|goes_on| !matches!(goes_on, Ok(false)))
            .try_for_each(|read| read.map(drop))
    };
    if enough.get() {
        return Ok(());
    }
    read.map_err(|error| {
        let (line, _) = place.next();
        if error.is_io() {
            return ReadError::Io(error.into());
        }
        match RecordError::from_json(error) {
            RecordError::Incomplete => ReadError::TruncatedJson { line },
            RecordError::Json(error) if error.to_string().contains("unicode") => {
                ReadError::InvalidJson { line, cause: RecordError::NotUtf8 }
            }
            cause => ReadError::InvalidJson { line, cause },
        }
    })
}

/// Streams the elements of an array to a callback, until it returns false.
struct Elements<'a, F>(&'a mut F);

impl<'de, F: FnMut(Box<RawValue>) -> bool> Visitor<'de> for Elements<'_, F> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an array of records")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        while let Some(element) = elements.next_element()? {
            if !(self.0)(element) {
                return Err(A::Error::custom("no more is wanted"));
            }
        }
        Ok(())
    }
}

/// A reader that tracks the line and size of the current record, and stops if the record is too long.
struct TrackingReader<R> {
    source: R,
    place: SourcePlace,
    record_bytes_max: u64,
}

/// The position of a [`TrackingReader`].
#[derive(Clone, Default)]
struct SourcePlace(Rc<Counts>);

#[derive(Default)]
struct Counts {
    lines: Cell<u64>,
    /// The line of the record's first byte, ignoring spaces, brackets and commas.
    began: Cell<Option<u64>>,
    bytes: Cell<u64>,
}

impl<R: Read> TrackingReader<R> {
    fn new(source: R, record_bytes_max: u64) -> (Self, SourcePlace) {
        let place = SourcePlace::default();
        (Self { source, place: place.clone(), record_bytes_max }, place)
    }
}

impl SourcePlace {
    /// Returns the first line and the size of the record just read, and starts the next one.
    fn next(&self) -> (u64, u64) {
        (self.0.began.take().unwrap_or(self.0.lines.get() + 1), self.0.bytes.take())
    }
}

impl<R: Read> Read for TrackingReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let counts = &self.place.0;
        let bytes = self.source.read(out)?;
        for byte in &out[..bytes] {
            match byte {
                b'\n' => counts.lines.set(counts.lines.get() + 1),
                b' ' | b'\t' | b'\r' | b',' | b'[' | b']' => {}
                _ if counts.began.get().is_none() => counts.began.set(Some(counts.lines.get() + 1)),
                _ => {}
            }
        }
        counts.bytes.set(counts.bytes.get() + bytes as u64);
        if counts.bytes.get() > self.record_bytes_max {
            let line = counts.began.get().unwrap_or(counts.lines.get() + 1);
            return Err(io::Error::other(ReadError::TooLong { line, bytes_max: self.record_bytes_max }));
        }
        Ok(bytes)
    }
}
