//! Adds the command line's remedies, which name its flags, to the errors of the import parsers.

use crate::failure::failure;
use rondel_import::{ForeignFormat, ReadError, RecordError};
use std::io::ErrorKind;

const NAME_ENCODING: &str = "save the file as UTF-8, or name its encoding with --encoding";
const NO_QUOTES: &str = "if quotes are text in this file, import it with --no-quotes";

/// Returns the message for an invalid record, with the remedy if a flag offers one.
pub(super) fn describe(error: &RecordError) -> String {
    match error {
        RecordError::NotUtf8 => {
            format!("{error}: save the file as UTF-8, or name its encoding, such as --encoding windows-1252")
        }
        RecordError::UnknownField(_) => {
            format!(
                "{error}; to store such objects as they are, name the field of their keys with --key-column"
            )
        }
        RecordError::NoKey { fields, .. } => format!("{error}: --key-column takes one of {fields}"),
        RecordError::Quote(_) => format!("{error}; {NO_QUOTES}"),
        _ => error.to_string(),
    }
}

/// The advice for a file that is a single JSON object.
pub(super) const UNWRAP_ROWS: &str = "if the rows are inside this one object, take them out first: `jq .data FILE` for a list in \
    its field `data`, or `jq 'to_entries | map(.value + {id: .key})' FILE` for rows by their keys; pipe that into `rondel kv import -`";

/// Converts an error that ends the reading into the command's failure, with advice.
pub(super) fn read_failure(error: ReadError) -> anyhow::Error {
    let message = match &error {
        ReadError::Open(_) => return error.into(),
        ReadError::InvalidJson { line, cause } | ReadError::InvalidHeader { line, cause } => {
            format!("line {line}: {}", describe(cause))
        }
        _ => error.to_string(),
    };
    failure(message, advice(&error))
}

fn advice(error: &ReadError) -> String {
    match error {
        ReadError::Io(error) if error.kind() == ErrorKind::UnexpectedEof => {
            "the compressed file is truncated or corrupt: copy or compress it again".into()
        }
        ReadError::Io(error) if error.kind() == ErrorKind::InvalidData => NAME_ENCODING.into(),
        ReadError::NotText(format) => conversion(*format).into(),
        ReadError::TooLong { .. } => {
            "check that this is the right file, and split the value: it exceeds the servers' size limit"
                .into()
        }
        ReadError::TooLongInQuotes { .. } => {
            format!(
                "check that the file is complete, and its values within the servers' size limit; {NO_QUOTES}"
            )
        }
        ReadError::TooManyColumns { .. } | ReadError::HeaderTooLong { .. } => {
            "check that the file is a table with one row in each line, or give its rows as JSON Lines".into()
        }
        ReadError::TruncatedJson { .. } | ReadError::InvalidJson { .. } => {
            "correct the file; nothing after this place was read".into()
        }
        ReadError::InvalidHeader { cause: RecordError::NotUtf8, .. } => NAME_ENCODING.into(),
        ReadError::InvalidHeader { line, .. } => format!("correct the header; {}", skip_title(*line)),
        ReadError::DuplicateColumn { .. } => "give each column a unique name".into(),
        ReadError::NoKeyColumn { line, columns, .. } => {
            format!("--key-column takes one of {columns}; {}", skip_title(*line))
        }
        ReadError::UnknownFormat { line, .. } => format!(
            "if this is the header, name the column of the keys with --key-column: each row is then stored as a JSON \
             object; if there is none, add it; {}",
            skip_title(*line)
        ),
        ReadError::AllLinesSkipped => "check the file and the count of --skip-lines".into(),
        _ => "check that the file is complete and readable".into(),
    }
}

fn skip_title(line: u64) -> String {
    format!("if this line is a title or a comment, pass --skip-lines {line}")
}

/// How the user can turn a file of this format into one that can be imported.
fn conversion(format: ForeignFormat) -> &'static str {
    match format {
        ForeignFormat::Zip => "save the sheet as CSV (UTF-8), or unzip the file",
        ForeignFormat::Xls => "open it in the spreadsheet, and save the sheet as CSV (UTF-8)",
        ForeignFormat::Bzip2
        | ForeignFormat::Xz
        | ForeignFormat::SevenZip
        | ForeignFormat::Tar
        | ForeignFormat::CompressedTwice => {
            "decompress it first; only gzip and zstd are decompressed automatically"
        }
        ForeignFormat::Utf32 => "save it as UTF-8",
        _ => "export its rows as JSON Lines or CSV",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_import::ReadOptions;
    use std::ops::ControlFlow;

    fn first_error(file: &[u8], key_column: Option<&str>) -> String {
        let mut options = ReadOptions::default();
        options.key_column = key_column.map(str::to_owned);
        let mut errors = Vec::new();
        let read = rondel_import::read(file, &options, |row| {
            errors.extend(row.item.err());
            ControlFlow::Continue(())
        });
        read.unwrap();
        describe(&errors[0])
    }

    #[test]
    fn an_invalid_record_names_the_flag_that_helps() {
        for (file, key_column, ending) in [
            (&br#"{"id":7,"name":"Ana"}"#[..], None, "name the field of their keys with --key-column"),
            (br#"{"name":"Ana","born":1990}"#, Some("id"), "--key-column takes one of `born`, `name`"),
            (b"{\"key\":\"zo\xeb\",\"value\":\"v\"}", None, "--encoding windows-1252"),
            (b"key,value\n1,\"open", None, "import it with --no-quotes"),
        ] {
            let message = first_error(file, key_column);
            assert!(message.ends_with(ending), "{message}");
        }
    }
}
