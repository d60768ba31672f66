//! The operator's commands for S3: `rondel dev --s3`, `rondel s3`, access keys and quotas.

use crate::harness::{Dev, Ended, Node, Running, eventually, json, rondel, skipped};
use serde_json::json;
use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

/// Sends a signed request with curl, and returns the response's body followed by its status.
fn request(dev: &Dev, (id, secret): &(String, String), path: &str, flags: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "-w", "%{http_code}", "--aws-sigv4", "aws:amz:us-east-1:s3"])
        .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-u", &format!("{id}:{secret}")])
        .args(flags)
        .arg(format!("http://{}/{path}", dev.address("node1", "s3")));
    Running::spawn(&mut curl).ended().ok()
}

fn run(dev: &Dev, line: &str) -> Ended {
    rondel(line.split(' ').chain(["--dir", dev.dir().to_str().unwrap()]))
}

#[test]
fn an_owners_quota_refuses_uploads_until_a_delete_and_the_dev_key_survives_a_restart() {
    if Command::new("curl").arg("--version").output().is_err() {
        return skipped("RONDEL_TEST_CURL", "curl can't be run");
    }
    let mut dev = Dev::with_s3(1, &[]);
    let (key, file) = (dev.s3_key(), dev.scratch("object"));
    for secret in ["cluster.json", "s3.env"] {
        assert_eq!(fs::metadata(dev.dir().join(secret)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    fs::write(&file, vec![7; 1_500_000]).unwrap();
    let upload = ["-T", file.to_str().unwrap()];
    for (path, flags) in [("full", ["-X", "PUT"]), ("empty", ["-X", "PUT"]), ("full/a", upload)] {
        assert_eq!(request(&dev, &key, path, &flags), "200");
    }
    let checked = json(&run(&dev, "s3 check full --format json").ok());
    assert_eq!(checked, json!({ "bucket": "full", "versions": 1, "bytes": 1_500_000, "defects": 0 }));
    run(&dev, "s3 check absent").fails(4, &["there is no S3 bucket `absent`"]);
    assert_eq!(run(&dev, "s3 lost-found empty").ok(), "copied 0 objects; 0 unreadable\n");
    run(&dev, "repair salvage absent").fails(1, &["not a data directory"]);
    run(&dev, "bucket-type create s3").fails(1, &["reserved"]);

    run(&dev, "quota set --user dev bytes=1MB").ok();
    let small_put = || request(&dev, &key, "empty/b", &["-X", "PUT", "-d", "b"]);
    eventually("a full quota", || small_put().contains("QuotaExceeded").then_some(()));
    let usage = json(&run(&dev, "usage --type s3 --format json").ok());
    assert_eq!((&usage["buckets"][0]["bucket"], &usage["users"][0]["user"]), (&json!("full"), &json!("dev")));
    assert!(usage["users"][0]["bytes"].as_u64().unwrap() >= 1_500_000, "{usage}");
    assert_eq!(request(&dev, &key, "full/a", &["-X", "DELETE"]), "204");
    // Without the full quota, the chunks would stay for an hour.
    eventually("room in the quota", || (small_put() == "200").then_some(()));

    run(&dev, "security add-user ann").ok();
    run(&dev, "s3 set-owner empty bob").fails(4, &["bob"]);
    run(&dev, "s3 set-owner empty ann").ok();
    let added = json(&run(&dev, "security add-key ann --format json").ok());
    let anns = ["id", "secret"].map(|field| added[field].as_str().unwrap().to_owned()).into();
    assert_eq!(request(&dev, &anns, "empty/b", &[]), "b200");
    assert!(request(&dev, &key, "empty/b", &[]).ends_with("403"));
    assert!(!run(&dev, "security keys --format json").ok().contains(&anns.1));
    run(&dev, &format!("security del-key {}", anns.0)).ok();
    assert!(request(&dev, &anns, "empty/b", &[]).contains("InvalidAccessKeyId"));

    dev.interrupt();
    dev.start_again();
    assert_eq!(dev.s3_key(), key);
    assert!(request(&dev, &key, "", &[]).contains("<Name>full</Name>"));
}

#[test]
fn enabling_is_refused_beside_a_type_named_s3_and_otherwise_lists_who_gains_access() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = ["typed", "granted"].map(|name| Node::start(&folder.path().join(name), &[]));
    nodes.iter().for_each(|node| {
        node.serves();
    });
    let run = |node: &Node, line: &str| rondel(line.split(' ').chain(["--admin", node.admin()]));
    let [typed, granted] = &nodes;
    run(typed, "bucket-type create s3").ok();
    run(typed, "s3 enable").fails(1, &["has a bucket type `s3`"]);
    run(typed, "s3 gc").fails(1, &["not enabled"]);
    assert_eq!(json(&run(typed, "s3 status --format json").ok())["enabled"], false);

    for line in
        ["add-group web", "add-user ann groups=web", "add-user bob", "grant riak_kv.get on any to web"]
    {
        run(granted, &format!("security {line}")).ok();
    }
    run(granted, "security grant riak_kv.put on default to bob").ok();
    let enabled = json(&run(granted, "s3 enable --format json").ok());
    assert_eq!(enabled["access"], json!([{ "user": "ann", "permissions": ["riak_kv.get"] }]));
}
