//! Quotas and rate limits, as clients see them.

use crate::harness::{Dev, Http, eventually, rondel};
use serde_json::{Value, json};
use std::process::Command;

#[test]
fn a_full_bucket_takes_no_more_until_something_is_deleted_and_tells_what_it_holds() {
    let dev = Dev::start(3);
    let dir = dev.dir();
    let dir = dir.to_str().unwrap();
    let json = |words: &[&str]| -> Value {
        let out = rondel(words.iter().copied().chain(["--dir", dir, "--format", "json"])).ok();
        serde_json::from_str(&out).unwrap()
    };
    json(&["quota", "set", "--bucket", "=1+2", "objects=3"]);
    let put = |key: &str| dev.kv(&["put", "=1+2", key, "x"]);
    // Writes are accepted until the nodes have counted the usage.
    let mut written = 0;
    let error = eventually("the bucket is full", || {
        let key = format!("k{written}");
        let ended = put(&key);
        written += 1;
        (ended.code != Some(0)).then_some(ended.err)
    });
    assert!(error.contains("the quota of default/") && error.contains("of 3 objects"), "{error}");
    dev.kv(&["put", "other", "k", "x"]).ok();
    let quota = &json(&["quota", "list"])["quotas"][0];
    let objects = quota["used"]["objects"].as_u64().unwrap();
    assert_eq!((quota["bucket"].as_str(), objects), (Some("=1+2"), written - 1), "{quota}");
    let usage = json(&["usage"]);
    let buckets = usage["buckets"].as_array().unwrap();
    assert!(buckets.iter().any(|it| it["bucket"] == "=1+2" && it["objects"] == objects), "{usage}");

    let address = dev.address("node1", "http");
    let status =
        |path: &str| Http::connect(&address).ask("PUT", path, &["Content-Type: text/plain"], b"x").status;
    assert_eq!(status("/buckets/%3D1%2B2/keys/new"), 403);
    for number in 0..written {
        dev.kv(&["delete", "=1+2", &format!("k{number}")]);
    }
    eventually("there is room again", || (put("new").code == Some(0)).then_some(()));
    json(&["quota", "remove", "--bucket", "=1+2"]);
    assert_eq!(json(&["quota", "list"])["quotas"], Value::Array(Vec::new()));

    json(&["quota", "set", "--user", "guest", "requests=1"]);
    eventually("guests are held back", || (status("/buckets/other/keys/k") == 429).then_some(()));
    json(&["quota", "remove", "--user", "guest"]);
    eventually("they are not any more", || (status("/buckets/other/keys/k") == 204).then_some(()));
    json(&["quota", "set", "--user", "guest", "bandwidth=1"]);
    eventually("guests have sent too much", || (status("/buckets/other/keys/k") == 429).then_some(()));
    json(&["quota", "remove", "--user", "guest"]);
}

#[test]
fn what_was_used_in_a_month_is_there_after_all_nodes_have_stopped() {
    let dev = Dev::start(3);
    let dir = dev.dir();
    let dir = dir.to_str().unwrap();
    let asked = |csv: bool| {
        let month = Command::new("date").args(["-u", "+%Y-%m"]).output().unwrap().stdout;
        let month = String::from_utf8(month).unwrap();
        let flag = if csv { &["--csv"][..] } else { &["--format", "json"] };
        rondel(["usage", "--dir", dir, "--month", month.trim()].iter().chain(flag)).ok()
    };
    let names = ["node1", "node2", "node3"];
    for name in names {
        let mut http = Http::connect(&dev.address(name, "http"));
        assert_eq!(http.put(&format!("/buckets/%3D1%2B2/keys/{name}"), &[], "12345").status, 204);
        assert_eq!(http.put(&format!("/buckets/%FF/keys/{name}"), &[], "1").status, 204);
        assert_eq!(http.get(&format!("/buckets/%3D1%2B2/keys/{name}")).text(), "12345");
    }
    for name in names {
        dev.steer("stop", name).ok();
        dev.steer("start", name).ok();
        dev.settle();
    }
    let used: Value = serde_json::from_str(&asked(false)).unwrap();
    let of = |bucket: &str, value: &str, user: Option<&str>| {
        let lines = used["lines"].as_array().unwrap();
        let mut lines = lines.iter().filter(|line| line[bucket] == value && line["user"].as_str() == user);
        lines.next().unwrap_or_else(|| panic!("{used}")).clone()
    };
    let guest = of("bucket", "=1+2", Some("guest"));
    // Each has written a key of five bytes, and a value of five.
    assert_eq!(
        (&guest["requests"], &guest["bytes_in"], &guest["bytes_out"]),
        (&json!(6), &json!(30), &json!(15))
    );
    assert_eq!(of("bucket", "=1+2", None)["objects"], 3);
    assert_eq!(of("bucket_base64", "/w==", Some("guest"))["requests"], 3);
    let table = asked(true);
    assert!(table.contains(",guest,default,'=1+2,6,30,15,0,0\n"), "{table}");
    assert!(table.contains(",guest,default,base64:/w==,3,18,0,0,0\n"), "{table}");
}

#[test]
fn bulk_commands_wait_for_a_rate_limit_and_fail_at_a_limit_of_zero() {
    let dev = Dev::start(1);
    let limit =
        |limit| rondel(["quota", "set", "--user", "guest", limit, "--dir", dev.dir().to_str().unwrap()]).ok();
    let record = |key| {
        json!({ "bucket": "b", "key": format!("{key:02}"), "value": "v", "content_type": "text/plain" })
            .to_string()
            + "\n"
    };
    let records: String = (0..60).map(record).collect();
    let file = dev.scratch("records.jsonl");
    std::fs::write(&file, &records).unwrap();

    limit("requests=50");
    dev.kv(&["import", file.to_str().unwrap(), "--attempts", "1"]).ok();
    assert_eq!(dev.kv(&["export", "b"]).ok(), records);
    assert_eq!(dev.kv(&["list", "b", "--count"]).ok(), "60\n");

    limit("requests=0");
    dev.kv(&["export", "b"]).fails(1, &["0 requests a second"]);
    limit("bandwidth=0");
    dev.kv(&["erase", "b", "--all"]).fails(1, &["0 bytes a second"]);
}
