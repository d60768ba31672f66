//! Reads whole files in each supported compression, encoding and format.

use super::*;
use bytes::Bytes;
use std::{io::Write, ops::ControlFlow};

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(bytes).unwrap();
    packed.finish().unwrap()
}

#[test]
fn a_file_says_the_same_however_it_was_saved() {
    let lines = "{\"key\":\"zoë\",\"value\":\"1,50 €\"}\n{\"key\":7,\"value\":\"0042\"}\n";
    let array = "[\n  {\n    \"key\": \"zoë\",\n    \"value\": \"1,50 €\"\n  },\n  {\"key\": 7, \"value\": \"0042\"}\n]\n";
    let csv = "key,value\nzoë,\"1,50 €\"\n7,0042\n";
    let [first, second] = lines.split_inclusive('\n').collect::<Vec<_>>().try_into().unwrap();
    let files: [(&str, Vec<u8>); 16] = [
        ("lines", lines.into()),
        ("with a byte-order mark", format!("\u{feff}{lines}").into()),
        ("UTF-16", utf16(lines)),
        ("of Windows, with blank lines", lines.replace('\n', "\r\n\r\n").into()),
        ("gzip", gzip(lines.as_bytes())),
        ("two gzip files in one, of UTF-16", [gzip(&utf16(first)), gzip(&utf16(second)[2..])].concat()),
        ("zstd", zstd::encode_all(lines.as_bytes(), 1).unwrap()),
        ("an array", array.into()),
        ("an array in one line", array.replace('\n', "").into()),
        (
            "pretty-printed, one after the other",
            array.replace("},", "}").replace(['[', ']'], "").replace("\n  ", "\n").into(),
        ),
        ("CSV", csv.into()),
        ("CSV of fixed width", "key ,value\nzoë ,\"1,50 €\"\n 7  ,0042\n".into()),
        ("TSV", "key\tvalue\nzoë\t1,50 €\n7\t0042\n".into()),
        ("CSV of a spreadsheet", "\u{feff}sep=;\r\nKey;Value;\r\nzoë;1,50 €;\r\n;;\r\n7;0042\r\n".into()),
        ("Unicode text of a spreadsheet", utf16("key\tvalue\r\nzoë\t\"1,50 €\"\r\n7\t0042\r\n")),
        ("CSV, packed", gzip(csv.as_bytes())),
    ];
    for (what, file) in files {
        let mut found = Vec::new();
        let result = read(&file[..], &ReadOptions::default(), |row| {
            let item = row.item.unwrap_or_else(|error| panic!("{what}: {error}"));
            found.push((item.bucket, item.key, item.content.value));
            ControlFlow::Continue(())
        });
        assert!(result.is_ok(), "{what}: {result:?}");
        let expected: [(Option<Bytes>, Bytes, Bytes); 2] =
            [(None, "zoë".into(), "1,50 €".into()), (None, "7".into(), "0042".into())];
        assert_eq!(found, expected, "{what}");
    }
}
