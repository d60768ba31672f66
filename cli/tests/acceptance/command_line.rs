//! Object commands: TTLs, updates, and batches of commands.

use crate::harness::{Node, RONDEL, Running, eventually, json, rondel};
use std::{io::Write as _, process::Command};

#[test]
fn an_object_ends_when_it_is_told_to_and_a_delete_says_what_was_there() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.serves();
    let kv = |words: &[&str]| rondel(["kv"].iter().chain(words).chain(&["--hosts", node.pb()]));
    kv(&["put", "b", "k", "hello", "--meta", "by=ada", "--index", "age_int=7"]).ok();
    assert_eq!(kv(&["ttl", "b", "k"]).ok(), "b/k has no TTL\n");
    let told = kv(&["ttl", "b", "k", "12h", "--format", "json"]).ok();
    let left = json(&told)["ttl_s"].as_u64().unwrap();
    assert!((12 * 3600 - 600..=12 * 3600 + 1).contains(&left), "{told}");
    let object = json(&kv(&["get", "b", "k", "--format", "json"]).ok());
    assert_eq!(
        (&object["siblings"], &object["values"][0]["value"]),
        (&1.into(), &"hello".into()),
        "{object}"
    );
    assert_eq!(object["values"][0]["metadata"]["by"], "ada", "{object}");
    assert_eq!(kv(&["query", "b", "age_int", "7"]).ok(), "k\n");
    assert_eq!(kv(&["ttl", "b", "k", "none"]).ok(), "b/k has no TTL\n");
    kv(&["ttl", "b", "nothing"]).fails(4, &["not found: b/nothing"]);
    kv(&["put", "b", "k", "other"]).ok();
    kv(&["ttl", "b", "k", "5m"]).fails(3, &["2 siblings", "--ttl TIME"]);

    let deleted = kv(&["delete", "b", "k"]).ok();
    assert!(deleted.starts_with("deleted b/k, 2 siblings (text/plain, 5 B; "), "{deleted}");
    assert_eq!(kv(&["delete", "b", "k"]).ok(), "b/k did not exist\n");
    kv(&["put", "b", "/w==", "binary", "--key-base64"]).ok();
    assert_eq!(kv(&["list", "b", "--prefix", "/w==", "--prefix-base64", "--count"]).ok(), "1\n");
    let set =
        |verb: &str| rondel(["dt", "set", verb, "s", "k", "/w==", "--elements-base64", "--hosts", node.pb()]);
    rondel(["bucket-type", "create", "sets", "datatype=set", "--activate", "--admin", node.admin()]).ok();
    set("add").ok();
    set("remove").ok();
    set("remove").fails(4, &["is not in s/k"]);
    assert_eq!(kv(&["delete", "b", "/w==", "--key-base64"]).ok(), "deleted b/\\xff (text/plain, 6 B)\n");
}

#[test]
fn changes_of_a_key_and_of_a_prefix_are_told_as_they_happen() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.serves();
    let kv = |words: &[&str]| rondel(["kv"].iter().chain(words).chain(&["--hosts", node.pb()])).ok();
    kv(&["set", "b", "user 1", "old"]);
    kv(&["set", "b", "cart 1", "old"]);
    let watch = |words: &[&str]| {
        let mut command = Command::new(RONDEL);
        command.args(["kv", "watch", "b"]).args(words).args(["--hosts", node.pb()]);
        let watch = Running::spawn(&mut command);
        eventually("a watch that has begun", || watch.err().contains("watching").then_some(()));
        watch
    };
    let (one, some) = (watch(&["user 1", "--count", "2"]), watch(&["--prefix", "user", "--count", "3"]));
    let both_tell = |what: &str| {
        eventually(what, || (one.out().contains(what) && some.out().contains(what)).then_some(()));
    };
    kv(&["set", "b", "cart 1", "of no interest"]);
    kv(&["set", "b", "user 1", "new"]);
    both_tell("user 1 = new\n");
    kv(&["delete", "b", "user 1"]);
    both_tell("user 1 is deleted\n");
    kv(&["set", "b", "user 2", "comes"]);
    assert_eq!(one.ended().ok(), "user 1 = new\nuser 1 is deleted\n");
    assert_eq!(some.ended().ok(), "user 1 = new\nuser 1 is deleted\nuser 2 = comes\n");
}

#[test]
fn a_shell_runs_one_command_after_the_other() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.serves();
    let script = |lines: &str| {
        let shell = ["shell", "--hosts", node.pb(), "--admin", node.admin()];
        let mut shell = Running::spawn(Command::new(RONDEL).args(shell).env("HOME", folder.path()));
        shell.stdin().write_all(lines.as_bytes()).unwrap();
        shell.ended()
    };
    let told = script("set b k 'two words'\nrondel kv get b k\n\n# a remark\nlist b\nstatus --health\n").ok();
    assert_eq!(told, "stored b/k (9 B)\ntwo words\nk\nserving\n");
    let failed = script("get b nothing\nget b k\nexit\nget b k\n");
    assert_eq!(failed.out, "two words");
    failed.fails(1, &["not found: b/nothing", "one command failed"]);
}
