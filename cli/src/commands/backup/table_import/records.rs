//! Splits JSON text into the records of items, without holding more than one.
//!
//! Records follow each other, or are the elements of an array. That array may be the `Items` of a scan's output.

use std::io::{self, BufRead};

/// More than the indented JSON of an item takes, once its indentation is dropped.
const RECORD_BYTES_MAX: usize = 16 << 20;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The records of a text.
pub(super) struct JsonRecords<R> {
    text: R,
    /// The number of the current line.
    pub(super) line: u64,
    /// Whether the last scan in the text has a further page.
    pub(super) is_partial_scan: bool,
    /// The array that is open, if any.
    array: Option<Array>,
    /// Whether the first record was on one line. The end of a line then ends each record, also an unfinished one.
    has_line_records: Option<bool>,
}

/// The text of one record, which may be invalid.
pub(super) struct JsonRecord {
    pub(super) line: u64,
    pub(super) text: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq)]
enum Array {
    Plain,
    OfScan,
}

impl<R: BufRead> JsonRecords<R> {
    pub(super) fn new(text: R) -> Self {
        Self { text, line: 1, is_partial_scan: false, array: None, has_line_records: None }
    }

    /// Returns the next record, or `None` at the end of the text.
    pub(super) fn next(&mut self) -> io::Result<Option<JsonRecord>> {
        loop {
            let Some(byte) = self.next_byte()? else {
                return match self.array {
                    Some(_) => Err(io::Error::other("the file ends within an array")),
                    None => Ok(None),
                };
            };

            // Each of several concatenated files may begin with a byte-order mark.
            match (byte, self.array) {
                _ if byte == b',' || byte.is_ascii_whitespace() || BYTE_ORDER_MARK.contains(&byte) => {}
                (b'[', None) => self.array = Some(Array::Plain),
                (b']', Some(array)) => self.close(array)?,
                _ => {
                    let line = self.line;
                    if let Some(text) = self.read_record(byte)? {
                        return Ok(Some(JsonRecord { line, text }));
                    }
                }
            }
        }
    }

    fn close(&mut self, array: Array) -> io::Result<()> {
        if array == Array::OfScan {
            let rest = self.read_record(b'{')?.unwrap_or_default();
            self.is_partial_scan = has_next_page(&rest);
        }
        self.array = None;
        Ok(())
    }

    /// Reads the record that begins with `first`. Returns `None` if it turns out to be a scan's output, and enters its items.
    fn read_record(&mut self, first: u8) -> io::Result<Option<Vec<u8>>> {
        let first_line = self.line;
        let ends_with_line = first != b'{' || self.array.is_none() && self.has_line_records == Some(true);
        let mut text = vec![first];
        let mut depth = usize::from(first == b'{');
        let mut is_in_string = first == b'"';
        let mut is_escaped = false;

        while let Some(byte) = self.next_byte()? {
            match byte {
                b'\n' if ends_with_line => break,
                _ if is_escaped => is_escaped = false,
                b'\\' if is_in_string => is_escaped = true,
                b'"' => is_in_string = !is_in_string,
                _ if is_in_string => {}
                // One space keeps tokens apart.
                _ if byte.is_ascii_whitespace() && text.last().is_some_and(u8::is_ascii_whitespace) => {
                    continue;
                }
                // An attribute of this name would have an object as its value.
                b'[' if depth == 1 && self.array.is_none() && ends_with_key(&text, b"\"Items\"") => {
                    self.array = Some(Array::OfScan);
                    return Ok(None);
                }
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth = depth.saturating_sub(1),
                _ => {}
            }

            text.push(byte);
            if first == b'{' && depth == 0 {
                break;
            }
            if text.len() > RECORD_BYTES_MAX {
                return Err(io::Error::other("an item is longer than 16 MiB"));
            }
        }

        if self.array.is_none() {
            self.has_line_records.get_or_insert(self.line == first_line);
        }
        Ok(Some(text))
    }

    fn next_byte(&mut self) -> io::Result<Option<u8>> {
        let byte = self.text.fill_buf()?.first().copied();
        self.text.consume(byte.iter().len());
        self.line += u64::from(byte == Some(b'\n'));
        Ok(byte)
    }
}

fn ends_with_key(text: &[u8], key: &[u8]) -> bool {
    text.trim_ascii_end().strip_suffix(b":").is_some_and(|text| text.trim_ascii_end().ends_with(key))
}

/// Whether the members that follow a scan's items point to a further page.
fn has_next_page(rest: &[u8]) -> bool {
    let members = rest[1..].trim_ascii_start();
    let object = [b"{", members.strip_prefix(b",").unwrap_or(members)].concat();
    let object: serde_json::Value = serde_json::from_slice(&object).unwrap_or_default();
    ["LastEvaluatedKey", "NextToken"].iter().any(|name| !object[name].is_null())
}
