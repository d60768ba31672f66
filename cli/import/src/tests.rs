//! Reads whole files in each supported compression, encoding and format.

use super::*;
use bytes::Bytes;
use proptest::prelude::*;
use std::{io::Write, ops::ControlFlow};

/// Returns all rows of a file.
pub(crate) fn rows(file: impl AsRef<[u8]>) -> Result<Vec<Row>, ReadError> {
    let mut rows = Vec::new();
    read(file.as_ref(), &ReadOptions::default(), |row| {
        rows.push(row);
        ControlFlow::Continue(())
    })?;
    Ok(rows)
}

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
    let files: [(&str, Vec<u8>); 18] = [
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
        ("CSV with spaces after its commas", "key, value\nzoë, \"1,50 €\"\n7, 0042\n".into()),
        ("CSV of fixed width", "key ,value\nzoë ,\"1,50 €\"\n 7  ,0042\n".into()),
        ("TSV", "key\tvalue\nzoë\t1,50 €\n7\t0042\n".into()),
        ("CSV of a spreadsheet", "\u{feff}sep=;\r\nKey;Value;\r\nzoë;1,50 €;\r\n;;\r\n7;0042\r\n".into()),
        ("Unicode text of a spreadsheet", utf16("key\tvalue\r\nzoë\t\"1,50 €\"\r\n7\t0042\r\n")),
        ("CSV with carriage returns alone", "sep=;\rkey;value\rzoë;1,50 €\r7;0042\r".into()),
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

#[test]
fn columns_beside_key_and_value_are_ignored_and_reported_once() {
    let found = rows("id,Key,value,note\n1,a,'tis,x\n2,b,v,y\n").unwrap();
    let ignored: Vec<_> =
        found.iter().map(|row| row.ignored_columns.as_ref().map(ToString::to_string)).collect();
    assert_eq!(ignored, [Some("`id`, `note`".to_owned()), None]);
    let item = found[0].item.as_ref().unwrap();
    assert_eq!((&item.key[..], &item.content.value[..]), (&b"a"[..], &b"'tis"[..]));
    assert!(matches!(rows("key,value,Value\na,1,2\n"), Err(ReadError::DuplicateColumn { .. })));
}

#[test]
fn a_table_is_read_up_to_its_limits_and_refused_beyond() {
    let table = |columns: usize| {
        format!("key,value{}\na,b\n", (2..columns).map(|at| format!(",c{at}")).collect::<String>())
    };
    assert!(rows(table(ReadOptions::COLUMNS_MAX)).unwrap()[0].item.is_ok());
    assert!(matches!(rows(table(ReadOptions::COLUMNS_MAX + 1)), Err(ReadError::TooManyColumns { line: 1 })));
    let endless_row = std::io::Read::chain(&b"key,value\n"[..], std::io::repeat(b','));
    let refused = read(endless_row, &ReadOptions::default(), |_| ControlFlow::Continue(()));
    assert!(matches!(refused, Err(ReadError::TooManyColumns { line: 2 })));
    let long_name = format!("key,value,{}\na,b\n", "n".repeat(1 << 20));
    assert!(matches!(rows(long_name), Err(ReadError::HeaderTooLong { line: 1 })));
}

#[test]
fn a_json_record_is_read_up_to_its_limits_and_refused_beyond() {
    let item = |fields: String| rows(format!(r#"{{"key":"k",{fields}}}"#)).unwrap().remove(0).item;
    let nested = |depth: usize| item(format!(r#""value":{}{}"#, "[".repeat(depth), "]".repeat(depth)));
    assert!(nested(ReadOptions::DEPTH_MAX - 1).is_ok());
    assert!(matches!(nested(ReadOptions::DEPTH_MAX), Err(RecordError::TooDeep)));
    assert!(item(format!(r#""value":"\"{}""#, "[".repeat(2 * ReadOptions::DEPTH_MAX))).is_ok());
    let wide = item(format!(r#"{}"value":1"#, r#""a":1,"#.repeat(ReadOptions::COLUMNS_MAX)));
    assert!(matches!(wide, Err(RecordError::TooManyFields)));
    let links = item(format!(r#""value":1,"links":[{}]"#, " ".repeat(ReadOptions::ATTRIBUTE_BYTES_MAX)));
    assert!(links.unwrap_err().to_string().contains("longer than 8 MiB"));
}

proptest! {
    #[test]
    fn any_title_can_be_skipped_and_lines_keep_their_numbers(
        title in prop::collection::vec("[,;\"{\\[#aé ]{0,5}", 1..4),
        end in "\n|\r\n|\r",
    ) {
        let options = ReadOptions { skip_lines: title.len().try_into().unwrap(), ..ReadOptions::default() };
        let lines = |body: &str| {
            let text = format!("{}{end}{body}", title.join(end.as_str()));
            let mut lines = Vec::new();
            let outcome = read(text.as_bytes(), &options, |row| {
                lines.extend(row.item.map(|_| row.line));
                ControlFlow::Continue(())
            });
            outcome.map(|()| lines)
        };

        for body in ["key;value\na;1", " \n{\"key\":1,\"value\":1}", "[\n{\"key\":1,\"value\":1}]"] {
            prop_assert_eq!(lines(body).unwrap(), [u64::from(options.skip_lines) + 2]);
        }
        prop_assert!(matches!(lines(""), Err(ReadError::AllLinesSkipped)));
    }

    #[test]
    fn arbitrary_text_yields_errors_or_records_with_keys(
        start in "(key,value,metadata_json,rondel_escapes\n|\\{\"key\":|\\[)?",
        rest in "([,\n\"'\\\\{}\\[\\]:aé1 ]|key:text|value:base64){0,24}",
    ) {
        for row in rows(format!("{start}{rest}")).unwrap_or_default() {
            prop_assert!(row.item.map_or(true, |item| !item.key.is_empty()));
        }
    }
}
