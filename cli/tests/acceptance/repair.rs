//! Anti-entropy and tombstone garbage collection: replicas converge without reads, and deletes leave nothing behind.

use crate::harness::{Client, Dev, SHORT_DEADLINES, copy_dir, eventually, json, rondel};
use rondel_proto::riak::messages::{RpbGetReq, RpbGetResp};
use serde_json::Value;
use std::{fs, path::Path};

const NODES: [&str; 3] = ["node1", "node2", "node3"];
const RECORDS: usize = 60;

#[track_caller]
fn repair(dev: &Dev, words: &[&str]) -> Value {
    let folder = dev.dir();
    let words = ["repair"].iter().chain(words).chain(&["--format", "json", "--dir"]).map(Path::new);
    json(&rondel(words.chain([&*folder])).ok())
}

/// What a node answers when it runs alone.
fn found_alone(dev: &Dev, name: &str, buckets: &[&str]) -> usize {
    let others = || NODES.iter().filter(|other| **other != name);
    others().for_each(|other| drop(dev.steer("kill", other).ok()));
    let mut client = Client::connect(&dev.address(name, "pb"));
    let mut has = |bucket: &str, number: usize| {
        let key = format!("key {number}").into_bytes().into();
        let request =
            RpbGetReq { bucket: bucket.as_bytes().to_vec().into(), key, r: Some(1), ..RpbGetReq::default() };
        let answer: RpbGetResp = eventually("an answer of the only node", || client.ask(&request).ok());
        !answer.content.is_empty()
    };
    let found = buckets.iter().map(|bucket| (0..RECORDS).filter(|number| has(bucket, *number)).count()).sum();
    others().for_each(|other| drop(dev.steer("start", other).ok()));
    dev.settle();
    found
}

#[test]
fn stores_that_went_back_rotted_or_lost_a_file_are_equal_again_though_nobody_reads() {
    let dev = Dev::start(3);
    dev.load("early", RECORDS);
    dev.settle();
    dev.steer("stop", "node1").ok();
    let backup = dev.scratch("backup");
    copy_dir(&dev.data("node1"), &backup);
    dev.steer("start", "node1").ok();
    dev.settle();
    dev.load("late", RECORDS);
    dev.settle();
    NODES.iter().for_each(|name| drop(dev.steer("kill", name).ok()));

    fs::remove_dir_all(dev.data("node1")).unwrap();
    copy_dir(&backup, &dev.data("node1"));
    let rows = dev.data("node2").join("store/rows-003.redb");
    fs::remove_file(rows).unwrap();
    NODES.iter().for_each(|name| drop(dev.steer("start", name).ok()));
    dev.settle();
    let repaired = repair(&dev, &["now"]);
    for member in repaired["members"].as_array().unwrap() {
        let partitions = member["partitions"].as_array().unwrap();
        assert!(!partitions.is_empty() && partitions.iter().all(|of| of["differing"] == 0), "{repaired}");
    }
    for name in NODES {
        assert_eq!(found_alone(&dev, name, &["early", "late"]), 2 * RECORDS, "{name}");
    }
    rondel(["repair", "now", "--partition", "64000", "--admin", &dev.address("node1", "admin")])
        .fails(4, &["there is no partition 64000"]);
}

#[test]
fn what_was_deleted_goes_for_good_and_status_says_whom_it_waits_for() {
    let dev = Dev::with(3, &["store.reap_after_s=2", SHORT_DEADLINES]);
    dev.load("b", RECORDS);
    dev.steer("stop", "node3").ok();
    for number in 0..RECORDS {
        // On a busy machine a node may be taken for down for a moment.
        let key = format!("key {number}");
        eventually("a delete", || (dev.kv(&["delete", "b", &key]).code == Some(0)).then_some(()));
    }
    let sum = |status: &Value, of: &str| {
        let members = status["members"].as_array().unwrap();
        members.iter().map(|member| member[of].as_u64().unwrap()).sum::<u64>()
    };
    eventually("a status that names who is missing", || {
        let status = repair(&dev, &["status"]);
        let waits = status["members"][0]["held_up_by"] == json(r#"["node3"]"#);
        (waits && sum(&status, "removable_items") > 0 && sum(&status, "removed_items") == 0).then_some(())
    });
    dev.steer("start", "node3").ok();
    eventually("every tombstone removed", || {
        (sum(&repair(&dev, &["status"]), "removed_items") == RECORDS as u64).then_some(())
    });
    dev.settle();
    for name in NODES {
        assert_eq!(dev.kv_at(name, &["list", "b"]).ok(), "");
    }
}
