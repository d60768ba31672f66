//! The file to import as text: unpacked if it is packed, and refused at once if it is nothing that could be text.

use crate::{
    failure::failure,
    text::{Utf8, peek},
};
use encoding_rs::Encoding;
use flate2::read::MultiGzDecoder;
use std::io::{self, BufReader, Read};

/// How much is read at once. Progress counts it as done, so it is little.
const READ_BYTES: usize = 32 << 10;
/// What is looked at to tell what a file is; a tar archive shows itself last.
const HEAD_BYTES: usize = 512;
/// What most kinds of files show themselves by.
const SIGN_BYTES: usize = 6;

/// A file's text.
pub(super) type Text = BufReader<Box<dyn Read>>;

/// The text in a file. It is unpacked as it is read, so that it takes no more memory than a plain one.
///
/// # Errors
/// It can't be read, or is of another kind.
pub(super) fn text(file: impl Read + 'static, named: Option<&'static Encoding>) -> anyhow::Result<Text> {
    let (head, file) = peek(file, SIGN_BYTES, HEAD_BYTES)?;
    let unpacked: Box<dyn Read> = match head[..] {
        [0x1F, 0x8B, ..] => Box::new(MultiGzDecoder::new(file)),
        // A frame, or one to skip, as parallel compressors begin with.
        [0x28, 0xB5, 0x2F, 0xFD, ..] | [0x50..=0x5F, 0x2A, 0x4D, 0x18, ..] => {
            Box::new(zstd::Decoder::new(file)?)
        }
        _ => Box::new(file),
    };
    let (head, unpacked) = peek(unpacked, SIGN_BYTES, HEAD_BYTES)?;
    if let Some((is, advice)) = foreign(&head) {
        return Err(failure(format!("this is {is}, not text"), advice));
    }
    let text: Box<dyn Read> = Box::new(Utf8::new(unpacked, named)?);
    Ok(BufReader::with_capacity(READ_BYTES, text))
}

/// What a file is that can't be imported, and what to do with it.
fn foreign(head: &[u8]) -> Option<(&'static str, &'static str)> {
    const SHEET: &str = "open it in the spreadsheet, and save the sheet as CSV (UTF-8)";
    const UNPACK: &str = "unpack it first; gzip and zstd are unpacked on the way";
    const EXPORT: &str = "export its rows as JSON Lines or CSV";
    const UTF_8: &str = "save it as UTF-8";
    let kinds: [(&[u8], &str, &str); 13] = [
        (
            b"PK\x03\x04",
            "an Excel workbook or a zip archive",
            "save the sheet as CSV (UTF-8), or unzip the file",
        ),
        (b"\xD0\xCF\x11\xE0", "an old Excel workbook", SHEET),
        (b"BZh", "a bzip2 file", UNPACK),
        (b"\xFD7zXZ", "an xz file", UNPACK),
        (b"7z\xBC\xAF", "a 7-Zip archive", UNPACK),
        (b"\x1F\x8B", "a file that was packed twice", UNPACK),
        (b"\x28\xB5\x2F\xFD", "a file that was packed twice", UNPACK),
        (b"PAR1", "a Parquet file", EXPORT),
        (b"Obj\x01", "an Avro file", EXPORT),
        (b"SQLite", "an SQLite database", EXPORT),
        (b"%PDF", "a PDF document", EXPORT),
        (b"\xFF\xFE\0\0", "in UTF-32", UTF_8),
        (b"\0\0\xFE\xFF", "in UTF-32", UTF_8),
    ];
    let known = kinds.iter().find(|(sign, ..)| head.starts_with(sign)).map(|(_, is, advice)| (*is, *advice));
    known.or_else(|| head.get(257..262).filter(|sign| *sign == b"ustar").map(|_| ("a tar archive", UNPACK)))
}

/// Why reading broke off, in words for whoever has the file.
pub(super) fn broken(error: io::Error) -> anyhow::Error {
    let advice = match error.kind() {
        io::ErrorKind::UnexpectedEof => "the packed file is not whole: copy or pack it again",
        io::ErrorKind::InvalidData => "save the file as UTF-8, or name its encoding with --encoding",
        _ => "see that the file is whole and can be read",
    };
    failure(error, advice)
}
