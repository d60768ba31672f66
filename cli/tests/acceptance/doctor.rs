//! Findings of `rondel doctor` that need no Prometheus. Those that also fire an alert are tested in [`super::failures`].

use crate::harness::{Dev, Http, Node, eventually, finds, json, rondel};
use std::{fs::File, net::TcpStream};

#[test]
fn doctor_reports_a_staged_change_a_hung_node_and_a_corrupt_file() {
    let dev = Dev::start(3);
    let dir = dev.dir();
    let flags = ["--dir", dir.to_str().unwrap()];
    let is_well = || {
        eventually("a cluster without findings", || {
            (rondel(["doctor"].iter().chain(&flags)).code == Some(0)).then_some(())
        });
    };
    dev.load("b", 100);
    dev.settle();
    is_well();

    dev.members(&["leave", "node3"]).ok();
    finds(&flags, "change-unfinished", &["1 change is staged", "`rondel cluster plan`"]);
    dev.members(&["clear"]).ok();

    // The others treat a frozen node as down.
    dev.steer("pause", "node2").ok();
    finds(
        &flags,
        "node-down",
        &["node2 is down", "restart it", "`rondel cluster replace node2 NEW --force`"],
    );

    // `status`, `doctor` and the dashboard report the same finding.
    let admin = dev.address("node1", "admin");
    let of_one = ["--admin", &admin];
    finds(&of_one, "node-down", &["node2 is down"]);
    let told = |words: &[&str]| rondel(words.iter().chain(&of_one)).out;
    assert!(told(&["status"]).contains("critical: node2 is down\n"));
    assert!(told(&["doctor"]).contains("critical: node2 is down\n"));
    let page = json(&Http::connect(&admin).get("/v1/status?of=all").text());
    assert!(
        page["findings"].as_array().unwrap().iter().any(|finding| finding["what"] == "node2 is down"),
        "{page}"
    );

    dev.steer("resume", "node2").ok();

    // A clean stop empties the log, so the file is the only local copy of its rows.
    dev.settle();
    dev.steer("stop", "node2").ok();
    let rows = File::options().write(true).open(dev.data("node2").join("store/rows-003.redb")).unwrap();
    rows.set_len(rows.metadata().unwrap().len() / 2).unwrap();
    dev.steer("start", "node2").ok();
    finds(&flags, "file-set-aside", &["rows-003.redb.damaged", "delete it once the rebuild is complete"]);
}

#[test]
fn a_node_that_waits_for_other_founders_is_told_of() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &["--founders", "3"]);
    finds(&["--admin", node.admin()], "forming", &["1 of 3 nodes have joined", "start the others"]);
}

#[test]
fn a_full_disk_and_a_configuration_that_does_not_hold_are_told_of() {
    let folder = tempfile::tempdir().unwrap();
    drop(Node::start(folder.path(), &["--set", "cluster.partitions=16"]));
    let changed = ["--set", "cluster.partitions=32", "--set", "store.disk_reserve_bytes=900TiB"];
    let node = Node::start(folder.path(), &changed);
    node.serves();
    let flags = ["--admin", node.admin()];
    finds(&flags, "disk-full", &["the disk is full", "free some space"]);
    finds(&flags, "overruled", &["cluster.partitions = 32", "the cluster has 16"]);
    let warned = rondel(["status", "--health"].iter().chain(&flags)).ok();
    assert!(warned.contains("the disk is full"), "{warned}");
}

#[test]
fn a_node_with_too_few_files_turns_clients_away_and_is_told_of() {
    let folder = tempfile::tempdir().unwrap();
    // Half of what is left beside its own files is for these clients.
    let node = Node::with_files(folder.path(), 552);
    node.serves();
    let clients: Vec<TcpStream> = (0..60).map(|_| TcpStream::connect(node.pb()).unwrap()).collect();
    let flags = ["--admin", node.admin()];
    finds(&flags, "few-files", &["has an open file limit of 552", "`ulimit -n`", "`LimitNOFILE` of systemd"]);
    finds(&flags, "clients-turned-away", &["it has too many", "spread the clients over more nodes"]);
    drop(clients);
}
