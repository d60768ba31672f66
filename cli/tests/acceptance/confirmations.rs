//! Commands name the members that lack a change, and those that wait can time out.

use crate::harness::{Dev, eventually, rondel};
use std::net::TcpListener;

#[test]
fn a_change_names_the_member_that_is_down_and_a_wait_for_it_times_out() {
    let dev = Dev::start(4);
    let address = dev.address("node1", "admin");
    let admin = |line: &str| rondel(line.split(' ').chain(["--admin", &address]));
    admin("security add-user alice").ok();
    admin("bucket-type create t --activate").ok();
    // On a busy machine a node may be taken for down for a moment, and then the deletion is refused.
    let deletion = eventually("a deletion", || {
        Some(admin("bucket-type delete t --wait --timeout 1s"))
            .filter(|it| it.err.contains("refuses requests"))
    });
    deletion.fails(5, &["timed out while waiting for the collection"]);

    dev.steer("stop", "node4").ok();

    let warns = |line: &str| drop(admin(line).warns(&["down or cut off", "node4"]));
    let missing = ["the change is committed", "down or cut off", "node4", "stop them"];
    let fails = |line: &str| drop(admin(line).fails(5, &missing));
    fails("quota set --bucket b objects=5");
    warns("quota set --bucket b objects=6");
    admin("quota set --bucket b bytes=1MiB").fails(5, &["node4", "limit on objects is lifted"]);
    warns("quota remove --bucket b");
    warns("bucket-type create u --activate");
    warns("security add-group web");
    warns("security alter-user alice groups=web");
    fails("security alter-user alice password=another-secret");
    warns("security grant riak_kv.get on any to alice");
    fails("security revoke riak_kv.get on any from alice");
    fails("security revoke riak_kv.get on any from alice --if-exists");
    fails("security del-user alice");
    assert!(!admin("security users").ok().contains("alice"));

    let url = format!("http://{}", dev.address("node1", "http"));
    let bucket = |line: &str| rondel(["bucket"].into_iter().chain(line.split(' ')).chain(["--url", &url]));
    bucket("set b r=1").fails(5, &missing);
    assert!(bucket("show b").ok().contains("\nr: 1\n"));
    bucket("reset b").fails(5, &missing);
    assert!(!bucket("show b").ok().contains("\nr: 1\n"));

    admin("log level debug").fails(1, &["have not confirmed the change: node4"]);

    admin("repair now --timeout 1s").fails(5, &["timed out", "node4"]);
    for step in ["leave node4", "plan", "commit"] {
        admin(&format!("cluster {step}")).ok();
    }
    admin("cluster decommission node4 --timeout 1s").fails(5, &["timed out", "node4 to leave"]);
}

#[test]
fn a_node_without_a_majority_does_not_deny_that_something_exists() {
    let dev = Dev::start(3);
    let address = dev.address("node1", "admin");
    let remove = || rondel(["quota", "remove", "--bucket", "b", "--admin", &address]);
    remove().warns(&["there is no such quota"]);

    dev.steer("kill", "node2").ok();
    dev.steer("kill", "node3").ok();
    remove().fails(5, &["majority"]);
    rondel(["bucket-type", "update", "t", "r=1", "--admin", &address]).fails(5, &["majority"]);
    rondel(["security", "del-user", "eve", "--admin", &address]).fails(5, &["majority"]);
}

#[test]
fn a_long_request_times_out_and_says_what_it_has_waited_for() {
    // The kernel accepts connections, and nobody answers them.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();

    for (line, awaited) in [
        ("s3 gc", "the sweep"),
        ("s3 lost-found b", "unreferenced data"),
        ("s3 check", "the check"),
        ("s3 resync b", "queued"),
        ("s3 reinstate b", "reinstated"),
        ("s3 forget-lost b k", "lost versions"),
        ("s3 key rotate", "rewrapped"),
        ("repair salvage old", "the salvage"),
    ] {
        let command = line.split(' ').chain(["--timeout", "1s", "--admin", &address]);
        rondel(command).fails(5, &["timed out while waiting for", awaited]);
    }
}
