//! Damaged, replaced or outdated data directories are detected and refused, while the other nodes keep serving.

use crate::alerts::Prometheus;
use crate::harness::{
    Dev, Ended, Node, Running, copy_dir, eventually, finds, free_addresses, member, on_own_file_system,
    rondel, start,
};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

const RECORDS: usize = 200;

/// A fault of a data directory, and the expected message.
type Case = (&'static str, fn(&Path), &'static [&'static str]);

/// The advice to put the original files back.
const PUT_BACK: &str = "if they are lost, start the node under its old name";

const CASES: &[Case] = &[
    ("without its identity", |data| remove(&data.join("identity")), &["`identity` is missing", PUT_BACK]),
    (
        "with a cut identity",
        |data| cut(&data.join("identity")),
        &["identity is corrupt", "it was truncated", PUT_BACK],
    ),
    ("with a strange identity", |data| garble(&data.join("identity")), &["identity is corrupt", PUT_BACK]),
    ("without its count of starts", |data| remove(&data.join("boot")), &["boot is corrupt", "missing"]),
    ("with an emptied count of starts", |data| empty(&data.join("boot")), &["boot is corrupt", PUT_BACK]),
    ("without what was decided", |data| remove(&data.join("decided")), &["decided is missing", PUT_BACK]),
    (
        "with a cut decided file",
        |data| cut(&data.join("decided")),
        &["decided is corrupt", "it was truncated"],
    ),
    ("without its store", |data| remove(&data.join("store")), &["missing or was emptied", PUT_BACK]),
    ("without any rows", |data| rows(data).for_each(|file| remove(&file)), &["missing", PUT_BACK]),
    ("with all rows cut", |data| rows(data).for_each(|file| cut_to_header(&file)), &["is corrupt", PUT_BACK]),
    ("with strange rows only", |data| rows(data).for_each(|file| garble(&file)), &["is corrupt", PUT_BACK]),
    ("with emptied rows", |data| rows(data).for_each(|file| empty(&file)), &["is corrupt", "it is empty"]),
    (
        "with bits of its identity flipped",
        |data| flip_records(&data.join("identity")),
        &["identity is corrupt"],
    ),
    (
        "with bits of its count of starts flipped",
        |data| flip_records(&data.join("boot")),
        &["boot is corrupt"],
    ),
    (
        "with bits of what was decided flipped",
        |data| flip_records(&data.join("decided")),
        &["decided is corrupt"],
    ),
];

#[test]
fn a_directory_that_is_damaged_swapped_or_rolled_back_stays_out_and_says_what_to_do() {
    let mut dev = Dev::start(3);
    load(&dev, "b");
    dev.settle();
    dev.interrupt();
    let (old, whole) = (dev.scratch("old"), dev.scratch("whole"));
    let other_store = dev.scratch("other");
    copy_dir(&dev.data("node2"), &old);
    copy_dir(&dev.data("node3").join("store"), &other_store);
    let other_cluster = other_cluster(&dev);
    dev.start_again();
    // Peers can recognise an older run only after they have heard of the newer one.
    dev.settle();
    // These rows are in the write-ahead log, but not yet in the data files.
    load(&dev, "late");
    dev.settle();
    dev.steer("kill", "node2").ok();
    copy_dir(&dev.data("node2"), &whole);

    let start = || {
        remove(&dev.dir().join("node2/log"));
        dev.steer("start", "node2")
    };
    let replace = |by: &Path| {
        remove(&dev.data("node2"));
        copy_dir(by, &dev.data("node2"));
    };
    for (what, damage, words) in CASES {
        replace(&whole);
        damage(&dev.data("node2"));
        let left = rows(&dev.data("node2")).count();
        // It does not come back by itself.
        start().fails(1, words);
        start().fails(1, words);
        assert_eq!(rows(&dev.data("node2")).count(), left, "{what}: no rows in place of those that are gone");
        assert_eq!(dev.kv(&["get", "b", "key 7"]).ok(), "value 7 of b", "{what}");
    }
    replace(&whole);
    remove(&dev.data("node2").join("store"));
    copy_dir(&other_store, &dev.data("node2").join("store"));
    start().fails(1, &["belongs to another data directory"]);
    replace(&other_cluster);
    start().fails(1, &["belongs to the cluster", "choose an empty directory"]);

    replace(&old);
    // It may serve for a moment, until another member has told it what it knows.
    start();
    eventually("a rolled back node that withdraws", || {
        dev.log("node2").contains("restored from an older copy").then_some(())
    });
    assert_eq!(dev.status_of("node2")["node"]["serving"], false);
    eventually("the others know why", || {
        let knows = |name: &&str| {
            trouble(&dev.status_of(name), "node2")
                .is_some_and(|why| why.contains("restored from an older copy"))
        };
        ["node1", "node2", "node3"].iter().all(knows).then_some(())
    });
    verify(&dev, "b");
    dev.steer("stop", "node2").ok();

    replace(&whole);
    start().ok();
    dev.settle();
    dev.steer("kill", "node1").ok();
    dev.steer("kill", "node3").ok();
    verify(&dev, "b");
    verify(&dev, "late");
}

/// Every fifth row in one node's data files has a flipped bit.
#[test]
fn a_row_with_a_flipped_bit_is_never_shown_and_is_repaired_when_it_is_read() {
    let mut dev = Dev::start(3);
    load(&dev, "b");
    dev.settle();
    dev.interrupt();
    let numbers = (0..RECORDS).step_by(5);
    for number in numbers.clone() {
        let data = dev.data("node2");
        flip_in(runs(&data).chain(logs(&data)), format!("value {number} of b").as_bytes());
    }
    dev.start_again();
    dev.settle();
    for number in numbers {
        let key = format!("key {number}");
        let read = dev.kv_at("node2", &["get", "b", &key, "--r", "1"]);
        assert_eq!(read.ok(), format!("value {number} of b"));
    }
    dev.steer("stop", "node1").ok();
    dev.steer("stop", "node3").ok();
    verify(&dev, "b");
}

/// A fault of one data file, its number, and whether there is anything to set aside.
type LostFile = (&'static str, fn(&Path), u32, bool);

const LOST: &[LostFile] = &[
    ("the first is cut", cut, 0, true),
    ("one is noise", garble, 3, true),
    ("one is empty", empty, 9, true),
    ("the last is gone", remove, 15, false),
];

#[test]
fn a_file_of_rows_that_is_damaged_is_set_aside_and_filled_by_the_other_nodes() {
    let dev = Dev::start(3);
    load(&dev, "b");
    dev.settle();
    let file = |number: u32| dev.data("node2").join(format!("store/rows-{number:03}.redb"));
    for (what, damage, number, is_left) in LOST {
        // A stop flushes the log to the data files, and the next start removes the rows from the log.
        for _ in 0..2 {
            dev.steer("stop", "node2").ok();
            dev.steer("start", "node2").ok();
        }
        dev.settle();
        dev.steer("stop", "node2").ok();
        damage(&file(*number));
        dev.steer("start", "node2").ok();
        verify(&dev, "b");
        let store = eventually("a store that lacks nothing", || {
            let store = dev.status_of("node2")["node"]["store"].clone();
            (store["lacking_ppm"] == 0).then_some(store)
        });
        let name = file(*number).with_added_extension("damaged");
        let aside = store["set_aside"]
            .as_array()
            .is_some_and(|names| names.iter().any(|at| Path::new(at.as_str().unwrap()) == name));
        assert_eq!((aside, name.exists()), (*is_left, *is_left), "{what}: {store}");
        assert!(dev.log("node2").contains("a data file is lost"), "{what}");
    }
    dev.settle();
    dev.steer("kill", "node1").ok();
    dev.steer("kill", "node3").ok();
    verify(&dev, "b");
}

/// A fault of a killed node's write-ahead log.
type LostLog = (&'static str, fn(&Path));

const LOST_LOGS: &[LostLog] = &[
    ("it is gone", |data| remove(&data.join("store/log"))),
    ("bytes of each file have flipped", |data| logs(data).for_each(|log| flip_first_record(&log))),
];

#[test]
fn what_is_lost_with_the_log_is_filled_by_the_other_nodes() {
    let dev = Dev::start(3);
    load(&dev, "b");
    dev.settle();
    for (number, (what, damage)) in LOST_LOGS.iter().enumerate() {
        dev.steer("stop", "node2").ok();
        dev.steer("start", "node2").ok();
        dev.settle();
        // Nothing else on this node has it.
        let late = format!("late {number}");
        load(&dev, &late);
        dev.settle();
        // Damage in the log's last group looks like a torn write. Only a later group proves that it is a loss.
        for key in ["first", "second"] {
            dev.kv(&["put", "later", key, "v", "--dw", "all"]).ok();
        }
        dev.steer("kill", "node2").ok();
        damage(&dev.data("node2"));
        remove(&dev.dir().join("node2/log"));
        dev.steer("start", "node2").ok();
        eventually(what, || dev.log("node2").contains("acknowledged writes are missing").then_some(()));
        [&late, "b"].into_iter().for_each(|bucket| verify(&dev, bucket));

        // The node scans every range at both other owners, which takes minutes on a busy machine. Only a stall is a fault.
        let mut lacking = u64::MAX;
        while lacking > 0 {
            lacking = eventually("progress of the rebuild", || {
                let now = dev.status_of("node2")["node"]["store"]["lacking_ppm"].as_u64()?;
                (now == 0 || now + 100_000 < lacking).then_some(now)
            });
        }
    }
    dev.settle();
    dev.steer("kill", "node1").ok();
    dev.steer("kill", "node3").ok();
    verify(&dev, "b");
    (0..LOST_LOGS.len()).for_each(|number| verify(&dev, &format!("late {number}")));
}

#[test]
fn of_a_node_and_its_copy_everybody_knows_which_is_out_and_why() {
    let dev = Dev::start(3);
    load(&dev, "b");
    dev.settle();
    dev.steer("stop", "node3").ok();
    let copy = dev.scratch("copy");
    copy_dir(&dev.data("node3"), &copy);
    dev.steer("start", "node3").ok();
    dev.settle();

    let [at, bulk_at] = free_addresses();
    let mut elsewhere = start(&copy, &["--cluster", &at, "--bulk", &bulk_at]);
    let told = Running::spawn(&mut elsewhere).ended();
    told.fails(1, &["the cluster knows this node, node3, at 127.0.0.1:", &at, "a node runs once"]);
    assert_eq!(dev.status_of("node3")["node"]["serving"], true);

    // On ports that the system gives it, nothing shows that it is elsewhere. It counts as the later run.
    fs::copy(dev.data("node3").join("boot"), copy.join("boot")).unwrap();
    let clone = Node::start(&copy, &["--name", "copy"]);
    eventually("everybody knows that node3 is out, and why", || {
        let knows = |name: &&str| {
            let status = dev.status_of(name);
            let why = trouble(&status, "node3");
            member(&status, "node3")["state"] == "down"
                && why.is_some_and(|why| why.contains("another process runs on a copy"))
        };
        ["node1", "node2", "node3"].iter().all(knows).then_some(())
    });
    finds(
        &["--admin", &dev.address("node1", "admin")],
        "withdrawn",
        &["node3", "another process runs on a copy"],
    );
    Prometheus::finds(&dev, &["RondelNodeDoesNotServe"]);
    assert!(dev.log("node3").contains("another process runs on a copy of its data directory"));
    let refused = dev.kv_at("node3", &["get", "b", "key 7"]);
    refused.fails(5, &["does not serve", "another process runs on a copy of its data directory"]);
    verify(&dev, "b");

    drop(clone);
    dev.steer("stop", "node3").ok();
    eventually("a run of node3 that counts as later than the copy's", || {
        let started = dev.steer("start", "node3").code == Some(0);
        if !started {
            // The copy counted its starts too.
            dev.steer("stop", "node3");
        }
        started.then_some(())
    });
    dev.settle();
    verify(&dev, "b");
}

#[test]
fn a_node_without_room_refuses_writes_says_so_and_goes_on_reading() {
    let folder = tempfile::tempdir().unwrap();
    let Some(node) = in_little_room(folder.path(), "size=256m", "96MiB") else { return };
    put(&node, "small", &["first"]).ok();
    let (_large, refused) = until_refused(&node);
    refused.fails(5, &["the disk of the node is full", "make room"]);
    assert_eq!(node.status()["node"]["store"]["state"], "disk-full");
    assert_eq!(rondel(["kv", "get", "b", "small", "--hosts", node.pb()]).ok(), "first");
}

/// The file system runs out of inodes after the start, so the second log segment cannot be created.
#[test]
fn a_node_that_can_make_no_more_files_says_so_to_writers_and_serves_readers() {
    let folder = tempfile::tempdir().unwrap();
    let Some(node) = in_little_room(folder.path(), "size=1g,nr_inodes=28", "1MiB") else { return };
    put(&node, "small", &["first"]).ok();
    let (_large, refused) = until_refused(&node);
    refused.fails(5, &["the disk of the node is full", "make room"]);
    assert!(node.log().contains("No space left on device"), "{}", node.log());
    assert_eq!(node.status()["node"]["store"]["state"], "disk-full");
    assert_eq!(rondel(["kv", "get", "b", "small", "--hosts", node.pb()]).ok(), "first");
}

/// A node on a file system of its own; none if this user may not have one.
fn in_little_room(at: &Path, options: &str, reserve: &str) -> Option<Node> {
    let mut command = start(at, &["--set", &format!("store.disk_reserve_bytes={reserve}")]);
    let node = Node::from_command(&mut on_own_file_system(&mut command, at, options)?);
    node.serves();
    Some(node)
}

fn put(node: &Node, key: &str, value: &[&str]) -> Ended {
    rondel([&["kv", "put", "b", key], value, &["--hosts", node.pb()]].concat())
}

/// Writes large values until one is permanently refused, and returns the count and the refusal. A node with a slow disk
/// first asks for retries.
fn until_refused(node: &Node) -> (u32, Ended) {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(6 << 20).unwrap();
    let large = ["--file", file.path().to_str().unwrap()];
    let mut number = 0;
    eventually("a disk that is full", || {
        number += 1;
        let ended = put(node, &format!("large {number}"), &large);
        // The write that meets the full disk waits for room. Its timeout ends on the server or in the client first.
        let for_now = ["overloaded", ": timeout", "no answer from the server"]
            .iter()
            .any(|told| ended.err.contains(told));
        (ended.code != Some(0) && !for_now).then_some((number, ended))
    })
}

/// A data directory of a cluster of its own.
fn other_cluster(dev: &Dev) -> std::path::PathBuf {
    let dir = dev.scratch("other cluster");
    let node = Node::start(&dir, &["--name", "elsewhere"]);
    node.serves();
    node.into_process().ended_by(Signal::SIGTERM).ok();
    dir
}

fn load(dev: &Dev, bucket: &str) {
    dev.load(bucket, RECORDS);
}

#[track_caller]
fn verify(dev: &Dev, bucket: &str) {
    dev.kv(&["import", dev.scratch(bucket).to_str().unwrap(), "--verify", "--r", "1"]).ok();
}

fn trouble<'a>(status: &'a Value, name: &str) -> Option<&'a str> {
    member(status, name)["trouble"].as_str()
}

fn rows(data: &Path) -> impl Iterator<Item = PathBuf> {
    let files =
        fs::read_dir(data.join("store")).map(|files| files.map(|entry| entry.unwrap().path()).collect());
    let files: Vec<PathBuf> = files.unwrap_or_default();
    files.into_iter().filter(|path| path.extension().is_some_and(|end| end == "redb"))
}

fn runs(data: &Path) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(data.join("store")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|end| end == "run"))
}

pub(crate) fn logs(data: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(data.join("store/log")).unwrap().map(|entry| entry.unwrap().path())
}

fn remove(path: &Path) {
    if path.is_dir() { fs::remove_dir_all(path).unwrap() } else { fs::remove_file(path).unwrap() }
}

fn cut(path: &Path) {
    let file = File::options().write(true).open(path).unwrap();
    file.set_len(file.metadata().unwrap().len() / 2).unwrap();
}

/// Truncates a data file to its first page. Halving it may remove only unused pages, and then salvage loses nothing.
fn cut_to_header(path: &Path) {
    File::options().write(true).open(path).unwrap().set_len(4096).unwrap();
}

fn empty(path: &Path) {
    File::create(path).unwrap();
}

/// Corrupts the first record of a log segment. Other bytes may be redundant, or left from the file's earlier use.
fn flip_first_record(segment: &Path) {
    const RECORDS_AT: usize = 8192;

    corrupt_beyond_repair(segment, RECORDS_AT);
}

/// Corrupts a byte of a log segment, and the same one in the next four pages, which defeats parity and tail copy.
pub(crate) fn corrupt_beyond_repair(segment: &Path, offset: usize) {
    let mut bytes = fs::read(segment).unwrap();
    for (byte, mask) in bytes.iter_mut().skip(offset).step_by(4096).zip([0xff, 0x0f, 0x33, 0x55, 0x11]) {
        *byte ^= mask;
    }
    fs::write(segment, bytes).unwrap();
}

/// One bit of each of the two copies of a small record, of which the one that was not written last is enough to start.
fn flip_records(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let is_written = |page: &&mut [u8]| page.iter().any(|byte| *byte != 0);
    // Behind the header's page.
    bytes.chunks_mut(4096).skip(1).filter(is_written).for_each(|page| page[20] ^= 1);
    fs::write(path, bytes).unwrap();
}

/// The last bit of every copy of these bytes.
pub(crate) fn flip_in(files: impl Iterator<Item = PathBuf>, wanted: &[u8]) {
    let mut flipped = 0;
    for file in files {
        let mut bytes = fs::read(&file).unwrap();
        let found = bytes.windows(wanted.len()).enumerate().filter(|(_, window)| *window == wanted);
        let ends = found.map(|(at, _)| at + wanted.len() - 1).collect::<Vec<_>>();
        ends.iter().for_each(|end| bytes[*end] ^= 1);
        if !ends.is_empty() {
            fs::write(file, bytes).unwrap();
        }
        flipped += ends.len();
    }
    assert!(flipped > 0, "{} is not there", String::from_utf8_lossy(wanted));
}

fn garble(path: &Path) {
    let noise = std::iter::repeat_with(|| fastrand::u8(..));
    let bytes = fs::read(path).unwrap().len();
    fs::write(path, noise.take(bytes).collect::<Vec<_>>()).unwrap();
}
