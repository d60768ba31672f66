//! The format of an export, as its flags and the name of its file give it.

use flate2::write::GzEncoder;
use std::{
    io::{self, Write},
    path::Path,
};

/// Extensions of formats that an export does not write.
const FOREIGN_EXTENSIONS: [&str; 20] = [
    "xlsx", "xls", "ods", "parquet", "avro", "orc", "arrow", "xml", "yaml", "yml", "toml", "html", "sql",
    "db", "zip", "bz2", "xz", "lz4", "tar", "tgz",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    JsonLines,
    JsonArray,
    Csv,
    Tsv,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compression {
    Gzip,
    Zstd,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct FileFormat {
    pub(super) syntax: Syntax,
    pub(super) compression: Option<Compression>,
    /// Set if the file's name promises another format.
    pub(super) warning: Option<String>,
}

impl FileFormat {
    /// A flag goes before the name.
    pub(super) fn choose(flag: Option<Syntax>, path: Option<&Path>) -> Self {
        let name = path.and_then(Path::file_name).unwrap_or_default().to_string_lossy().to_ascii_lowercase();
        let mut extensions = name.split('.').skip(1).collect::<Vec<_>>();
        let compression = match extensions.last() {
            Some(&("gz" | "gzip")) => Some(Compression::Gzip),
            Some(&("zst" | "zstd")) => Some(Compression::Zstd),
            _ => None,
        };
        extensions.pop_if(|_| compression.is_some());

        let extension = extensions.last().copied().unwrap_or_default();
        let named = match extension {
            "jsonl" | "ndjson" => Some(Syntax::JsonLines),
            "json" => Some(Syntax::JsonArray),
            "csv" => Some(Syntax::Csv),
            "tsv" | "tab" => Some(Syntax::Tsv),
            _ => None,
        };
        let syntax = flag.or(named).unwrap_or(Syntax::JsonLines);

        let misleads = named.is_some_and(|named| named != syntax) || FOREIGN_EXTENSIONS.contains(&extension);
        let warning = misleads.then(|| {
            format!(
                "the file's name has .{extension}, but it gets {}; an export writes .jsonl, .json, .csv and .tsv, also with .gz or .zst",
                syntax.name()
            )
        });
        Self { syntax, compression, warning }
    }
}

impl Syntax {
    fn name(self) -> &'static str {
        match self {
            Self::JsonLines => "JSON Lines",
            Self::JsonArray => "JSON",
            Self::Csv => "CSV",
            Self::Tsv => "TSV",
        }
    }

    /// Returns `None` for JSON.
    pub(super) fn delimiter(self) -> Option<u8> {
        match self {
            Self::JsonLines | Self::JsonArray => None,
            Self::Csv => Some(b','),
            Self::Tsv => Some(b'\t'),
        }
    }

    /// Writes the JSON value that follows `count` others.
    pub(super) fn write_json(self, count: u64, json: &[u8], out: &mut impl Write) -> io::Result<()> {
        let (before, after) = match (self, count) {
            (Self::JsonArray, 0) => ("[\n", ""),
            (Self::JsonArray, _) => (",\n", ""),
            _ => ("", "\n"),
        };
        [before.as_bytes(), json, after.as_bytes()].iter().try_for_each(|part| out.write_all(part))
    }

    /// Ends a file of `count` values.
    pub(super) fn end(self, count: u64, out: &mut impl Write) -> io::Result<()> {
        match (self, count) {
            (Self::JsonArray, 0) => out.write_all(b"[]\n"),
            (Self::JsonArray, _) => out.write_all(b"\n]\n"),
            _ => Ok(()),
        }
    }
}

/// Runs `write` on `out`, through the compressor if there is one.
pub(super) async fn compressed<T>(
    compression: Option<Compression>,
    out: &mut dyn Write,
    write: impl AsyncFnOnce(&mut dyn Write) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    match compression {
        None => write(out).await,
        Some(Compression::Gzip) => {
            let mut encoder = GzEncoder::new(out, flate2::Compression::default());
            let written = write(&mut encoder).await?;
            encoder.finish()?;
            Ok(written)
        }
        Some(Compression::Zstd) => {
            let mut encoder = zstd::Encoder::new(out, zstd::DEFAULT_COMPRESSION_LEVEL)?;
            let written = write(&mut encoder).await?;
            encoder.finish()?;
            Ok(written)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_the_format_of_its_name_or_a_warning() {
        for (flag, name, syntax, compression, warns) in [
            (None, "a.b/towns", Syntax::JsonLines, None, false),
            (None, "towns.JSON", Syntax::JsonArray, None, false),
            (None, "towns.2027-01-09.tsv.gz", Syntax::Tsv, Some(Compression::Gzip), false),
            (None, "json.zst", Syntax::JsonLines, Some(Compression::Zstd), false),
            (None, "towns.xlsx", Syntax::JsonLines, None, true),
            (None, "towns.csv.bz2", Syntax::JsonLines, None, true),
            (Some(Syntax::Csv), "towns.json", Syntax::Csv, None, true),
            (Some(Syntax::Csv), "towns.txt", Syntax::Csv, None, false),
        ] {
            let format = FileFormat::choose(flag, Some(Path::new(name)));
            assert_eq!(
                (format.syntax, format.compression, format.warning.is_some()),
                (syntax, compression, warns),
                "{name}"
            );
        }
    }
}
