//! Plans that tell the truth, operators who change their minds, and backup directories that look after themselves.

use crate::{
    backup::run_in,
    backup_undo::{DEFINITION, Site, quiet_second},
    dynamodb::TableClient,
    harness::{Dev, json, rondel},
    s3_client::S3,
};
use serde_json::json;
use std::{fs, path::Path};

impl Site {
    fn names(&self) -> Vec<String> {
        let listed = json(&self.inspect("list", "--format json").ok());
        listed["copies"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["name"].as_str().unwrap().to_owned())
            .collect()
    }

    fn tables(&self) -> TableClient {
        let (key_id, secret) = self.dev.s3_key();
        TableClient { address: self.dev.address("node1", "dynamodb"), key_id, secret }
    }
}

#[test]
fn a_window_is_rewound_again_after_an_undo_and_then_widened() {
    const BUCKETS: &str =
        "--bucket b --bucket strong/b --bucket counters/b --bucket dynamodb/orders --bucket s3/site";

    let site = Site::new(Dev::with_flags(1, &["--s3", "--dynamodb"], &[], Vec::new()));
    let s3 = S3::new(&site.dev.address("node1", "s3"), site.dev.s3_key());
    let tables = site.tables();
    site.run("bucket-type create counters datatype=counter --activate").ok();
    site.run("bucket-type create strong consistent=true --activate").ok();
    tables.ok("CreateTable", DEFINITION);
    s3.put("/site", b"");

    let write_and_back_up = |state: &str| {
        site.run(&format!("kv set b k {state}")).ok();
        site.run(&format!("kv set --type strong b k {state}")).ok();
        site.run("dt counter add b k 1").ok();
        tables.ok(
            "PutItem",
            json!({ "TableName": "orders", "Item": { "id": { "N": "1" }, "state": { "S": state } } }),
        );
        s3.put("/site/k", state.as_bytes());
        site.create()
    };
    let assert_state = |state: &str| {
        let [object, consistent, counter] =
            ["kv get b k", "kv get --type strong b k", "dt counter get b k"].map(|line| site.run(line).ok());
        let item = tables.ok("GetItem", json!({ "TableName": "orders", "Key": { "id": { "N": "1" } } }));
        let item = item["Item"]["state"]["S"].as_str().unwrap();
        assert_eq!(
            [object.trim(), consistent.trim(), counter.trim(), item, &s3.get("/site/k").text()],
            [state; 5]
        );
    };
    let [first, second, third] = ["1", "2", "3"].map(write_and_back_up);

    let windows = [("a", &second, &third, "2", Some("3")), ("b", &second, &third, "2", None)];
    let wider = [("c", &first, &third, "1", Some("2")), ("d", &first, &second, "1", None)];
    for (name, to, until, rewound, undone) in windows.into_iter().chain(wider) {
        let (plan, planned) = site.plan(name, &format!("{BUCKETS} --to {to} --until {until}"));
        assert_eq!(planned, [5, 0, 0], "{name}");
        site.run(&format!("backup apply {plan}")).ok();
        assert_state(rewound);

        if let Some(undone) = undone {
            site.run(&format!("backup apply {plan} --undo")).ok();
            assert_state(undone);
        }
    }
    assert_eq!(site.plan("e", &format!("{BUCKETS} --to {first} --until {third}")).1, [0; 3]);
}

#[test]
fn a_plan_names_its_scope_and_what_apply_will_refuse() {
    let site = Site::new(Dev::with_flags(1, &["--s3", "--dynamodb"], &[], Vec::new()));
    let s3 = S3::new(&site.dev.address("node1", "s3"), site.dev.s3_key());
    let tables = site.tables();
    site.run("bucket-type create leases consistent=true ttl=30d --activate").ok();
    site.run("kv set --type leases b k good").ok();
    tables.ok("CreateTable", DEFINITION);
    tables.ok("PutItem", json!({ "TableName": "orders", "Item": { "id": { "N": "1" } } }));
    s3.put("/site", b"");
    s3.send("PUT", "/site/index", &[("x-amz-acl", "public-read")], b"page");
    let good = site.create();

    site.run("kv set --type leases b k bad").ok();
    tables.ok("DeleteTable", json!({ "TableName": "orders" }));
    tables.ok("CreateTable", DEFINITION.replace(r#""id""#, r#""name""#));
    tables.ok("PutItem", json!({ "TableName": "orders", "Item": { "name": { "N": "2" } } }));
    s3.send("DELETE", "/site/index", &[], b"");

    let buckets = "--bucket leases/b --bucket dynamodb/orders --bucket s3/site";
    let (plan, planned) = site.plan("plan", &format!("{buckets} --to {good}"));
    assert_eq!(planned, [0, 1, 0]);
    let shown = site.run(&format!("backup apply {plan} --dry-run")).ok();
    for part in [
        "cluster: ",
        "the bucket leases/b",
        "window: ",
        "as refused: 3",
        "another primary key",
        "stay private",
    ] {
        assert!(shown.contains(part), "no {part:?} in {shown}");
    }

    site.run(&format!("backup apply {plan}")).fails(1, &["refused 3 keys"]);
    assert!(site.run(&format!("backup apply {plan}")).out.contains("rewound 0 keys"));
    assert_eq!(tables.ok("Scan", json!({ "TableName": "orders" }))["Count"], 1);
    assert_eq!(s3.get("/site/index").text(), "page");
    assert!(!s3.get("/site/index?acl=").text().contains("AllUsers"));

    let (plan, _) = site.plan("private", &format!("--bucket s3/site --to {good}"));
    site.run(&format!("backup apply {plan}")).fails(1, &["--revive-access"]);

    let damaged = &site.names()[1];
    let (plan, _) =
        site.plan("public", &format!("--bucket s3/site --to {good} --until {damaged} --revive-access"));
    site.run(&format!("backup apply {plan}")).ok();
    assert!(s3.get("/site/index?acl=").text().contains("AllUsers"));
}

#[test]
fn a_plan_covers_a_prefix_or_a_list_of_keys() {
    let site = Site::new(Dev::start(1));
    let keys = ["eu-1", "eu-2", "us-1", "us-2"];
    keys.iter().for_each(|key| drop(site.run(&format!("kv set b {key} good")).ok()));
    let good = site.create();
    keys.iter().for_each(|key| drop(site.run(&format!("kv set b {key} bad")).ok()));

    let list = site.dev.scratch("list");
    fs::write(&list, "\u{FEFF}us-2\r\nabsent\r\n").unwrap();
    for (name, flags) in
        [("prefix", "--prefix eu-".to_owned()), ("listed", format!("--keys-from {}", list.display()))]
    {
        let (plan, _) = site.plan(name, &format!("--bucket default/b {flags} --to {good}"));
        site.run(&format!("backup apply {plan}")).ok();
    }
    assert_eq!(
        keys.map(|key| site.run(&format!("kv get b {key}")).ok().trim() == "good"),
        [true, true, false, true]
    );

    fs::write(&list, "\n").unwrap();
    let plan = site.dev.scratch("refused");
    let rewind = format!("backup rewind {} --to {good} --plan {} --bucket b", site.copies, plan.display());
    site.run(&format!("{rewind} --keys-from {}", list.display())).fails(1, &["lists no key"]);
    site.run(&format!("{rewind} --prefix asia-")).fails(4, &["no selected key"]);
    assert!(!plan.exists());
}

#[test]
fn a_name_selects_its_own_backup_or_none_and_a_pin_keeps_it() {
    let site = Site::new(Dev::start(1));
    site.run("kv set b k 1").ok();
    let base = site.create();
    let [pinned, thinned] = [site.create(), site.create()];
    site.inspect("pin", &pinned).ok();
    site.inspect("remove", &base).fails(1, &["builds on", "--dependents"]);
    site.inspect("remove", &format!("{base} --dependents")).fails(1, &["pinned"]);

    quiet_second();
    site.run(&format!("backup create {} --full --thin 1s", site.copies)).ok();
    assert_eq!(site.names()[..2], [&*base, &pinned]);
    site.inspect("get", &format!("--bucket b --key k --at {thinned}")).fails(4, &[&thinned, &pinned]);
    for flags in [format!("--to {thinned}"), format!("--to {base} --until {thinned}")] {
        site.run(&format!("backup rewind {0} --plan {0}-plan --bucket b {flags}", site.copies))
            .fails(4, &[&thinned]);
    }
    site.run(&format!("backup restore {} --at {thinned}", site.copies)).fails(4, &[&thinned]);
    site.inspect("get", "--bucket b --key k --at 2999-01-01").warns(&["2999-01-01 00:00:00 UTC", "future"]);

    site.inspect("unpin", &pinned).ok();
    site.inspect("remove", &format!("{base} --dependents")).ok();
    let [last] = site.names().try_into().unwrap();
    site.inspect("remove", &last).fails(1, &["last intact"]);
    site.inspect("verify", "--format json").ok();
}

#[test]
fn failed_retention_fails_the_run_until_the_corrupt_backup_is_removed() {
    let site = Site::new(Dev::start(1));
    let corrupt = site.create();
    fs::write(Path::new(&site.copies).join(format!("copies/{corrupt}.json")), "torn").unwrap();

    let create = format!("backup create {} --keep 30d", site.copies);
    site.run(&create).fails(1, &["retention has failed", &corrupt]);
    site.inspect("remove", &corrupt).ok();
    site.run(&create).ok();
}

#[test]
fn a_plan_adds_no_backup_to_the_directory_of_another_cluster() {
    let site = Site::new(Dev::start(1));
    let staging = Dev::start(1);
    site.run("kv set b k real").ok();
    let good = site.create();
    let plan = staging.scratch("plan").display().to_string();
    let rewind = ["backup", "rewind", &site.copies, "--bucket", "b", "--to", &good, "--plan", &plan];

    staging.kv(&["set", "b", "k", "test"]).ok();
    run_in(&staging, &rewind).fails(1, &["another cluster"]);

    run_in(&staging, &["backup", "restore", &site.copies]).ok();
    run_in(&staging, &rewind).warns(&["temporary full backup"]);
    run_in(&staging, &["backup", "apply", &plan]).ok();
    assert_eq!(staging.kv(&["get", "b", "k"]).ok().trim(), "real");
    assert_eq!(site.names(), [good]);
}

#[test]
fn the_writes_of_an_undo_are_not_outside_the_window() {
    let site = Site::new(Dev::with_s3(1, &[]));
    let s3 = S3::new(&site.dev.address("node1", "s3"), site.dev.s3_key());
    let write = |state: &str| {
        site.run(&format!("kv set b k {state}")).ok();
        s3.put("/site/k", state.as_bytes());
    };
    s3.put("/site", b"");
    write("good");
    let good = site.create();
    write("bad");
    let flags = format!("--bucket b --bucket s3/site --to {good} --until {}", quiet_second());

    let (plan, _) = site.plan("first", &flags);
    site.run(&format!("backup apply {plan}")).ok();
    site.run(&format!("backup apply {plan} --undo")).ok();
    site.inspect("remove", &site.names()[1]).ok();
    assert_eq!(site.plan("second", &flags).1, [2, 0, 0]);
}

#[test]
fn a_failed_first_attempt_claims_no_delete_of_a_client() {
    let site = Site::new(Dev::start(1));
    site.run("bucket-type create strong consistent=true --activate").ok();
    let good = site.create();
    site.run("kv set --type strong b junk bad").ok();
    let (plan, _) = site.plan("plan", &format!("--type strong --to {good}"));
    site.run("kv delete --type strong b junk").ok();

    let dead = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let admins = format!("{dead},{}", site.dev.admins()[0]);
    rondel(["backup", "apply", &plan, "--admin", &admins]).fails(1, &["1 key"]);
    site.run(&format!("backup apply {plan} --undo")).ok();
    assert_eq!(site.run("kv list --type strong b").ok(), "");
}

#[test]
fn a_rewind_publishes_nothing_and_names_what_may_stay_damaged() {
    const POLICY: &str = r#"{"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::opened/*"}
    ]}"#;

    let site = Site::new(Dev::with_s3(1, &[]));
    let s3 = S3::new(&site.dev.address("node1", "s3"), site.dev.s3_key());
    for path in ["/opened", "/opened/secret", "/site"] {
        s3.put(path, b"");
    }
    site.run("kv set b k good").ok();
    site.create();
    s3.put("/site/new", b"");

    let since = quiet_second();
    s3.send("DELETE", "/opened/secret", &[], b"");
    assert_eq!(s3.put("/opened?policy=", POLICY.as_bytes()).status, 204);
    s3.send("PUT", "/site/new?acl=", &[("x-amz-acl", "public-read")], b"");
    site.run("kv set b k bad").ok();
    let until = quiet_second();
    site.run("kv put b k later").ok();

    let buckets = "--bucket b --bucket s3/opened --bucket s3/site";
    let (plan, planned) = site.plan("plan", &format!("{buckets} --to {since} --until {until}"));
    assert_eq!(planned, [0; 3]);
    let applied = site.run(&format!("backup apply {plan}"));
    assert!(
        applied.out.contains("may be damaged: 2") && applied.out.contains("anonymous"),
        "{}",
        applied.out
    );
    applied.fails(1, &["refused 1 key"]);
}
