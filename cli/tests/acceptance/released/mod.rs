//! On-disk compatibility: the current build reads the data of released builds.
//!
//! Each archive holds a cluster directory (`c/`) and its expected contents (`expect.json`). For each key of the bucket
//! `old`, that is the SHA-256 of its values, or none if it was deleted. They include siblings and a value of 3 MiB.
//! `c30bbff.tar.zst` has three nodes, with hints for one that was killed and with unflushed logs. `f49355a.tar.zst` has
//! four, killed during ownership handoff to the fourth; its CRDTs, indexes, properties and objects of other bucket
//! types are listed by HTTP path. `cfab08f.tar.zst` has the same kinds of data, and also a user, a quota, the cluster's
//! CA (`ca.pem`), and a backup directory (`backup/`) whose restore must give `expect-backup.json`. Its two files list
//! equal siblings once.

use crate::harness::{Client, Dev, Http, eventually, json, rondel};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use ring::digest::{SHA256, digest};
use rondel_proto::riak::messages::RpbGetReq;
use serde::Deserialize;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

const C30BBFF: &[u8] = include_bytes!("c30bbff.tar.zst");
const F49355A: &[u8] = include_bytes!("f49355a.tar.zst");
const CFAB08F: &[u8] = include_bytes!("cfab08f.tar.zst");

/// The hashes of each key's values, sorted.
type Values = BTreeMap<String, Vec<String>>;

/// The expected contents of a cluster. All but `values` are keyed by HTTP path.
#[derive(Deserialize, Default)]
struct Expected {
    values: Values,
    types: BTreeMap<String, Value>,
    index: BTreeMap<String, BTreeSet<String>>,
    props: BTreeMap<String, BTreeMap<String, Value>>,
    plain: BTreeMap<String, String>,
    gone: Vec<String>,
    login: Option<Login>,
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
    compress(&mut dev);
    dev.steer("kill", "node1").ok();
    read_all(&dev, "node4", &expected);
}

#[test]
fn a_released_cluster_with_a_move_under_way_has_its_data_types_indexes_and_properties() {
    let mut expected = Expected::default();
    let mut dev = Dev::of_old(4, |dir| expected = serde_json::from_slice(&unpack(F49355A, dir)).unwrap());
    let Expected { values, types, index, gone, .. } = &expected;
    assert_eq!((values.len(), types.len(), index.len(), gone.len()), (4001, 195, 3, 2));
    dev.settle();
    assert_contents(&dev, "node4", &expected, |_| ());
    compress(&mut dev);
    assert_contents(&dev, "node1", &expected, |_| ());
}

#[test]
fn a_cluster_of_cfab08f_opens_with_its_data_users_and_certificates() {
    let mut expected = Expected::default();
    let mut dev = Dev::of_old(4, |dir| expected = serde_json::from_slice(&unpack(CFAB08F, dir)).unwrap());
    assert_eq!((expected.values.len(), expected.types.len(), expected.index.len()), (4002, 196, 3));
    dev.settle();
    assert_contents(&dev, "node4", &expected, Vec::dedup);
    compress(&mut dev);
    assert_contents(&dev, "node1", &expected, Vec::dedup);
    assert_has_quota(&dev);
    assert_login(&dev, &expected.login.unwrap(), &fs::read_to_string(dev.scratch("ca.pem")).unwrap());
}

#[test]
fn a_backup_of_cfab08f_verifies_and_restores() {
    let dev = Dev::start(3);
    let unpacked = dev.scratch("released");
    tar::Archive::new(zstd::Decoder::new(CFAB08F).unwrap()).unpack(&unpacked).unwrap();
    let expected =
        |name: &str| serde_json::from_slice::<Expected>(&fs::read(unpacked.join(name)).unwrap()).unwrap();
    let (restored, login) = (expected("expect-backup.json"), expected("expect.json").login.unwrap());
    assert_eq!((restored.values.len(), restored.types.len(), restored.index.len()), (3002, 196, 3));
    let backup = unpacked.join("backup");
    let backup = backup.to_str().unwrap();
    assert!(rondel(["backup", "verify", backup]).ok().contains("all backups are intact: 2"));
    run(&dev, &["backup", "restore", backup]);
    assert_contents(&dev, "node2", &restored, Vec::dedup);
    assert_has_quota(&dev);
    run(&dev, &["security", "enable"]);
    assert_login(&dev, &login, &run(&dev, &["security", "ca"]));
}

/// Restarts the cluster with compression on, and waits until three nodes have converted their data files.
#[track_caller]
fn compress(dev: &mut Dev) {
    let converted = |dev: &Dev| {
        ["node1", "node2", "node3"].map(|name| dev.log(name).contains("all data files are compressed"))
    };
    dev.interrupt();
    assert_eq!(converted(dev), [false; 3]);
    dev.start_again_with("store.compression=on");
    eventually("converted data files", || (converted(dev) == [true; 3]).then_some(()));
    dev.settle();
}

/// Checks all objects, data types, indexes and properties through one node.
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
