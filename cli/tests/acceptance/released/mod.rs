//! On-disk compatibility: the current build reads the data of released builds.
//!
//! Each archive holds a cluster directory (`c/`) and its expected contents (`expect.json`). For each key of the bucket
//! `old`, that is the SHA-256 of its values, or none if it was deleted. They include siblings and a value of 3 MiB.
//! `c30bbff.tar.zst` has three nodes, with hints for one that was killed and with unflushed logs. `f49355a.tar.zst` has
//! four, killed during ownership handoff to the fourth; its CRDTs, indexes, properties and objects of other bucket
//! types are listed by HTTP path. `cfab08f.tar.zst` has the same kinds of data, and also a user, a quota, the cluster's
//! CA (`ca.pem`), and a backup directory (`backup/`) whose restore must give `expect-backup.json`. Its two files list
//! equal siblings once. `1249768.tar.zst` is like it, but compressed and with 128 partitions. It adds consistent and placed
//! keys, a search index, a commit hook and a versioned S3 bucket. `e978518.tar.zst` adds patches, keys that transactions
//! wrote, a feed with a backlog, and an encrypted S3 bucket with locked versions. `e5449c5.tar.zst` is in sorted runs, and
//! adds a count that atomic adds wrote, and a DynamoDB table with a stream, a global index and a local one.
//! `0e67a07.tar.zst` is finalized, and adds the fences of retried writes, an item of 90 kB that patches wrote, and 1,100
//! buckets, of which its files list every twentieth.

mod invocations;

use crate::{
    dynamodb::TableClient,
    harness::{Client, Dev, Ended, Http, eventually, finds, json, rondel},
    s3_client::{S3, elements},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest::{SHA256, digest};
use rondel_proto::riak::messages::RpbGetReq;
use serde::Deserialize;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    sync::Mutex,
};

const C30BBFF: &[u8] = include_bytes!("c30bbff.tar.zst");
const F49355A: &[u8] = include_bytes!("f49355a.tar.zst");
const CFAB08F: &[u8] = include_bytes!("cfab08f.tar.zst");
const R1249768: &[u8] = include_bytes!("1249768.tar.zst");
const E978518: &[u8] = include_bytes!("e978518.tar.zst");
const E5449C5: &[u8] = include_bytes!("e5449c5.tar.zst");
const R0E67A07: &[u8] = include_bytes!("0e67a07.tar.zst");

/// The clusters of four nodes have the same ports, so their tests take turns. A poisoned lock is held all the same.
static SHARED_PORTS: Mutex<()> = Mutex::new(());

/// The hashes of each key's values, sorted.
type Values = BTreeMap<String, Vec<String>>;

/// The expected contents of a cluster. All maps but `values` are keyed by HTTP path.
#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct Expected {
    values: Values,
    types: BTreeMap<String, Value>,
    index: BTreeMap<String, BTreeSet<String>>,
    props: BTreeMap<String, BTreeMap<String, Value>>,
    plain: BTreeMap<String, String>,
    gone: Vec<String>,
    login: Option<Login>,
    /// The keys that each query finds.
    #[serde(default)]
    search: BTreeMap<String, BTreeSet<String>>,
    /// Values that a commit hook refuses.
    #[serde(default)]
    refused: BTreeMap<String, String>,
    s3: Option<S3Bucket>,
    vault: Option<LockedBucket>,
    feed: Option<FeedBacklog>,
    table: Option<DynamoTable>,
}

/// A table that the access key of [`S3Bucket`] may read. Each of its indexes lists every item.
#[derive(Deserialize)]
struct DynamoTable {
    name: String,
    indexes: Vec<String>,
    items: Vec<Value>,
}

/// An encrypted bucket with object lock, which the access key of [`S3Bucket`] owns.
#[derive(Deserialize)]
struct LockedBucket {
    bucket: String,
    /// Each version's key, id and SHA-256.
    versions: Vec<(String, String, String)>,
    /// The key and id of each version that can't be deleted.
    locked: Vec<(String, String)>,
}

/// A feed, and the keys that it has yet to deliver.
#[derive(Deserialize)]
struct FeedBacklog {
    name: String,
    pending: BTreeSet<String>,
}

/// A versioned bucket, and an access key that may read it.
#[derive(Deserialize)]
struct S3Bucket {
    access_key: String,
    secret_key: String,
    bucket: String,
    /// Each version's key, id and SHA-256.
    versions: Vec<(String, String, String)>,
    /// The keys that are not deleted.
    listing: Vec<String>,
}

/// A user, and the one object that the user may read.
#[derive(Deserialize)]
struct Login {
    user: String,
    password: String,
    may_read: String,
}

#[test]
fn a_cluster_of_a_released_build_opens_whole_and_grows() {
    let mut expected = Values::new();
    let mut dev = Dev::of_old(3, |dir| expected = serde_json::from_slice(&unpack(C30BBFF, dir)).unwrap());
    assert_eq!(expected.len(), 4001);
    read_all(&dev, "node1", &expected);
    // Its rows have no digests until they are written anew.
    eventually("owners that have all been compared", || {
        let status = rondel(["repair", "status", "--format", "json", "--dir", dev.dir().to_str()?]).ok();
        let members = json(&status)["members"].take();
        let mut partitions = members.as_array()?.iter().flat_map(|member| member["partitions"].as_array());
        partitions.all(|all| all.iter().all(|one| one["alike_ms"].is_u64())).then_some(())
    });

    dev.steer("kill", "node2").ok();
    read_all(&dev, "node3", &expected);
    dev.steer("start", "node2").ok();
    dev.settle();
    read_all(&dev, "node2", &expected);

    dev.add();
    dev.settle();
    read_all(&dev, "node4", &expected);
    restart_once_converted(&mut dev);
    dev.steer("kill", "node1").ok();
    read_all(&dev, "node4", &expected);
}

#[test]
fn a_released_cluster_with_a_move_under_way_has_its_data_types_indexes_and_properties() {
    let _ports = SHARED_PORTS.lock();
    let mut expected = Expected::default();
    let mut dev = Dev::of_old(4, |dir| expected = serde_json::from_slice(&unpack(F49355A, dir)).unwrap());
    let Expected { values, types, index, gone, .. } = &expected;
    assert_eq!((values.len(), types.len(), index.len(), gone.len()), (4001, 195, 3, 2));
    dev.settle();
    assert_contents(&dev, "node4", &expected, |_| ());
    restart_once_converted(&mut dev);
    assert_contents(&dev, "node1", &expected, |_| ());
}

#[test]
fn a_cluster_of_cfab08f_opens_with_its_data_users_and_certificates() {
    let _ports = SHARED_PORTS.lock();
    let mut expected = Expected::default();
    let mut dev = Dev::of_old(4, |dir| expected = serde_json::from_slice(&unpack(CFAB08F, dir)).unwrap());
    assert_eq!((expected.values.len(), expected.types.len(), expected.index.len()), (4002, 196, 3));
    dev.settle();
    assert_contents(&dev, "node4", &expected, Vec::dedup);
    restart_once_converted(&mut dev);
    assert_contents(&dev, "node1", &expected, Vec::dedup);
    assert_has_quota(&dev);

    assert_no_warning(rondel(["lock", "--dir", dev.dir().to_str().unwrap(), "job", "--", "true"]));
    assert_login(&dev, &expected.login.unwrap(), &fs::read_to_string(dev.scratch("ca.pem")).unwrap());
}

#[test]
fn a_cluster_of_1249768_opens_with_the_data_of_every_service() {
    let _ports = SHARED_PORTS.lock();
    let mut expected = Expected::default();
    let mut dev = Dev::of_old(4, |dir| expected = serde_json::from_slice(&unpack(R1249768, dir)).unwrap());
    assert_eq!((expected.values.len(), expected.types.len(), expected.plain.len()), (4002, 196, 304));
    assert_eq!((expected.search.len(), expected.refused.len(), expected.s3.is_some()), (1, 1, true));

    dev.settle();
    assert_contents(&dev, "node4", &expected, Vec::dedup);
    restart_once_converted(&mut dev);
    assert_contents(&dev, "node1", &expected, Vec::dedup);
    assert_has_quota(&dev);
    assert_login(&dev, &expected.login.unwrap(), &fs::read_to_string(dev.scratch("ca.pem")).unwrap());
}

#[test]
fn a_cluster_of_e978518_opens_with_its_locks_and_the_backlog_of_its_feed() {
    let _ports = SHARED_PORTS.lock();
    let mut expected = Expected::default();
    let mut dev = Dev::of_old(4, |dir| expected = serde_json::from_slice(&unpack(E978518, dir)).unwrap());
    assert_eq!((expected.plain.len(), expected.vault.as_ref().unwrap().versions.len()), (344, 202));

    dev.settle();
    assert_contents(&dev, "node4", &expected, Vec::dedup);
    restart_once_converted(&mut dev);
    assert_contents(&dev, "node1", &expected, Vec::dedup);
    assert_has_quota(&dev);
    assert_feed_backlog(&dev, &expected.feed.unwrap());
    assert_login(&dev, &expected.login.unwrap(), &fs::read_to_string(dev.scratch("ca.pem")).unwrap());
}

#[test]
fn a_cluster_of_e5449c5_has_its_table_and_all_else_before_and_after_it_is_finalized() {
    let _ports = SHARED_PORTS.lock();
    let mut expected = Expected::default();
    let mut dev = Dev::of_old(4, |dir| expected = serde_json::from_slice(&unpack(E5449C5, dir)).unwrap());
    assert_eq!((expected.plain.len(), expected.table.as_ref().unwrap().items.len()), (345, 119));

    dev.settle();
    assert_contents(&dev, "node4", &expected, Vec::dedup);
    finalize(&dev);
    dev.cut_power();
    dev.start_again();
    dev.settle();

    assert_eq!(dev.status()["cluster"]["finalized"], true);
    assert_contents(&dev, "node1", &expected, Vec::dedup);
    assert_has_quota(&dev);
    assert_feed_backlog(&dev, &expected.feed.unwrap());
    assert_login(&dev, &expected.login.unwrap(), &fs::read_to_string(dev.scratch("ca.pem")).unwrap());
}

#[test]
fn a_cluster_of_0e67a07_opens_finalized_with_its_patched_item_and_all_buckets() {
    let _ports = SHARED_PORTS.lock();
    let mut expected = Expected::default();
    let dev = Dev::of_old(4, |dir| expected = serde_json::from_slice(&unpack(R0E67A07, dir)).unwrap());
    assert_eq!((expected.plain.len(), expected.table.as_ref().unwrap().items.len()), (440, 120));

    dev.settle();
    assert_eq!(dev.status()["cluster"]["finalized"], true);
    assert_contents(&dev, "node4", &expected, Vec::dedup);
    assert_lists_user_buckets(&dev);
    assert_has_quota(&dev);
    assert_feed_backlog(&dev, &expected.feed.unwrap());
    assert_login(&dev, &expected.login.unwrap(), &fs::read_to_string(dev.scratch("ca.pem")).unwrap());
}

#[test]
fn a_backup_of_cfab08f_verifies_and_restores() {
    assert_restores(&Dev::start(3), CFAB08F);
}

#[test]
fn a_backup_of_1249768_verifies_and_restores() {
    assert_restores(&Dev::with_s3(3, &[]), R1249768);
}

#[test]
fn a_backup_of_e978518_verifies_and_restores() {
    assert_restores(&Dev::with_s3(3, &[]), E978518);
}

#[test]
fn a_backup_of_e5449c5_verifies_and_restores() {
    assert_restores(&Dev::with_flags(3, &["--s3", "--dynamodb"], &[], Vec::new()), E5449C5);
}

#[test]
fn a_backup_of_0e67a07_verifies_and_restores() {
    assert_restores(&Dev::with_flags(3, &["--s3", "--dynamodb"], &[], Vec::new()), R0E67A07);
}

/// Finalizes the upgrade as an operator does, when the doctor asks for it.
#[track_caller]
fn finalize(dev: &Dev) {
    let dir = dev.dir();
    let at = ["--dir", dir.to_str().unwrap()];
    let finalize = || rondel(["cluster", "finalize", "--format", "json"].iter().chain(&at));
    let gauge_is = |value: u8| {
        let metrics = Http::connect(&dev.address("node1", "admin")).get("/metrics").text();
        metrics.contains(&format!("\nrondel_cluster_finalized {value}\n")).then_some(())
    };
    finds(&at, "not-finalized", &["`rondel cluster finalize`"]);
    finds(&[at[0], at[1], "--upgrade"], "upgrade-dynamodb", &["stricter rules"]);
    assert!(gauge_is(0).is_some());

    let first = finalize().warns(&["rules out a downgrade to release 0.1.5", "format 12"]);
    assert_eq!(json(&first), json!({ "finalized": true, "changed": true }));
    assert_eq!(json(&assert_no_warning(finalize())), json!({ "finalized": true, "changed": false }));

    eventually("the gauge of a finalized cluster", || gauge_is(1));
    let advice = rondel(["doctor", "--upgrade"].iter().chain(&at)).out;
    assert!(!advice.contains("finalize") && !advice.contains("stricter"), "{advice}");
}

/// Returns the output of a command that has succeeded, and has not ruled out a downgrade.
#[track_caller]
fn assert_no_warning(ended: Ended) -> String {
    assert!(!ended.err.contains("downgrade"), "{ended:?}");
    ended.ok()
}

/// Restores the backup in an archive into a new cluster, and checks the cluster's contents.
fn assert_restores(dev: &Dev, archive: &[u8]) {
    let unpacked = dev.scratch("released");
    tar::Archive::new(zstd::Decoder::new(archive).unwrap()).unpack(&unpacked).unwrap();
    let expected =
        |name: &str| serde_json::from_slice::<Expected>(&fs::read(unpacked.join(name)).unwrap()).unwrap();
    let (restored, login) = (expected("expect-backup.json"), expected("expect.json").login.unwrap());
    assert_eq!((restored.values.len(), restored.types.len(), restored.index.len()), (3002, 196, 3));
    let backup = unpacked.join("backup");
    let backup = backup.to_str().unwrap();
    assert!(rondel(["backup", "verify", backup]).ok().contains("all backups are intact: 2"));
    run(dev, &["backup", "restore", backup]);
    assert_contents(dev, "node2", &restored, Vec::dedup);
    assert_has_quota(dev);
    assert_rewinds(dev, backup);
    assert_contents(dev, "node2", &restored, Vec::dedup);
    run(dev, &["security", "enable"]);
    assert_login(dev, &login, &run(dev, &["security", "ca"]));
}

/// Compares the two backups in a directory, damages the cluster that was restored from it, and rewinds that.
fn assert_rewinds(dev: &Dev, backup: &str) {
    let listed = json(&rondel(["backup", "list", backup, "--format", "json"]).ok());
    let [full, last] = [0, 1].map(|index| listed["copies"][index]["name"].as_str().unwrap());
    let diff = json(&rondel(["backup", "diff", backup, "--from", full, "--keys", "--format", "json"]).ok());
    let is_stored =
        |key: &&Value| key["type"] == "default" && key["change"] != "removed" && key["key"].is_string();
    let changed = diff["keys"].as_array().unwrap().iter().find(is_stored).unwrap();
    let [bucket, key] = ["bucket", "key"].map(|field| changed[field].as_str().unwrap());

    dev.kv(&["set", bucket, key, "bad"]).ok();
    dev.kv(&["set", bucket, "junk", "bad"]).ok();
    let plan = dev.scratch("plan");
    let plan = plan.to_str().unwrap();
    let flags = ["--bucket", bucket, "--to", last, "--plan", plan, "--format", "json"];
    let planned = json(&run(dev, &[&["backup", "rewind", backup], &flags[..]].concat()));
    assert_eq!(["revert", "recreate", "delete"].map(|change| planned[change].as_u64()), [1, 0, 1].map(Some));
    run(dev, &["backup", "apply", plan]);
}

/// Waits until three nodes have converted their data files, unasked, and restarts the cluster on the new files.
#[track_caller]
fn restart_once_converted(dev: &mut Dev) {
    let is_converted = |name: &str| dev.log(name).contains("all data files have sorted runs");
    eventually("converted data files", || {
        ["node1", "node2", "node3"].into_iter().all(is_converted).then_some(())
    });

    dev.interrupt();
    dev.start_again_with("store.runs=off");
    dev.settle();
    assert!(dev.log("node1").contains("store.runs has no effect"));
}

/// Checks all but the login through one node.
#[track_caller]
fn assert_contents(dev: &Dev, name: &str, expected: &Expected, normalize: fn(&mut Vec<String>)) {
    let Expected { values, types, index, props, plain, gone, .. } = expected;
    read_all_with(dev, name, values, normalize);
    let mut http = Http::connect(&dev.address(name, "http"));
    for (path, value) in types {
        assert_eq!(json(&http.get(path).text())["value"], *value, "{path} at {name}");
        // `f49355a` had no index of data types.
        let (bucket, key) = path.split_once("/datatypes/").expect("the path of a data type");
        let found = json(&http.get(&format!("{bucket}/index/$key/{key}")).text())["keys"].take();
        assert_eq!(found.as_array().map(Vec::len), Some(1), "{path} at {name}: {found}");
    }
    for (path, keys) in index {
        let found = json(&http.get(path).text())["keys"].take();
        assert_eq!(serde_json::from_value::<BTreeSet<String>>(found).unwrap(), *keys, "{path} at {name}");
    }
    for (path, expected) in props {
        let props = json(&http.get(path).text())["props"].take();
        expected.iter().for_each(|(key, value)| assert_eq!(props[key], *value, "{key} of {path}"));
    }
    for (path, text) in plain {
        assert_eq!(http.get(path).text(), *text, "{path} at {name}");
    }
    for path in gone {
        assert_eq!(http.get(path).status, 404, "{path} at {name}");
    }

    for (path, value) in &expected.refused {
        let refusal = http.ask("PUT", path, &["Content-Type: text/plain"], value.as_bytes());
        assert_eq!((refusal.status, http.get(path).status), (403, 404), "{path}: {}", refusal.text());
    }
    for (path, keys) in &expected.search {
        // Nodes index in the background.
        eventually(path, || (search(&mut http, path)? == *keys).then_some(()));
    }
    if let Some(bucket) = &expected.s3 {
        let client =
            S3::new(&dev.address(name, "s3"), (bucket.access_key.clone(), bucket.secret_key.clone()));
        assert_s3_bucket(&client, bucket);
        expected.vault.iter().for_each(|vault| assert_locked_bucket(&client, vault));
    }
    if let Some((table, owner)) = expected.table.as_ref().zip(expected.s3.as_ref()) {
        let client = TableClient {
            address: dev.address(name, "dynamodb"),
            key_id: owner.access_key.clone(),
            secret: owner.secret_key.clone(),
        };
        assert_table(&client, table);
    }
}

#[track_caller]
fn assert_table(client: &TableClient, expected: &DynamoTable) {
    let DynamoTable { name, indexes, items } = expected;
    let scan = |request: Value| client.ok("Scan", request)["Items"].as_array().unwrap().clone();
    let found = scan(json!({ "TableName": name, "ConsistentRead": true }));
    assert_eq!(found.len(), items.len());
    items.iter().for_each(|item| assert!(found.contains(item), "{item}"));

    let keys = |items: &[Value]| {
        let mut keys: Vec<_> =
            items.iter().map(|item| format!("{} {}", item["customer"], item["id"])).collect();
        keys.sort();
        keys
    };
    for index in indexes {
        // Nodes update a global index in the background.
        let listed = || keys(&scan(json!({ "TableName": name, "IndexName": index })));
        eventually(index, || (listed() == keys(items)).then_some(()));
    }

    let description = client.ok("DescribeTable", json!({ "TableName": name }));
    assert_eq!(description["Table"]["StreamSpecification"]["StreamEnabled"], true);
}

#[track_caller]
fn assert_feed_backlog(dev: &Dev, FeedBacklog { name, pending }: &FeedBacklog) {
    let mut delivered = BTreeSet::new();
    eventually("the feed's backlog", || {
        let lines = run(dev, &["feed", "read", name, "--idle", "1s"]);
        delivered.extend(lines.lines().map(|line| line.split('\t').nth(1).unwrap().to_owned()));
        delivered.is_superset(pending).then_some(())
    });
}

/// Returns the keys that a query finds, unless it fails.
fn search(http: &mut Http, path: &str) -> Option<BTreeSet<String>> {
    let found: Value = serde_json::from_slice(&http.get(path).body).ok()?;
    found["response"]["docs"]
        .as_array()?
        .iter()
        .map(|hit| hit["_yz_rk"].as_str().map(str::to_owned))
        .collect()
}

#[track_caller]
fn assert_s3_bucket(client: &S3, expected: &S3Bucket) {
    let S3Bucket { bucket, versions, listing, .. } = expected;
    assert_versions(client, bucket, versions);
    assert_eq!(elements(&client.get(&format!("/{bucket}?list-type=2")), "Key"), *listing);
}

#[track_caller]
fn assert_locked_bucket(client: &S3, expected: &LockedBucket) {
    let LockedBucket { bucket, versions, locked } = expected;
    for (key, id) in locked {
        let refusal = client.send("DELETE", &format!("/{bucket}/{key}?versionId={id}"), &[], b"");
        assert_eq!(refusal.status, 403, "{key}: {}", refusal.text());
    }
    assert_versions(client, bucket, versions);
}

#[track_caller]
fn assert_versions(client: &S3, bucket: &str, versions: &[(String, String, String)]) {
    for (key, id, sha256) in versions {
        let path = utf8_percent_encode(key, NON_ALPHANUMERIC).to_string().replace("%2F", "/");
        let version = client.get(&format!("/{bucket}/{path}?versionId={id}"));
        assert_eq!((version.status, &hash(&version.body)), (200, sha256), "{key}, version {id}");
    }
    assert_eq!(elements(&client.get(&format!("/{bucket}?versions")), "Version").len(), versions.len());
}

#[track_caller]
fn assert_lists_user_buckets(dev: &Dev) {
    let listing = json(&Http::connect(&dev.address("node1", "http")).get("/buckets?buckets=true").text());
    let names = listing["buckets"].as_array().unwrap().iter().map(|name| name.as_str().unwrap());
    assert_eq!(names.filter(|name| name.starts_with("user")).count(), 1100);
}

#[track_caller]
fn assert_has_quota(dev: &Dev) {
    let quotas = run(dev, &["quota", "list"]);
    assert!(quotas.contains("default/people") && quotas.contains("of 5,000"), "{quotas}");
}

/// Checks over TLS that the user's password and grants are in force.
#[track_caller]
fn assert_login(dev: &Dev, login: &Login, authority: &str) {
    run(dev, &["security", "close", "--anyway"]);
    let status = |password: &str, path: &str| {
        let credentials = BASE64_STANDARD.encode(format!("{}:{password}", login.user));
        let mut http = Http::secure(&dev.address("node1", "http"), authority);
        http.ask("GET", path, &[&format!("Authorization: Basic {credentials}")], b"").status
    };
    assert_eq!(status(&login.password, &login.may_read), 200);
    assert_eq!(status(&login.password, "/buckets/old/keys/k2"), 403);
    assert_eq!(status("wrong", &login.may_read), 401);
}

#[track_caller]
fn run(dev: &Dev, words: &[&str]) -> String {
    let dir = dev.dir();
    rondel(words.iter().copied().chain(["--dir", dir.to_str().unwrap()])).ok()
}

/// Puts the cluster into this folder, and gives what it has to hold.
fn unpack(archive: &[u8], dir: &Path) -> Vec<u8> {
    let above = dir.parent().unwrap();
    tar::Archive::new(zstd::Decoder::new(archive).unwrap()).unpack(above).unwrap();
    fs::rename(above.join("c"), dir).unwrap();
    fs::read(above.join("expect.json")).unwrap()
}

/// Reads every key at one node.
#[track_caller]
fn read_all(dev: &Dev, name: &str, expected: &Values) {
    read_all_with(dev, name, expected, |_| ());
}

/// The same, with each key's sorted hashes passed through `normalize`.
#[track_caller]
fn read_all_with(dev: &Dev, name: &str, expected: &Values, normalize: fn(&mut Vec<String>)) {
    let mut client = Client::connect(&dev.address(name, "pb"));
    let mut hashes = |key: &String| {
        let request = RpbGetReq { bucket: "old".into(), key: key.clone().into(), ..RpbGetReq::default() };
        let mut hashes = client.get(&request).content.iter().map(|one| hash(&one.value)).collect::<Vec<_>>();
        hashes.sort_unstable();
        normalize(&mut hashes);
        hashes
    };
    let found = expected.keys().map(|key| (key.clone(), hashes(key))).collect::<Values>();
    let wrong = found.iter().filter(|(key, hashes)| expected[*key] != **hashes).collect::<Vec<_>>();
    assert!(wrong.is_empty(), "{} of {} keys at {name}, such as {:?}", wrong.len(), found.len(), wrong[0]);
}

fn hash(value: &[u8]) -> String {
    digest(&SHA256, value).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}
