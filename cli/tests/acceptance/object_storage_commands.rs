//! The operator's commands for S3: `rondel dev --s3`, `rondel s3`, access keys and quotas.

use crate::{
    harness::{Dev, Ended, Node, Running, eventually, json, rondel, skipped},
    s3_client::{S3, elements},
};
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
    for secret in ["cluster.json", "s3.env", "s3.keys"] {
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
    assert_eq!(run(&dev, "s3 forget-lost full a").ok(), "dropped 0 lost versions\n");
    run(&dev, "s3 resync full").fails(1, &["is not replicated"]);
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

#[test]
fn rights_end_with_their_bucket_their_user_and_the_quota() {
    let dev = Dev::with_s3(1, &[]);
    let owner = S3::new(&dev.address("node1", "s3"), dev.s3_key());

    grants_last_as_long_as_the_bucket(&dev, &owner);
    policy_does_not_allow_a_later_user_of_a_name(&dev, &owner);
    publishing_and_refused_listings_are_audited(&dev, &owner);
    full_quota_admits_markers_only_for_objects(&dev, &owner);
}

fn add_user(dev: &Dev, name: &str) -> S3 {
    run(dev, &format!("security add-user {name}")).ok();
    let key = json(&run(dev, &format!("security add-key {name} --format json")).ok());
    S3::new(
        &dev.address("node1", "s3"),
        ["id", "secret"].map(|field| key[field].as_str().unwrap().to_owned()).into(),
    )
}

fn grants_last_as_long_as_the_bucket(dev: &Dev, owner: &S3) {
    let web = add_user(dev, "web");
    let create = || assert_eq!(["/docs", "/docs/k"].map(|path| owner.put(path, b"").status), [200; 2]);
    let delete = |path| owner.send("DELETE", path, &[], b"").status;
    let reads = || ["/docs/k", "/docs?location", "/docs?policy"].map(|path| web.get(path).status);

    run(dev, "security grant riak_kv.get on s3 docs to web").ok();
    run(dev, "security grant riak_core.set_bucket on s3 to web").ok();
    create();
    assert_eq!(delete("/docs"), 409);
    assert_eq!(reads(), [200, 200, 403]);
    assert_eq!(elements(&web.get("/"), "Name"), ["docs"]);

    assert_eq!(["/docs/k", "/docs"].map(delete), [204; 2]);
    create();
    assert_eq!(reads(), [403; 3]);
    assert!(elements(&web.get("/"), "Name").is_empty());
}

fn policy_does_not_allow_a_later_user_of_a_name(dev: &Dev, owner: &S3) {
    let policy = br#"{"Statement": {"Effect": "Allow", "Principal": {"AWS": "arn:aws:iam:::user/web"},
        "Action": "s3:GetObject", "Resource": "*"}}"#;
    assert_eq!(owner.put("/docs?policy", policy).status, 204);

    run(dev, "security del-user web").ok();
    let successor = add_user(dev, "web");
    assert_eq!(successor.get("/docs/k").status, 403);

    assert_eq!(owner.put("/docs?policy", policy).status, 204);
    assert_eq!(successor.get("/docs/k").status, 200);
}

fn publishing_and_refused_listings_are_audited(dev: &Dev, owner: &S3) {
    for path in ["/docs/k?acl", "/docs/new"] {
        assert_eq!(owner.send("PUT", path, &[("x-amz-acl", "public-read")], b"").status, 200);
    }
    assert_eq!(S3::anonymous(&dev.address("node1", "s3")).get("/").status, 403);

    for event in [r#""key":"k""#, r#""key":"new""#, "s3:ListAllMyBuckets"] {
        eventually(event, || dev.log("node1").contains(event).then_some(()));
    }
}

fn full_quota_admits_markers_only_for_objects(dev: &Dev, owner: &S3) {
    let versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    assert_eq!(owner.put("/docs?versioning", versioning).status, 200);
    run(dev, "quota set --user dev objects=1").ok();
    eventually("a full quota", || (owner.put("/docs/new", b"").status == 403).then_some(()));

    let paths = ["/docs/absent", "/docs/k", "/docs/k", "/docs/k?versionId=null"];
    assert_eq!(paths.map(|path| owner.send("DELETE", path, &[], b"").status), [403, 204, 403, 204]);
}
