//! The lines of a listing, in which no two names or values look alike.
//!
//! A field that could forge a line or a column, or steer a terminal, is quoted as `$'…'`, which shells read back. So is a
//! field that begins like that. All others are printed as they are.

use crate::output::{Output, Report, visible};
use clap::Args;
use serde::Serialize;
use std::{
    borrow::Cow,
    io::{self, IsTerminal as _, Write},
    sync::Once,
};

/// The flag of commands that print a list.
#[derive(Args, Debug, Clone, Copy, Default)]
pub(crate) struct LineArgs {
    /// End each field with NUL, and print it exactly, as for `xargs -0 rondel kv delete BUCKET --` [default: odd ones are quoted as $'…']
    #[arg(short = '0', long)]
    null: bool,
}

/// How the fields of a listing are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LineStyle {
    /// Only fields with a separator are quoted.
    Piped,
    /// Fields with any control character or invalid UTF-8 are quoted.
    Readable,
    NulTerminated,
}

impl LineArgs {
    pub(crate) fn is_given(self) -> bool {
        self.null
    }

    /// Returns the style of a list of names, whose bytes reach a pipe unchanged where they can.
    pub(crate) fn of_names(self) -> LineStyle {
        if self.null || io::stdout().is_terminal() { self.of_values() } else { LineStyle::Piped }
    }

    /// Returns the style of a list that may have binary data.
    pub(crate) fn of_values(self) -> LineStyle {
        if self.null && !io::stdout().is_terminal() { LineStyle::NulTerminated } else { LineStyle::Readable }
    }
}

impl LineStyle {
    pub(crate) fn write(self, fields: &[&[u8]], out: &mut dyn Write) -> io::Result<()> {
        if self == Self::NulTerminated {
            if fields.iter().any(|field| field.contains(&0)) {
                return Err(io::Error::other(
                    "a name or value contains NUL; use --format json instead of --null",
                ));
            }
            return fields.iter().try_for_each(|field| out.write_all(&[field, &b"\0"[..]].concat()));
        }

        let shown = Vec::from_iter(fields.iter().map(|field| self.shown(field, fields.len() > 1)));
        out.write_all(&shown.join(&b'\t'))?;
        writeln!(out)
    }

    fn shown(self, field: &[u8], has_columns: bool) -> Cow<'_, [u8]> {
        let is_odd = match self {
            Self::Piped => field.contains(&b'\n') || has_columns && field.contains(&b'\t'),
            _ => visible(field).as_bytes() != field,
        };
        if !is_odd && !field.starts_with(b"$'") {
            return field.into();
        }

        if self == Self::Piped {
            static WARNED: Once = Once::new();
            let warning = "some names are quoted as $'…'; --null and --format json print them exactly";
            WARNED.call_once(|| Output::new(crate::output::Format::Text).warn(warning));
        }
        quoted(field).into_bytes().into()
    }
}

/// Returns a field as a terminal shows it, within a list that `separator` divides.
pub(crate) fn readable(field: &[u8], separator: &str) -> String {
    let shown = String::from_utf8_lossy(&LineStyle::Readable.shown(field, true)).into_owned();
    if shown.contains(separator) || shown.trim() != shown { quoted(field) } else { shown }
}

fn quoted(field: &[u8]) -> String {
    let mut text = String::from("$'");
    for chunk in field.utf8_chunks() {
        for character in chunk.valid().chars().map(String::from) {
            let is_plain =
                character != "\\" && character != "'" && visible(character.as_bytes()) == character;
            text += &if is_plain { character } else { character.as_bytes().escape_ascii().to_string() };
        }
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text + "'"
}

/// A result that has lines of stored bytes as its text.
pub(crate) trait Listed: Serialize {
    fn lines(&self, style: LineStyle, out: &mut dyn Write) -> io::Result<()>;
}

/// The report of a [`Listed`] result.
#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct Styled<T>(pub(crate) T, #[serde(skip)] pub(crate) LineStyle);

impl<T: Listed> Report for Styled<T> {
    const IS_VERBATIM: bool = true;

    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        self.0.lines(self.1, out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn line(style: LineStyle, fields: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        style.write(fields, &mut out).unwrap();
        out
    }

    #[test]
    fn different_fields_give_different_single_lines() {
        let alphabet: [&[u8]; 9] = [b"", b"$'", b"'", b"\\", b"n", b"\n", b"\t", b"\xff", b"xff"];
        let pairs =
            Vec::from_iter(alphabet.iter().flat_map(|one| alphabet.map(|other| [*one, other].concat())));
        let fields = BTreeSet::from_iter(
            pairs.iter().flat_map(|one| pairs.iter().map(|other| [&one[..], other].concat())),
        );

        for style in [LineStyle::Piped, LineStyle::Readable] {
            let lines = BTreeSet::from_iter(fields.iter().map(|field| line(style, &[field, b"v"])));
            assert_eq!(lines.len(), fields.len());
            assert!(lines.iter().all(|line| line.iter().filter(|byte| b"\n\t".contains(byte)).count() == 2));
        }
    }

    #[test]
    fn plain_fields_stay_as_they_are_and_nul_cannot_forge_one() {
        assert_eq!(
            line(LineStyle::Readable, &[br"C:\new", "é\n'".as_bytes()]),
            "C:\\new\t$'é\\n\\''\n".as_bytes()
        );
        assert_eq!(line(LineStyle::NulTerminated, &[b"a\nb", b"$'"]), b"a\nb\0$'\0");
        assert!(LineStyle::NulTerminated.write(&[b"a\0b"], &mut io::sink()).is_err());
    }
}
