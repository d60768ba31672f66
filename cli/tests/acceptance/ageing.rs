//! Deleted definitions leave nothing in a real node.

use crate::harness::{Node, eventually, finds, rondel};
use std::fs;

#[test]
fn a_deleted_type_goes_after_its_tombstones_and_its_name_can_be_reused() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(
        &folder.path().join("data"),
        &["--set", "cluster.deadline_max_s=10", "--set", "store.reap_after_s=5"],
    );
    node.serves();
    let admin = |words: &[&str]| rondel(words.iter().chain(&["--admin", node.admin()]));
    let kv =
        |words: &[&str]| rondel(["kv"].iter().chain(words).chain(&["--type", "t", "--hosts", node.pb()]));

    admin(&["bucket-type", "create", "t", "--activate"]).ok();
    kv(&["set", "b", "k", "v"]).ok();

    admin(&["bucket-type", "delete", "t"]).fails(1, &["`b` has keys"]);

    kv(&["delete", "b", "k"]).ok();
    assert_eq!(admin(&["bucket-type", "delete", "t"]).ok(), "t is being deleted\n");
    assert!(admin(&["bucket-type", "list"]).ok().contains("deleting"));
    assert_eq!(admin(&["bucket-type", "delete", "t", "--wait"]).ok(), "t deleted\n");
    admin(&["bucket-type", "delete", "t"]).fails(4, &["there is no bucket type"]);

    admin(&["bucket-type", "create", "t", "n_val=1", "--activate"]).ok();
    kv(&["set", "b", "k", "v"]).ok();
}

#[test]
fn deleted_search_definitions_leave_no_series_and_a_full_capacity_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    node.serves();
    let search =
        |words: &[&str]| rondel(["search"].iter().chain(words).chain(&["--admin", node.admin()])).ok();
    let file = folder.path().join("schema.xml");
    fs::write(&file, search(&["schema", "_auto"])).unwrap();

    search(&["schema", "books", "--file", file.to_str().unwrap()]);
    search(&["create", "shelf", "--schema", "books"]);
    assert_eq!(search(&["schema"]), "books\n");
    eventually("the index's series", || node.metrics().contains("shelf").then_some(()));

    search(&["delete", "shelf"]);
    search(&["schema", "books", "--delete"]);
    assert_eq!(search(&["schema"]), "");
    assert!(!node.metrics().contains("shelf"));

    let description = format!("description={}", "x".repeat(55_000));
    rondel(["bucket-type", "create", "large", &description, "--admin", node.admin()]).ok();
    assert!(node.metrics().contains("rondel_capacity_used_ratio{capacity=\"definition\"} 0.8"));
    finds(&["--admin", node.admin()], "capacity-nearly-full", &["84 %"]);
}
