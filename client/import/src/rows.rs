//! The records of a text, one after the other: JSON Lines, one JSON array, JSON texts over several lines, or a table.
//!
//! The text is never held as a whole. What is wrong with one record is told with it, and the next ones are read; only if
//! no end of it can be found does reading stop.

use super::{file::broken, table};
use crate::{
    commands::kv::record::{Item, Record, RecordError, json_error},
    failure::failure,
};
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

/// The largest record: no server takes a larger object. Tests get there sooner.
pub(super) const RECORD_KIB_MAX: u32 = if cfg!(test) { 4 << 10 } else { 128 << 10 };
pub(super) const RECORD_BYTES_MAX: u64 = (RECORD_KIB_MAX as u64) << 10;
/// How far the first line is looked at to tell what the text is.
const FIRST_LINE_BYTES_MAX: u64 = 64 << 10;

/// A record, or what is wrong with it.
pub(super) struct Row {
    /// Where it begins, from 1.
    pub(super) line: u64,
    /// How many bytes of text it is, about.
    pub(super) bytes: u64,
    /// What it says.
    pub(super) item: Result<Item, RecordError>,
}

/// Takes records, until it breaks.
pub(super) trait Take: FnMut(Row) -> ControlFlow<()> {}

impl<F: FnMut(Row) -> ControlFlow<()>> Take for F {}

/// Reads all records. With `key_column` every object, or row, is one, and this field of it is its key. Without quotes,
/// those of a table are text.
///
/// # Errors
/// Why nothing more can be read.
pub(super) fn read(
    mut text: impl BufRead,
    (key_column, has_quotes): (Option<&str>, bool),
    take: &mut impl Take,
) -> anyhow::Result<()> {
    let mut head = Vec::new();
    while head.trim_ascii().is_empty() {
        let room = FIRST_LINE_BYTES_MAX - head.len() as u64;
        if (&mut text).take(room).read_until(b'\n', &mut head).map_err(broken)? == 0 {
            break;
        }
    }
    let first = head.trim_ascii().to_vec();
    let ends = head.ends_with(b"\n");
    let text = Cursor::new(head).chain(text);
    match first.first() {
        Some(b'[') => values(text, key_column, take, true),
        Some(b'{') if ends && matches!(Record::parse(&first, key_column), Err(RecordError::Incomplete)) => {
            values(text, key_column, take, false)
        }
        Some(b'{') | None => lines(text, key_column, take),
        Some(_) => table::read(text, &first, (key_column, has_quotes), take),
    }
}

fn lines(mut text: impl BufRead, key_column: Option<&str>, take: &mut impl Take) -> anyhow::Result<()> {
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        let bytes = (&mut text).take(RECORD_BYTES_MAX).read_until(b'\n', &mut line).map_err(broken)? as u64;
        if bytes == RECORD_BYTES_MAX {
            return Err(too_long(number));
        }
        let json = line.trim_ascii();
        if bytes == 0 {
            break;
        }
        if !json.is_empty()
            && take(Row { line: number, bytes, item: Record::parse(json, key_column) }).is_break()
        {
            break;
        }
    }
    Ok(())
}

/// JSON texts that may be longer than a line: the elements of an array, or one after the other.
fn values(
    text: impl Read,
    key_column: Option<&str>,
    take: &mut impl Take,
    is_array: bool,
) -> anyhow::Result<()> {
    let (text, place) = Watched::new(text);
    let enough = Cell::new(false);
    let mut taken = |json: Box<RawValue>| {
        let (line, bytes) = place.next();
        enough.set(
            take(Row { line, bytes, item: Record::parse(json.get().as_bytes(), key_column) }).is_break(),
        );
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
            return broken(error.into());
        }
        let why = match json_error(error) {
            RecordError::Incomplete => "the file ends in the middle of a record".to_owned(),
            RecordError::Json(error) if error.to_string().contains("unicode") => {
                RecordError::NotUtf8.to_string()
            }
            other => other.to_string(),
        };
        failure(format!("line {line}: {why}"), "correct the file; nothing after this place was read")
    })
}

/// Gives the elements of an array away as they come, until nobody wants more.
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

/// Why a record is given up that has no end, and would fill the memory.
pub(super) fn too_long(line: u64) -> anyhow::Error {
    failure(
        format!("the record in line {line} is longer than {} MiB", RECORD_BYTES_MAX >> 20),
        "see that the file is what it should be, and split the value: no server takes so large a one",
    )
}

/// A source that knows where the record begins that is being read from it, and ends if that becomes too long.
pub(super) struct Watched<R> {
    source: R,
    place: SourcePlace,
}

/// Where a [`Watched`] source stands.
#[derive(Clone, Default)]
pub(super) struct SourcePlace(Rc<Counts>);

#[derive(Default)]
struct Counts {
    lines: Cell<u64>,
    /// The line of the first byte of the record that is no space, bracket or comma.
    began: Cell<Option<u64>>,
    bytes: Cell<u64>,
}

impl<R: Read> Watched<R> {
    pub(super) fn new(source: R) -> (Self, SourcePlace) {
        let place = SourcePlace::default();
        (Self { source, place: place.clone() }, place)
    }
}

impl SourcePlace {
    /// The line in which the record began that has just been read, and its bytes; the next one begins.
    pub(super) fn next(&self) -> (u64, u64) {
        (self.0.began.take().unwrap_or(self.0.lines.get() + 1), self.0.bytes.take())
    }
}

impl<R: Read> Read for Watched<R> {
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
        if counts.bytes.get() > RECORD_BYTES_MAX {
            let line = counts.began.get().unwrap_or(counts.lines.get() + 1);
            return Err(io::Error::other(format!("{}", too_long(line))));
        }
        Ok(bytes)
    }
}
