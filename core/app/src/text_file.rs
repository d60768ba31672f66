//! Reads configuration and token files: UTF-8 or UTF-16, with or without a byte-order mark.

use crate::Result;
use std::{fs::File, io::Read as _};

/// Far more than any configuration or token. It stops a path such as `/dev/zero`.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Returns the text of a file, without its byte-order mark.
pub(crate) fn read(path: &str) -> Result<String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read {path}: {error}"))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("{path} is larger than {} MiB: check the path", FILE_BYTES_MAX >> 20).into());
    }
    Ok(decode(&bytes).ok_or_else(|| format!("{path} is neither UTF-8 nor UTF-16: save it as UTF-8"))?)
}

fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let (pairs, []) = bytes.as_chunks() else { return None };
        char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>().ok()
    };
    // Both kinds of file begin with an ASCII character, so a zero byte identifies UTF-16 without a byte-order mark.
    let text = match bytes {
        [0xFF, 0xFE, ..] | [_, 0, ..] => utf16(u16::from_le_bytes)?,
        [0xFE, 0xFF, ..] | [0, _, ..] => utf16(u16::from_be_bytes)?,
        _ => str::from_utf8(bytes).ok()?.to_owned(),
    };
    Some(text.trim_start_matches('\u{feff}').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_the_same_in_every_encoding_of_windows() {
        let text = "zone = \"Zürich\"\r\n";
        for saved in [text.to_owned(), format!("\u{feff}{text}")] {
            let utf16 = |unit: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
            for bytes in [saved.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(decode(&bytes).as_deref(), Some(text), "{bytes:?}");
            }
        }
    }

    #[test]
    fn other_encodings_and_endless_files_are_refused() {
        for bytes in [&b"Z\xFCrich"[..], b"\xFF\xFEa", b"\xFF\xFE\x00\xD8"] {
            assert_eq!(decode(bytes), None, "{bytes:?}");
        }
        assert!(read("/dev/zero").unwrap_err().to_string().contains("larger than 1 MiB"));
    }
}
