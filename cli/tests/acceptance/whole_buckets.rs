//! Import and export of whole buckets, across a node failure and Ctrl-C.

use crate::harness::{Dev, RONDEL, Running, eventually, records, rondel};
use nix::sys::signal::Signal;
use std::{fs, io::Write, process::Command};

/// More than a page of the index has.
const RECORDS: usize = 12_000;

#[test]
fn a_bucket_is_listed_and_exported_whole_though_a_node_fails() {
    let dev = Dev::start(3);
    dev.load("b", RECORDS);
    // If node1 died with undelivered hints, the survivors could lack keys, and would rightly refuse the listing.
    dev.settle();
    let hosts = ["node1", "node2", "node3"].map(|name| dev.address(name, "pb")).join(",");
    let file = dev.scratch("exported");
    let export = Running::spawn(Command::new(RONDEL).args(["kv", "export", "b", "--hosts", &hosts]));
    eventually("the beginning of an export", || (!export.out().is_empty()).then_some(()));
    dev.steer("kill", "node1").ok();
    let exported = export.ended().ok();
    fs::write(&file, &exported).unwrap();
    let keys: Vec<_> = exported.lines().map(|line| crate::harness::json(line)["key"].to_string()).collect();
    assert!(keys.is_sorted_by(|one, other| one < other), "in the order of the keys, each once");
    assert_eq!(keys.len(), RECORDS);
    assert_eq!(rondel(["kv", "list", "b", "--hosts", &hosts]).ok().lines().count(), RECORDS);
    dev.kv(&["import", file.to_str().unwrap(), "--verify"]).ok();

    let list = |flags: &[&str]| dev.kv(&[&["list", "b"], flags].concat()).ok();
    assert_eq!(list(&["--count"]), format!("{RECORDS}\n"));
    assert_eq!(list(&["--prefix", "key 1199", "--limit", "3"]), "key 1199\nkey 11990\nkey 11991\n");
    assert_eq!(list(&["--prefix", "key 11", "--count", "--format", "json"]), "{\"count\":1111}\n");
    assert_eq!(list(&["--prefix", "kez"]), "");
}

#[test]
fn an_interrupted_import_says_where_to_go_on() {
    let dev = Dev::start(1);
    let pb = dev.address("node1", "pb");
    let mut import = Running::spawn(Command::new(RONDEL).args(["kv", "import", "-", "--hosts", &pb]));
    let mut input = import.stdin();
    writeln!(input, "{}", records("b", 100).join("\n")).unwrap();
    eventually("all records that came so far", || {
        (dev.kv(&["list", "b"]).ok().lines().count() == 100).then_some(())
    });
    import.ended_by(Signal::SIGINT).fails(130, &["interrupted", "with --skip 100:"]);
    drop(input);
}

#[test]
fn what_can_never_be_stored_is_told_with_what_to_do() {
    let dev = Dev::start(1);
    let file = dev.scratch("records");
    let record =
        |key, year| format!(r#"{{"bucket":"b","key":{key},"value":1,"indexes":{{"year_int":"{year}"}}}}"#);
    fs::write(&file, [record(1, "1999"), record(2, "soon")].join("\n")).unwrap();
    // What may pass is tried again, and told without advice.
    let told = ["line 2: ", "takes integers, not `soon`: fields are called", "1 of 2 records"];
    dev.kv(&["import", file.to_str().unwrap()]).fails(1, &told);
    assert_eq!(dev.kv(&["list", "b"]).ok(), "1\n");
}
