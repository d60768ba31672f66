//! Disaster recovery with real processes: resolving a fork of the cluster state, and rebuilding one of two linked
//! clusters.

use crate::{
    backup::objects,
    harness::{Dev, Ended, copy_dir, eventually, finds, rondel},
};
use std::fs;

const NODES: [&str; 3] = ["node1", "node2", "node3"];

fn run(dev: &Dev, words: &[&str]) -> Ended {
    rondel(words.iter().copied().chain(["--dir", dev.dir().to_str().unwrap()]))
}

fn run_at(dev: &Dev, node: &str, words: &[&str]) -> Ended {
    rondel(words.iter().copied().chain(["--admin", &dev.address(node, "admin")]))
}

fn steer_all(dev: &Dev, verb: &str, nodes: &[&str]) {
    nodes.iter().for_each(|node| drop(dev.steer(verb, node).ok()));
}

/// Repeats a change until enough voters have found each other.
fn change_at(dev: &Dev, node: &str, words: &[&str]) {
    eventually("a decided change", || (run_at(dev, node, words).code == Some(0)).then_some(()));
}

#[test]
fn a_fork_after_an_unnoticed_rollback_is_reported_and_resolved() {
    let dev = Dev::start(3);
    run(&dev, &["security", "add-user", "eve"]).ok();
    dev.load("b", 100);
    dev.settle();
    let (data, old) = (dev.data("node2"), dev.scratch("old"));
    steer_all(&dev, "stop", &["node3", "node2"]);
    copy_dir(&data, &old);
    steer_all(&dev, "start", &["node2"]);
    let removal = eventually("a decided removal", || {
        Some(run_at(&dev, "node1", &["security", "del-user", "eve"]))
            .filter(|it| it.err.contains("the change is committed"))
    });
    removal.fails(5, &["down or cut off", "node3"]);
    steer_all(&dev, "stop", &["node2", "node1"]);
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&old, &data).unwrap();
    steer_all(&dev, "start", &["node3", "node2"]);
    change_at(&dev, "node3", &["security", "add-user", "bob"]);
    steer_all(&dev, "start", &["node1"]);

    let is_reported = || {
        for node in NODES {
            finds(&["--admin", &dev.address(node, "admin")], "state-forked", &["resolve-fork"]);
        }
    };
    is_reported();
    steer_all(&dev, "kill", &NODES);
    steer_all(&dev, "start", &NODES);
    is_reported();
    run_at(&dev, "node3", &["security", "add-user", "cy"]).fails(1, &["has forked"]);

    dev.members(&["resolve-fork", "--keep", "node9"]).fails(4, &["node9"]);
    let planned = dev.members(&["resolve-fork", "--keep", "node1", "--dry-run"]).ok();
    assert!(planned.contains("bob: only on the dropped branch"), "{planned}");
    assert!(planned.contains("nothing was changed"), "{planned}");
    let resolved = dev.members(&["resolve-fork", "--keep", "node1"]).ok();
    assert!(resolved.contains("the branch of node2, node3 is dropped"), "{resolved}");
    change_at(&dev, "node3", &["security", "add-user", "dan"]);
    for node in NODES {
        let users = eventually("the change after the fork", || {
            Some(run_at(&dev, node, &["security", "users"]).ok()).filter(|users| users.contains("dan"))
        });
        assert!(!users.contains("eve") && !users.contains("bob"), "{node}: {users}");
    }
    dev.settle();
    assert_eq!(objects(&dev, "b").len(), 100);
    dev.members(&["resolve-fork", "--keep", "node1"]).fails(1, &["no fork to resolve"]);
}

/// Follows "Rebuild one of two linked clusters" in docs/operating/backup.md.
#[test]
fn one_of_two_linked_clusters_is_rebuilt_from_its_backup() {
    let (east, west) = (Dev::start(1), Dev::start(1));
    let hits = |dev: &Dev| run(dev, &["dt", "counter", "get", "hits", "page"]).out.trim().to_owned();
    run(&east, &["bucket-type", "create", "counters", "datatype=counter", "--activate"]).ok();
    run(&east, &["dt", "counter", "add", "hits", "page", "100"]).ok();
    east.load("b", 200);
    run(&west, &["link", "accept", "east", run(&east, &["link", "offer", "west"]).ok().trim()]).ok();
    eventually("linked clusters", || {
        (objects(&west, "b").len() == 200 && hits(&west) == "100").then_some(())
    });
    let backups = east.scratch("backups");
    run(&west, &["backup", "create", backups.to_str().unwrap()]).ok();
    drop(west);
    east.kv(&["delete", "b", "key 1"]).ok();
    east.kv(&["set", "b", "key 2", "newer"]).ok();
    run(&east, &["dt", "counter", "add", "hits", "page", "1"]).ok();
    let expected = objects(&east, "b");

    let new = Dev::start(1);
    run(&new, &["backup", "restore", backups.to_str().unwrap()]).ok();
    run(&east, &["link", "remove", "west"]).ok();
    run(&new, &["link", "accept", "east", run(&east, &["link", "offer", "west"]).ok().trim()]).ok();
    new.kv(&["set", "last", "k", "v"]).ok();
    eventually("rebuilt clusters", || {
        (objects(&new, "b") == expected && hits(&new) == "101" && objects(&east, "last").len() == 1)
            .then_some(())
    });
    assert_eq!((objects(&east, "b"), hits(&east)), (expected, "101".to_owned()));

    // A type that differs across the link is reported.
    run(&east, &["link", "pause", "west"]).ok();
    eventually("a paused link", || run(&new, &["link"]).ok().contains("paused").then_some(()));
    run(&east, &["bucket-type", "create", "tags", "datatype=set", "--activate"]).ok();
    run(&new, &["bucket-type", "create", "tags", "datatype=map", "--activate"]).ok();
    run(&east, &["link", "resume", "west"]).ok();
    finds(&["--dir", east.dir().to_str().unwrap()], "link-types-differ", &["tags", "sets", "maps"]);
}
