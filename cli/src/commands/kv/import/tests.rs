//! Tests of the import against an in-memory server.

use super::{reading::RECORD_BYTES_MAX, *};
use crate::{
    commands::kv::test_server::TestServer,
    failure::advice,
    output::{Format, message},
};
use clap::Parser;
use std::{
    fs,
    io::Write,
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    options: Options,
}

/// Imports `lines` into the test server, and returns the command's result.
fn import(server: &TestServer, lines: impl AsRef<[u8]>, more: &[&str]) -> anyhow::Result<()> {
    import_into(&[server.address()], lines, more)
}

fn import_into(hosts: &[String], lines: impl AsRef<[u8]>, more: &[&str]) -> anyhow::Result<()> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("records.jsonl");
    fs::write(&file, lines).unwrap();
    let hosts = hosts.join(",");
    let words = ["import", file.to_str().unwrap(), "--hosts", &hosts, "--timeout", "2"];
    let options = CommandLine::parse_from(words.iter().chain(more)).options;
    rt::single_threaded().unwrap().block_on(run(&options, Output::new(Format::Json)))
}

fn lines(count: u32) -> String {
    (0..count).map(|index| format!("{{\"key\":\"k{index}\",\"value\":\"v{index}\"}}\n")).collect()
}

#[test]
fn every_record_is_written_once_where_its_line_says() {
    let server = TestServer::start_in_background();
    import(
        &server,
        format!("{}{{\"bucket\":\"c\",\"key\":\"x\",\"value\":1}}", lines(200)),
        &["--default-bucket", "b"],
    )
    .unwrap();
    assert_eq!(server.count(), 201);
    assert_eq!(server.values("b", "k199"), ["v199"]);
    assert_eq!(server.values("c", "x"), ["1"]);
}

#[test]
fn a_bad_line_is_counted_and_the_others_are_imported() {
    let server = TestServer::start_in_background();
    let text = format!("{}nonsense\n\n{{\"key\":\"y\",\"value\":\"z\"}}\n", lines(2));
    let error = import(&server, &text, &["--bucket", "b"]).unwrap_err();
    assert_eq!(error.to_string(), "1 of 4 records were not imported");
    assert_eq!(server.count(), 3);
}

#[test]
fn a_record_without_a_bucket_needs_one_from_the_command_line() {
    let server = TestServer::start_in_background();
    assert!(import(&server, lines(1), &[]).is_err());
    assert_eq!(server.count(), 0);
}

#[test]
fn a_refusal_for_a_moment_is_outlived() {
    let server = TestServer::start_in_background();
    server.on_put(
        |puts| if puts % 3 == 0 { ControlFlow::Break("overload") } else { ControlFlow::Continue(()) },
    );
    import(&server, lines(50), &["--bucket", "b"]).unwrap();
    assert_eq!(server.count(), 50);
}

#[test]
fn a_write_whose_answer_was_lost_leaves_no_second_sibling() {
    let server = TestServer::start_in_background();
    server.lose_answers_of_puts(5);
    import(&server, lines(50), &["--bucket", "b"]).unwrap();
    assert_eq!(server.count(), 50);
    assert_eq!(server.siblings_max(), 1);
}

#[test]
fn a_retry_after_a_timeout_carries_the_request_id_of_its_record() {
    let server = TestServer::start_in_background();
    server.on_put(|puts| if puts <= 5 { ControlFlow::Break("timeout") } else { ControlFlow::Continue(()) });
    import(&server, lines(50), &["--bucket", "b"]).unwrap();
    assert_eq!((server.count(), server.request_ids()), (50, 50));
}

#[test]
fn a_write_of_which_nobody_can_say_whether_it_was_done_is_done() {
    let server = TestServer::start_in_background();
    server.lose_answers_of_puts(5);
    server.refuse_gets();
    import(&server, lines(50), &["--bucket", "b"]).unwrap();
    assert_eq!((server.count(), server.siblings_max()), (50, 1));
}

#[test]
fn a_file_imported_twice_leaves_one_value_of_each() {
    let server = TestServer::start_in_background();
    server.store("b", "k0", &["of somebody else"]);
    import(&server, lines(3), &["--bucket", "b"]).unwrap();
    import(&server, lines(3), &["--bucket", "b"]).unwrap();
    assert_eq!(server.values("b", "k1"), ["v1"]);
    assert!(server.values("b", "k0").contains(&"of somebody else".to_owned()));
}

#[test]
fn a_record_that_is_missing_or_other_fails_to_verify() {
    let server = TestServer::start_in_background();
    import(&server, lines(3), &["--bucket", "b"]).unwrap();
    import(&server, lines(3), &["--bucket", "b", "--verify"]).unwrap();
    server.store("b", "k0", &["of somebody else"]);
    import(&server, lines(1), &["--bucket", "b"]).unwrap();
    assert_eq!(server.values("b", "k0").len(), 2);
    import(&server, lines(3), &["--bucket", "b", "--verify"]).expect("a sibling is there, too");
    server.store("b", "k1", &["of somebody else"]);
    let error = import(&server, lines(4), &["--bucket", "b", "--verify"]).unwrap_err();
    assert_eq!(error.to_string(), "2 of 4 records were not verified");
    assert_eq!(server.count(), 3);
}

#[test]
fn a_dead_server_beside_a_live_one_costs_nothing() {
    let server = TestServer::start_in_background();
    let dead = rt::single_threaded().unwrap().block_on(TestServer::dead_address());
    import_into(&[dead, server.address()], lines(50), &["--bucket", "b"]).unwrap();
    assert_eq!(server.count(), 50);
}

#[test]
fn with_no_server_at_all_the_import_ends_and_says_so() {
    let dead = rt::single_threaded().unwrap().block_on(TestServer::dead_address());
    let error = import_into(&[dead], lines(50), &["--bucket", "b", "--attempts", "1"]).unwrap_err();
    assert!(error.to_string().contains("no server can be reached"), "{error}");
}

/// Runs an import that must fail, and returns its error text.
fn refusal(server: &TestServer, text: impl AsRef<[u8]>, more: &[&str]) -> String {
    let error = import(server, text, &[&["--bucket", "b"], more].concat()).unwrap_err();
    format!("{}; {}", message(&error), advice(&error).unwrap_or_default())
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(bytes).unwrap();
    packed.finish().unwrap()
}

#[test]
fn a_code_page_is_named_and_else_the_cause_is_told_once() {
    let server = TestServer::start_in_background();
    let lines = b"{\"key\":\"a\",\"value\":\"zo\xeb\"}\n{\"key\":\"b\",\"value\":\"plain\"}\n";
    assert!(refusal(&server, lines, &[]).contains("1 of 2 records were not imported"));
    import(&server, lines, &["--bucket", "b", "--encoding", "cp1252"]).unwrap();
    assert_eq!(server.values("b", "a"), ["zoë"]);
    let table = b"id;na\xefve\n1;a\n";
    assert!(refusal(&server, table, &["--key-column", "id"]).contains("--encoding windows-1252"));
}

#[test]
fn any_table_is_imported_if_a_column_holds_the_keys() {
    let server = TestServer::start_in_background();
    let people = "id;name;born\n007;Ana;01/02/1990\n8;\"Bob \"\"B\"\"\";\n";
    import(&server, people, &["--bucket", "b", "--key-column", "id"]).unwrap();
    assert_eq!(server.values("b", "007"), [r#"{"id":"007","name":"Ana","born":"01/02/1990"}"#]);
    assert_eq!(server.values("b", "8"), [r#"{"id":"8","name":"Bob \"B\"","born":""}"#]);
    assert!(refusal(&server, people, &[]).contains("name the column of the keys with --key-column"));
    let told = refusal(&server, people, &["--key-column", "ID number"]);
    assert!(told.contains("no column `ID number`") && told.contains("`id`, `name`, `born`"), "{told}");
    let objects = "[{\"id\": 9, \"price\": 12.50}]";
    import(&server, objects, &["--bucket", "b", "--key-column", "id"]).unwrap();
    assert_eq!(server.values("b", "9"), [r#"{"id":9,"price":12.50}"#]);
}

/// In a database dump, treating quotes as syntax would merge three records into one.
#[test]
fn quotes_that_are_text_swallow_no_records() {
    let server = TestServer::start_in_background();
    let albums = "key\tvalue\n1\t\"Heroes\n2\tLow\n3\t\"Lodger\n4\tx\n";
    assert!(refusal(&server, albums, &[]).contains("1 of 2 records were not imported"));
    assert_eq!(server.count(), 1);
    import(&server, albums, &["--bucket", "b", "--no-quotes"]).unwrap();
    assert_eq!(
        (server.values("b", "1"), server.values("b", "2")),
        (vec!["\"Heroes".into()], vec!["Low".into()])
    );
}

#[test]
fn what_can_not_be_imported_is_refused_with_its_cause_and_what_to_do() {
    let server = TestServer::start_in_background();
    let mut tar = vec![b'a'; 512];
    tar[257..262].copy_from_slice(b"ustar");
    let cut = gzip(lines(1000).as_bytes());
    for (file, told) in [
        (&b"PK\x03\x04 and so on"[..], "an Excel workbook or a zip archive"),
        (b"PK\x03\x04 and so on", "save the sheet as CSV"),
        (&gzip(&tar), "a tar archive"),
        (b"just some words\n", "neither JSON nor the header of a table"),
        (b"a;a;value\n1;2;3\n", "two columns are named `a`"),
        (b"[{\"key\":1,\"value\":2},\n{\"key\":", "line 2: the file ends in the middle of a record"),
        (b"[{\"key\":1,\"value\":2}\n{", "line 2: not a record"),
        (&cut[..cut.len() / 2], "the compressed file is truncated"),
    ] {
        let refused = refusal(&server, file, &[]);
        assert!(refused.contains(told), "{told}: {refused}");
    }
}

/// A few compressed bytes can expand without bound.
#[test]
fn a_record_without_an_end_does_not_fill_the_memory() {
    let server = TestServer::start_in_background();
    let endless = vec![b'x'; 8 * usize::try_from(RECORD_BYTES_MAX).unwrap()];
    for begins in ["{\"key\":\"k\",\"value\":\"", "[{\"key\":\"k\",\"value\":\"", "key,value\n1,\""] {
        let bomb = gzip(&[begins.as_bytes(), &endless].concat());
        let refused = refusal(&server, bomb, &[]);
        assert!(refused.contains("is longer than 4 MiB"), "{begins}: {refused}");
        let is_table = begins.starts_with("key");
        let told = ["begins with a quote in line 2", "--no-quotes"].map(|told| refused.contains(told));
        assert_eq!(told, [is_table; 2], "{begins}: {refused}");
    }
}

#[test]
fn a_corrected_file_replaces_if_it_is_told_to_and_its_last_word_counts() {
    let server = TestServer::start_in_background();
    import(&server, lines(3), &["--bucket", "b"]).unwrap();
    let corrected: String =
        (0..200).map(|turn| format!("{{\"key\":\"k1\",\"value\":\"{turn}\"}}\n")).collect();
    import(&server, &corrected, &["--bucket", "b", "--replace"]).unwrap();
    assert_eq!(server.values("b", "k1"), ["199"]);
    assert_eq!(server.values("b", "k2"), ["v2"]);
}

#[test]
fn what_can_never_be_stored_is_tried_once() {
    let server = TestServer::start_in_background();
    let tried = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&tried);
    server.on_put(move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        ControlFlow::Break("too_large")
    });
    assert!(import(&server, lines(1), &["--bucket", "b"]).is_err());
    assert_eq!(tried.load(Ordering::Relaxed), 1);
}

#[test]
fn what_was_done_before_is_skipped() {
    let server = TestServer::start_in_background();
    import(&server, lines(10), &["--bucket", "b", "--skip", "7"]).unwrap();
    assert_eq!((server.count(), server.values("b", "k7")), (3, vec!["v7".to_owned()]));
    let array = "[{\"key\":1,\"value\":\"a\"},{\"key\":2,\"value\":\"b\"}]";
    import(&server, array, &["--bucket", "b", "--skip", "1"]).unwrap();
    assert_eq!((server.count(), server.values("b", "2")), (4, vec!["b".to_owned()]));
}

#[test]
fn an_import_that_stops_says_where_to_go_on() {
    let server = TestServer::start_in_background();
    let broken = format!("[{}{{", "{\"key\":1,\"value\":2},".repeat(5));
    assert!(refusal(&server, broken, &[]).contains("then run the same command with --skip 5"));
}

#[test]
fn the_advice_to_resume_does_not_skip_a_failed_record() {
    let server = TestServer::start_in_background();
    let broken = r#"[{"key":1,"value":1},{"value":2},{"key":3,"value":3},{"#;
    assert!(refusal(&server, broken, &[]).contains("with --skip 1:"));
}

#[test]
fn the_advice_for_a_title_imports_every_record() {
    let server = TestServer::start_in_background();
    let table = "Shops 2026\n\nid,n\na,1\nb,2\nc,3\n";

    let told = refusal(&server, table, &["--key-column", "id", "--skip", "2"]);
    assert!(told.contains("--skip-lines 1") && !told.contains("--skip 2"), "{told}");

    import(&server, table, &["--bucket", "b", "--key-column", "id", "--skip-lines", "1"]).unwrap();
    assert_eq!(server.count(), 3);
}

#[test]
fn replacing_in_another_bucket_or_importing_another_type_is_refused_before_any_write() {
    let server = TestServer::start_in_background();
    let other_bucket = format!(r#"{}{{"bucket":"live","key":"k","value":"old"}}"#, lines(600));
    let told = refusal(&server, &other_bucket, &["--replace"]);
    assert!(told.contains("line 601 names the bucket `live`") && told.contains("--into b"), "{told}");
    let typed = format!(r#"{}{{"bucket_type":"t","key":"k","value":"v"}}"#, lines(600));
    assert!(refusal(&server, &typed, &[]).contains("--type t"));
    assert_eq!(server.count(), 0);

    import(&server, &other_bucket, &["--into", "copy", "--skip", "600"]).unwrap();
    assert_eq!((server.count(), server.values("copy", "k")), (1, vec!["old".to_owned()]));
    for flags in [["--type", "t"], ["--type", "u"]] {
        import(&server, &typed, &[&["--bucket", "b", "--skip", "600"], &flags[..]].concat()).unwrap();
    }
}

#[test]
fn an_expired_record_is_not_written_unless_it_gets_a_new_ttl() {
    let server = TestServer::start_in_background();
    server.store("b", "k", &["live"]);
    let expiring = |at: u64| format!(r#"{{"key":"k","value":"old","expires_at_ms":{at}}}"#);
    let expired = expiring(1_000_000_000_000);
    assert!(refusal(&server, &expired, &["--replace"]).contains("all 1 records have expired"));
    import(&server, lines(1) + &expired, &["--bucket", "b", "--replace"]).unwrap();
    let in_seconds = lines(1) + &expiring(1_893_456_000);
    assert!(refusal(&server, in_seconds, &["--replace"]).contains("1 of 2 records were not imported"));
    assert_eq!(server.values("b", "k"), ["live"]);
    import(&server, &expired, &["--bucket", "b", "--replace", "--ttl", "1h"]).unwrap();
    assert_eq!(server.values("b", "k"), ["old"]);
}

#[test]
fn verify_with_replace_compares_the_last_record_of_each_key() {
    let server = TestServer::start_in_background();
    let rows = "key,value\n1,a\n2,x\n1,b\n1,c\n";
    import(&server, rows, &["--bucket", "b", "--replace"]).unwrap();
    import(&server, rows, &["--bucket", "b", "--replace", "--verify"]).unwrap();
    assert!(refusal(&server, rows, &["--verify"]).contains("verify it with --verify --replace"));
    server.store("b", "1", &["b"]);
    assert!(refusal(&server, rows, &["--replace", "--verify"]).contains("1 of 4 records were not verified"));
}

#[test]
fn skipping_more_records_than_the_file_has_is_an_error() {
    let server = TestServer::start_in_background();
    import(&server, lines(3), &["--bucket", "b", "--skip", "3"]).unwrap();
    assert!(refusal(&server, lines(3), &["--skip", "4"]).contains("has only 3 records"));
}

const TOWNS: &str = "id;zip;area;rank\n1;01067;328,8;12\n2;10115;891;1\n";

#[test]
fn types_come_from_the_whole_file_unless_they_are_named() {
    for (flags, expected) in [
        ("", r#"{"id":"2","zip":"10115","area":"891","rank":"1"}"#),
        ("--types auto --skip 1", r#"{"id":"2","zip":"10115","area":891,"rank":1}"#),
        ("--types Rank=string,auto", r#"{"id":"2","zip":"10115","area":891,"rank":"1"}"#),
        ("--types id=integer", r#"{"id":2,"zip":"10115","area":"891","rank":"1"}"#),
    ] {
        let server = TestServer::start_in_background();
        let line = format!("--bucket b --key-column id {flags}");
        import(&server, TOWNS, &line.split_whitespace().collect::<Vec<_>>()).unwrap();
        assert_eq!(server.values("b", "2"), [expected], "{flags}");
    }
}

#[test]
fn a_type_for_an_unknown_column_fails_the_file_and_a_wrong_type_fails_its_row() {
    let server = TestServer::start_in_background();
    let error = |types| {
        import(&server, TOWNS, &["--bucket", "b", "--key-column", "id", "--types", types]).unwrap_err()
    };

    assert_eq!(kind(&error("aera=number")), Kind::Usage);
    assert_eq!(server.count(), 0);
    assert_eq!(error("area=integer").to_string(), "1 of 2 records were not imported");
}

#[test]
fn the_hint_names_numeric_columns_but_not_keys_or_postcodes() {
    let mut sample = TypeInference::default();
    sample.observe(2, br#"{"id":"1","zip":"01067","area":"328,8","rank":12}"#);

    let hint = types::hint(sample.finish(), "ID").unwrap();
    assert!(hint.contains("numbers in `area` were"), "{hint}");
}

#[test]
fn a_default_import_warns_of_numbers_with_commas() {
    let mut sample = TypeInference::default();
    sample.observe(2, br#"{"id":"1,1","name":"Lee, Ann","area":"328,8","height":"1.5"}"#);

    let warning = types::comma_warning(&sample, "ID").unwrap();
    assert!(warning.starts_with("numbers in `area` have commas"), "{warning}");
    assert!(warning.contains("area=decimal-comma"), "{warning}");
}
