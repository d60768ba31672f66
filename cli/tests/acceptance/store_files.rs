//! Offline inspection of a node's files, and their full merge.

use crate::{
    alerts::Prometheus,
    data_dir::{corrupt_beyond_repair, flip_in, logs},
    harness::{Dev, Ended, finds, json, rondel},
};
use serde_json::Value;
use std::{
    fs::{self, File},
    path::Path,
};

const NODES: [&str; 3] = ["node1", "node2", "node3"];
const RECORDS: usize = 100;

#[test]
fn every_acknowledged_record_is_in_the_logs_of_two_nodes_that_were_killed() {
    let dev = Dev::start(3);
    dev.load("b", RECORDS);
    for command in ["log", "verify"] {
        store(command, &dev.data("node1"), &[]).fails(1, &["a node runs on"]);
    }
    let logs = NODES.map(|name| {
        dev.steer("kill", name).ok();
        let data = dev.data(name);
        assert!(store("verify", &data, &[]).ok().contains("intact"));
        let lines = store("log", &data, &["--format", "json"]).ok();
        lines.lines().map(json).collect::<Vec<_>>()
    });
    for log in &logs {
        let (end, records) = log.split_last().unwrap();
        assert_eq!(end["end"]["records"], records.len());
        assert_eq!(end["end"]["lost_from"], Value::Null);
    }
    let of_key = |line: &Value, key: &str| {
        line["kind"] == "put" && line["key"].as_str().is_some_and(|found| found.ends_with(key))
    };
    for number in 0..RECORDS {
        // A row's key is the bucket's name and the object's key.
        let key = format!("bkey {number}");
        let copies = logs.iter().filter(|log| log.iter().any(|line| of_key(line, &key))).count();
        assert!(copies >= 2, "{key} was acknowledged by two nodes");
    }
    let limited = store("log", &dev.data("node1"), &["--limit", "3"]).ok();
    assert_eq!(limited.lines().count(), 3);
}

#[test]
fn a_byte_that_turned_in_the_log_is_found_and_told() {
    let dev = Dev::start(1);
    load_and_kill(&dev);
    let data = dev.data("node1");
    flip_first_record(&data);
    let verified = store("verify", &data, &["--format", "json"]);
    let reports = verified.out.lines().map(json).collect::<Vec<_>>();
    verified.fails(1, &["1 file of the store is corrupt", "start the node"]);
    let damaged = reports.iter().filter(|report| report["sound"] == false).collect::<Vec<_>>();
    assert_eq!(damaged.len(), 1, "{damaged:?}");
    assert!(damaged[0]["findings"][0].as_str().unwrap().contains("acknowledged"), "{damaged:?}");
}

#[test]
fn a_cut_file_of_rows_is_found_and_the_advice_is_to_start_the_node() {
    let dev = Dev::start(1);
    dev.load("b", RECORDS);
    dev.steer("stop", "node1").ok();
    let data = dev.data("node1");
    let rows = File::options().write(true).open(data.join("store/rows-000.redb")).unwrap();
    rows.set_len(rows.metadata().unwrap().len() / 2).unwrap();
    store("verify", &data, &[]).fails(1, &["1 file of the store is corrupt", "start the node"]);
}

#[test]
fn verify_reports_corrupt_state_files_until_a_start_repairs_them() {
    let dev = Dev::start(1);
    dev.steer("stop", "node1").ok();
    let data = dev.data("node1");
    for name in ["identity", "boot", "layouts", "decided"] {
        let mut bytes = fs::read(data.join(name)).unwrap();
        bytes[..4096].fill(0);
        fs::write(data.join(name), bytes).unwrap();
    }
    store("verify", &data, &[]).fails(1, &["4 files", "start the node"]);

    dev.steer("start", "node1").ok();
    dev.steer("stop", "node1").ok();
    assert!(store("verify", &data, &[]).ok().contains("decided: intact"));

    fs::remove_file(data.join("decided")).unwrap();
    assert!(store("verify", &data, &[]).out.contains("it is missing"));
}

#[test]
fn a_node_that_loses_its_log_before_its_first_flush_starts_and_reports_the_loss() {
    let dev = Dev::start(1);
    load_and_kill(&dev);
    fs::remove_dir_all(dev.data("node1").join("store/log")).unwrap();

    dev.steer("start", "node1").ok();
    dev.kv(&["get", "b", "key 7"]).fails(5, &["have lost data"]);
    finds(&["--admin", &dev.address("node1", "admin")], "refilling", &["100 % of the ring remains"]);
}

/// With a single replica, data lost from the log cannot be recovered.
#[test]
fn what_no_other_member_has_can_be_given_up() {
    let dev = Dev::start(1);
    let restart = || {
        dev.steer("stop", "node1").ok();
        dev.steer("start", "node1").ok();
    };
    // So that its log has nothing but the records.
    restart();
    load_and_kill(&dev);
    let data = dev.data("node1");
    flip_first_record(&data);
    dev.steer("start", "node1").ok();
    dev.kv(&["get", "b", "key 7"]).fails(5, &["have lost data"]);
    dev.kv(&["put", "b", "key 7", "new"]).fails(5, &["the row is corrupt"]);
    let admin = dev.address("node1", "admin");
    let doctor = ["--admin", &*admin];
    finds(&doctor, "data-lost", &["node1 has lost data", "`rondel store accept-loss DIR`"]);
    Prometheus::finds(&dev, &["RondelDataLost", "RondelPartOfStoreLost"]);
    dev.steer("stop", "node1").ok();
    assert!(store("accept-loss", &data, &[]).ok().contains("accepted: in 100.0 %"));
    assert!(store("accept-loss", &data, &[]).ok().contains("has lost no data"));
    dev.steer("start", "node1").ok();
    dev.kv(&["get", "b", "key 7"]).fails(4, &["not found"]);
    dev.kv(&["put", "b", "key 7", "new"]).ok();
    assert_eq!(dev.kv(&["get", "b", "key 7"]).ok(), "new");

    // The same of a single row, whose value is large enough to stay in the log.
    dev.load("rot", 1);
    dev.kv(&["put", "rot", "key 1", &format!("{:2000}", "value 1 of rot")]).ok();
    restart();
    dev.steer("stop", "node1").ok();
    flip_in(logs(&data), b"value 1 of rot");
    dev.steer("start", "node1").ok();
    dev.kv(&["get", "rot", "key 1"]).fails(5, &["unsatisfied"]);
    dev.kv(&["put", "rot", "key 1", "new"]).fails(5, &["the row is corrupt"]);
    finds(&doctor, "rows-damaged", &["node1: a row is corrupt", "`rondel store accept-loss DIR`"]);
    Prometheus::finds(&dev, &["RondelRowsDamaged"]);
    dev.steer("stop", "node1").ok();
    assert!(store("verify", &data, &[]).out.contains("rotkey 1"));
    assert!(store("accept-loss", &data, &[]).ok().contains("accepted: 1 corrupt row"));
    dev.steer("start", "node1").ok();
    dev.kv(&["get", "rot", "key 1"]).fails(4, &["not found"]);
    dev.kv(&["put", "rot", "key 1", "new"]).ok();
    assert_eq!(dev.kv(&["get", "rot", "key 0"]).ok(), "value 0 of rot");
}

#[test]
fn a_full_merge_removes_a_deleted_value_from_the_nodes_that_it_names() {
    // Without repetition, so that compression leaves it recognizable.
    const SECRET: &str = "q7Zx1Lw9Vb3Nk5Ty8Hd2Rm6Gc4Jp0Fs";
    let dev = Dev::start(2);
    dev.kv(&["put", "b", "secret", SECRET]).ok();
    dev.load("b", RECORDS);
    dev.kv(&["delete", "b", "secret"]).ok();
    let holds_secret = |name| has_text(&dev.data(name).join("store"), SECRET);
    assert!(holds_secret("node1") && holds_secret("node2"));

    let of_one = rondel(["store", "merge", "--admin", &dev.address("node1", "admin")]);
    assert_eq!(of_one.warns(&["deleted values stay on node2"]), "node1: merged\n");
    assert!(!holds_secret("node1") && holds_secret("node2"));

    let of_all = rondel(["store", "merge", "--admin", &dev.admins().join(",")]);
    assert_eq!(of_all.ok(), "node1: merged\nnode2: merged\n");
    assert!(!holds_secret("node2"));
    assert_eq!(dev.kv(&["get", "b", "key 0"]).ok(), "value 0 of b");

    let admins = dev.admins().join(",");
    dev.steer("kill", "node2").ok();
    let of_survivor = rondel(["store", "merge", "--admin", &admins]);
    assert_eq!(of_survivor.out, "node1: merged\n");
    of_survivor.fails(5, &["deleted values stay on node2"]);
    rondel(["store", "merge", "--dir", dev.dir().to_str().unwrap()]).fails(5, &["node2"]);
}

#[test]
fn a_full_merge_waits_for_the_deletes_that_a_node_has_missed_or_fails() {
    const SECRET: &str = "q7Zx1Lw9Vb3Nk5Ty8Hd2Rm6Gc4Jp0Fs";
    let dev = Dev::start(3);
    let holds_secret = || has_text(&dev.data("node3").join("store"), SECRET);
    let merge = || rondel(["store", "merge", "--admin", &dev.address("node3", "admin")]);
    dev.kv(&["put", "b", "secret", SECRET, "--w", "all", "--dw", "all"]).ok();
    dev.steer("kill", "node3").ok();
    dev.kv_at("node1", &["delete", "b", "secret"]).ok();
    dev.steer("start", "node3").ok();

    assert_eq!(merge().warns(&["deleted values stay on node1, node2"]), "node3: merged\n");
    assert!(!holds_secret());

    dev.steer("kill", "node1").ok();
    dev.steer("kill", "node2").ok();
    merge().fails(5, &["deleted values may remain on node3"]);
}

fn has_text(path: &Path, text: &str) -> bool {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().any(|entry| has_text(&entry.unwrap().path(), text));
    }
    // A running node may have deleted the file since it was listed.
    fs::read(path).is_ok_and(|bytes| bytes.windows(text.len()).any(|window| window == text.as_bytes()))
}

/// Imports records and kills the node. The import may fit into one group commit, whose corruption looks like a torn
/// write unless a later group follows it.
fn load_and_kill(dev: &Dev) {
    dev.load("b", RECORDS);
    dev.kv(&["put", "b", "later", "value"]).ok();
    dev.steer("kill", "node1").ok();
}

/// Corrupts the first record that a start would read.
fn flip_first_record(data: &Path) {
    let lines = store("log", data, &["--format", "json"]).ok();
    let first = json(lines.lines().next().unwrap());
    let segment = data.join("store/log").join(first["segment"].as_str().unwrap());
    corrupt_beyond_repair(&segment, usize::try_from(first["offset"].as_u64().unwrap()).unwrap() + 20);
}

/// `rondel store COMMAND` on a data directory.
#[track_caller]
fn store(command: &str, data: &Path, flags: &[&str]) -> Ended {
    rondel(["store", command, data.to_str().unwrap()].iter().chain(flags))
}
