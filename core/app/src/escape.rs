//! Keeps users' text from forging log lines or steering a terminal. The `rondel` binary uses this too.
//!
//! The escapes are JSON's, so a line of compact JSON keeps its value.

use std::{
    fmt,
    io::{self, Write},
};
use tracing_subscriber::{
    field::RecordFields,
    fmt::{
        FormatFields,
        format::{DefaultFields, Writer},
    },
};

/// Formats the message and the fields of log events and spans, with control characters escaped.
#[derive(Debug, Default)]
pub struct EscapedFields(DefaultFields);

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        self.0.format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape_controls(&text))
    }
}

/// A writer that escapes the control characters within each line. It holds a line back until its line feed.
#[derive(Debug)]
pub struct EscapedLines<W> {
    out: W,
    line: Vec<u8>,
}

impl<W> EscapedLines<W> {
    /// Wraps a writer.
    pub fn new(out: W) -> Self {
        Self { out, line: Vec::new() }
    }
}

impl<W: Write> Write for EscapedLines<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if let Some(line) = self.line.strip_suffix(b"\n") {
                let escaped = escape_controls(&String::from_utf8_lossy(line)) + "\n";
                self.line.clear();
                self.out.write_all(escaped.as_bytes())?;
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Escapes C0, C1 and bidirectional controls, and Unicode's line and paragraph separators.
pub(crate) fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len() + 1);
    for character in text.chars() {
        match u32::from(character) {
            0x0a => escaped.push_str("\\n"),
            code @ (..=0x1f | 0x7f..=0x9f | 0x61c | 0x200e | 0x200f | 0x2028..=0x202e | 0x2066..=0x2069) => {
                escaped.push_str(&format!("\\u{code:04x}"));
            }
            _ => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "é\u{1b}[2J\n\u{9b}\u{202e}";
    const ESCAPED: &str = "é\\u001b[2J\\n\\u009b\\u202e";

    #[test]
    fn messages_fields_and_spans_stay_on_one_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let logs = tracing_subscriber::fmt().with_ansi(false).fmt_fields(EscapedFields::default());
        tracing::subscriber::with_default(logs.with_writer(file.reopen().unwrap()).finish(), || {
            tracing::info_span!("job", bucket = %TEXT).in_scope(|| tracing::warn!(key = %TEXT, "{TEXT}"));
        });

        let log = std::fs::read_to_string(file.path()).unwrap();
        assert!(log.contains(&format!("key={ESCAPED}")), "{log:?}");
        assert!(!log.trim_end().contains(['\u{1b}', '\n', '\u{9b}', '\u{202e}']), "{log:?}");
    }

    #[test]
    fn json_keeps_its_value_however_writes_are_split() {
        let mut lines = EscapedLines::new(Vec::new());
        for byte in format!("{}\n", serde_json::json!(TEXT)).bytes() {
            lines.write_all(&[byte]).unwrap();
        }

        assert_eq!(lines.out, format!("\"{ESCAPED}\"\n").as_bytes());
        assert_eq!(serde_json::from_slice::<String>(&lines.out).unwrap(), TEXT);
    }
}
