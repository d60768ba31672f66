//! Backup and restore: a backup is taken during writes and a node failure, and restored into an empty cluster.

use crate::harness::{Dev, Ended, Http, Node, RONDEL, Running, eventually, json, rondel};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    process::Command,
};

/// What a bucket has, by key: all siblings, sorted.
pub(crate) type Objects = BTreeMap<String, Vec<String>>;

pub(crate) fn objects(dev: &Dev, bucket: &str) -> Objects {
    let mut objects = Objects::new();
    for line in dev.kv(&["export", bucket]).ok().lines() {
        let line = json(line);
        objects.entry(line["key"].to_string()).or_default().push(line["value"].to_string());
    }
    objects.values_mut().for_each(|siblings| siblings.sort_unstable());
    objects
}

#[track_caller]
fn are_the_same(found: &Objects, expected: &Objects) {
    let differs = |key: &&String| found.get(*key) != expected.get(*key);
    let keys: BTreeSet<&String> = found.keys().chain(expected.keys()).filter(differs).collect();
    let told: Vec<_> = keys.iter().take(5).map(|key| (key, found.get(*key), expected.get(*key))).collect();
    assert!(told.is_empty(), "{} differ, such as (found, expected): {told:?}", keys.len());
}

fn backup(dev: &Dev, words: &[&str]) -> String {
    let dir = dev.dir();
    rondel(["backup"].into_iter().chain(words.iter().copied()).chain(["--dir", dir.to_str().unwrap()])).ok()
}

pub(crate) fn run_in(dev: &Dev, words: &[&str]) -> Ended {
    rondel([words, &["--dir", dev.dir().to_str().unwrap()]].concat())
}

#[test]
fn a_copy_taken_while_a_node_fails_brings_a_cluster_back() {
    let dev = Dev::start(3);
    let run = |words: &[&str]| {
        let dir = dev.dir();
        rondel(words.iter().copied().chain(["--dir", dir.to_str().unwrap()])).ok()
    };
    run(&["bucket-type", "create", "counters", "datatype=counter", "--activate"]);
    run(&["security", "add-user", "ann", "password=rosebud"]);
    dev.load("b", 3_000);
    dev.kv(&["put", "b", "key 7", "another"]).ok();
    dev.kv(&["delete", "b", "key 8"]).ok();
    for amount in ["5", "-2"] {
        run(&["dt", "counter", "add", "hits", "page", amount]);
    }
    let before = objects(&dev, "b");
    assert_eq!((before.len(), before["\"key 7\""].len()), (2_999, 2));

    // Clients write, and a node fails during the backup.
    let records = dev.scratch("more");
    fs::write(&records, crate::harness::records("more", 20_000).join("\n")).unwrap();
    let hosts = ["node2", "node3"].map(|name| dev.address(name, "pb")).join(",");
    let more = ["kv", "import", records.to_str().unwrap(), "--hosts", &hosts];
    let writer = Running::spawn(Command::new(RONDEL).args(more));
    let folder = dev.scratch("copies");
    let copies = folder.to_str().unwrap();
    let admin = ["node1", "node2", "node3"].map(|name| dev.address(name, "admin")).join(",");
    let creating = Running::spawn(Command::new(RONDEL).args(["backup", "create", copies, "--admin", &admin]));
    let has_begun = |folder: &Path| fs::read_dir(folder.join("files")).is_ok_and(|files| files.count() > 0);
    eventually("the beginning of a copy", || has_begun(&folder).then_some(()));
    dev.steer("kill", "node1").ok();
    creating.ended().ok();
    writer.ended().ok();
    dev.steer("start", "node1").ok();

    // Not before the failure: if the dead node had hints for the only other owner, a backup would rightly fail.
    dev.settle();
    run(&["bucket-type", "create", "short", "n_val=2", "--activate"]);
    dev.kv(&["put", "--type", "short", "s", "k", "of two"]).ok();

    // An incremental backup.
    run(&["dt", "counter", "add", "hits", "page", "1"]);
    dev.kv(&["set", "b", "key 9", "changed"]).ok();
    dev.kv(&["delete", "b", "key 10"]).ok();
    backup(&dev, &["create", copies]);
    assert!(rondel(["backup", "verify", copies]).ok().contains("all backups are intact: 2"));
    let (after, more) = (objects(&dev, "b"), objects(&dev, "more"));
    assert_eq!((after.len(), more.len()), (2_998, 20_000));
    let listed = json(&rondel(["backup", "list", copies, "--format", "json"]).ok());
    let first = listed["copies"][0]["name"].as_str().unwrap();

    // Restore into a new cluster of another size.
    let new = Dev::start(1);
    let tried = backup(&new, &["restore", copies, "--dry-run"]);
    assert!(tried.contains("would be restored: access/role/ann"), "{tried}");
    assert!(objects(&new, "b").is_empty());
    backup(&new, &["restore", copies]);
    are_the_same(&objects(&new, "b"), &after);
    are_the_same(&objects(&new, "more"), &more);
    let counter = |cluster: &Dev| {
        let dir = cluster.dir();
        rondel(["dt", "counter", "get", "hits", "page", "--dir", dir.to_str().unwrap()]).ok()
    };
    assert_eq!(counter(&new).trim(), "4");
    assert_eq!(new.kv(&["get", "--type", "short", "s", "k"]).ok().trim_end(), "of two");

    // A repeated restore changes nothing. Then restore the first backup.
    backup(&new, &["restore", copies]);
    are_the_same(&objects(&new, "b"), &after);
    assert_eq!(counter(&new).trim(), "4");
    new.kv(&["set", "b", "key 1", "newer"]).ok();
    new.kv(&["delete", "b", "key 2"]).ok();
    backup(&new, &["restore", copies, "--bucket", "b"]);
    let mut newer = after;
    newer.insert("\"key 1\"".into(), vec!["\"newer\"".into()]);
    are_the_same(&objects(&new, "b"), &newer);
    backup(&new, &["restore", copies, "--bucket", "b", "--at", first, "--replace"]);
    are_the_same(&objects(&new, "b"), &before);
    assert_eq!(counter(&new).trim(), "4", "other buckets stay as they are");

    // The backup job goes on in the new cluster. It begins a new chain.
    assert!(backup(&new, &["create", copies]).contains(": full"));
    assert!(backup(&new, &["create", copies]).contains(": incremental"));
    let (dir, last) = (new.dir(), json(&rondel(["backup", "list", copies, "--format", "json"]).ok()));
    let last_of_lost = last["copies"][1]["name"].as_str().unwrap();
    let restore = ["backup", "restore", copies, "--dir", dir.to_str().unwrap()];
    rondel(restore).fails(1, &["a different cluster", &format!("--at {last_of_lost}")]);
}

#[test]
fn a_restore_changes_only_what_is_selected_and_fails_if_that_is_nothing() {
    let dev = Dev::start(1);
    dev.load("b", 3);
    let folder = dev.scratch("backups");
    let (folder, dir) = (folder.to_str().unwrap(), dev.dir());
    backup(&dev, &["create", folder]);
    dev.kv(&["erase", "b", "--all"]).ok();
    let restore = |flags: &[&str]| {
        rondel([&["backup", "restore", folder, "--dir", dir.to_str().unwrap()], flags].concat())
    };
    restore(&["--bucket", "c"]).fails(4, &["has no bucket `c`"]);
    restore(&["--type", "t"]).fails(4, &["has no bucket type `t`"]);
    restore(&["--bucket", "b", "--key", "key"]).fails(4, &["has no key `key` in the bucket `b`"]);
    assert!(objects(&dev, "b").is_empty());
    restore(&["--bucket", "b", "--key", "key 1"]).ok();
    assert_eq!(dev.kv(&["list", "b"]).ok(), "key 1\n");
    assert!(backup(&dev, &["create", folder]).contains("incremental since"));
}

#[test]
fn a_backup_names_the_bucket_whose_only_replica_is_down_and_keeps_the_others() {
    let dev = Dev::start(3);
    let dir = dev.dir();
    let run = |words: &[&str]| rondel([words, &["--dir", dir.to_str().unwrap()]].concat());
    run(&["bucket-type", "create", "cache", "n_val=1", "--activate"]).ok();
    dev.load("orders", 50);
    let (cached, folder) = (dev.scratch("cached"), dev.scratch("backups"));
    let records = (0..50).map(|key| format!(r#"{{"bucket":"b","key":"{key}","value":"v"}}"#));
    fs::write(&cached, records.collect::<Vec<_>>().join("\n")).unwrap();
    dev.kv(&["import", cached.to_str().unwrap(), "--type", "cache"]).ok();
    dev.steer("kill", "node3").ok();
    let (folder, gap) = (folder.to_str().unwrap(), "what node3 held of the bucket type cache");
    run(&["backup", "create", folder]).fails(5, &[gap]);
    assert!(rondel(["backup", "list", folder]).ok().contains(gap));
    assert!(rondel(["backup", "verify", folder]).ok().contains(gap));
    dev.kv(&["delete", "orders", "key 1"]).ok();
    run(&["backup", "restore", folder, "--bucket", "orders"]).ok();
    assert_eq!(objects(&dev, "orders").len(), 50);
    run(&["backup", "restore", folder, "--type", "cache", "--key", "x", "--bucket", "b"]).fails(4, &[gap]);

    dev.steer("start", "node3").ok();
    dev.settle();
    assert!(run(&["backup", "create", folder]).ok().contains(": full, 100 rows"));
}

#[test]
fn a_restored_type_brings_its_hook_and_a_type_with_another_datatype_is_refused() {
    let [old, new] = [1, 1].map(Dev::start);
    let script = old.scratch("hook.js");
    fs::write(&script, "(object) => object").unwrap();
    let hook = run_in(&old, &["hook", "upload", script.to_str().unwrap()]).ok();
    run_in(&old, &["bucket-type", "create", "people", &format!("precommit={}", hook.trim()), "--activate"])
        .ok();
    run_in(&old, &["bucket-type", "create", "counters", "datatype=counter", "--activate"]).ok();
    run_in(&old, &["dt", "counter", "add", "hits", "page", "1"]).ok();
    let folder = old.scratch("backups");
    let folder = folder.to_str().unwrap();
    backup(&old, &["create", folder]);

    assert!(backup(&new, &["restore", folder, "--type", "people"]).contains(&format!("restored: {hook}")));
    new.kv(&["put", "--type", "people", "b", "bob", "2"]).ok();

    run_in(&new, &["bucket-type", "create", "counters", "datatype=set", "--activate"]).ok();
    run_in(&new, &["backup", "restore", folder]).fails(1, &["`counters` has another datatype"]);
}

#[test]
fn successive_restores_revive_no_credential_and_lower_no_token() {
    let clusters = [Dev::with_s3(1, &[]), Dev::start(1), Dev::start(1)];
    let source = &clusters[0];
    let (key, _) = source.s3_key();
    run_in(source, &["bucket-type", "create", "strong", "consistent=true", "--activate"]).ok();
    let folder = source.scratch("backups");
    let folder = folder.to_str().unwrap();
    backup(source, &["create", folder]);

    let mut last_token = 0;
    for dev in &clusters {
        let next_token = || {
            let written =
                json(&dev.kv(&["set", "--type", "strong", "locks", "leader", "me", "--format", "json"]).ok());
            written["token"].to_string().trim_matches('"').parse::<u64>().unwrap()
        };
        backup(dev, &["restore", folder]);
        assert!(next_token() > last_token);

        run_in(dev, &["security", "del-key", &key]).ok();
        let report = json(&backup(dev, &["restore", folder, "--replace", "--format", "json"]));
        assert_eq!(report["revoked"], serde_json::json!([format!("access/key/{key}")]));
        assert!(backup(dev, &["restore", folder, "--revive-users"]).contains("restored: access/key/"));

        // A split puts this cluster's partition versions, and so its tokens, ahead of a new cluster's.
        for words in [&["partitions", "128"][..], &["plan"], &["commit"]] {
            dev.members(words).ok();
        }
        last_token = next_token();
    }
}

#[test]
fn a_restore_warns_where_it_can_leave_half_a_transaction() {
    let dev = Dev::with(1, &["cluster.replicas=1"]);
    let folder = dev.scratch("copies");
    let copies = folder.to_str().unwrap();
    run_in(&dev, &["bucket-type", "create", "bank", "consistent=true", "--activate"]).ok();
    dev.kv(&["put", "--type", "bank", "accounts", "ada", "100"]).ok();
    dev.kv(&["put", "carts", "ada", "eggs"]).ok();
    backup(&dev, &["create", copies]);
    assert!(!backup(&dev, &["restore", copies]).contains("transaction"));

    let transfer = br#"{"items":[{"op":"delete","type":"bank","bucket":"accounts","key":"ada"},
        {"op":"put","type":"bank","bucket":"accounts","key":"bob","value":"100"}]}"#;
    let mut http = Http::connect(&dev.address("node1", "http"));
    assert_eq!(http.ask("POST", "/transaction", &["Content-Type: application/json"], transfer).status, 200);
    backup(&dev, &["create", copies]);

    let new = Dev::with(1, &["cluster.replicas=1"]);
    let restore = |flags: &[&str]| backup(&new, &[&["restore", copies], flags].concat());
    assert!(
        restore(&["--dry-run", "--type", "bank", "--bucket", "accounts"]).contains("outside the selection")
    );
    assert!(!restore(&[]).contains("transaction"));
    assert_eq!(new.kv(&["list", "--type", "bank", "accounts"]).ok().trim(), "bob");

    assert!(restore(&[]).contains("half a transaction: any consistent keys that the cluster has"));
    assert!(restore(&["--replace"]).contains("half a transaction: consistent keys that the backup lacks"));
    assert!(!restore(&["--bucket", "carts"]).contains("transaction"));
}

#[test]
fn a_generated_key_encrypts_a_backup_that_stays_readable_after_a_second_key_is_added() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let keys = path("backup.keys");
    let backups = path("backups");
    let node = Node::start(&folder.path().join("data"), &[]);
    node.serves();

    assert!(rondel(["backup", "key", "generate", &keys]).ok().contains("--key-file"));
    rondel(["backup", "create", &backups, "--key-file", &keys, "--admin", node.admin()]).ok();
    rondel(["backup", "verify", &backups]).fails(1, &["needs the key"]);

    let second = json(&rondel(["backup", "key", "generate", &keys, "--format", "json"]).ok());
    assert_eq!(second["keys"], 2);
    rondel(["backup", "verify", &backups, "--key-file", &keys]).ok();
}
