//! The health of replicas, safe stops and the settings of automatic replacement.

use crate::harness::{Dev, Http, eventually, finds, json, rondel};

#[test]
fn a_node_may_be_stopped_only_while_the_others_are_healthy() {
    let dev = Dev::start(3);
    let admin = dev.address("node1", "admin");
    let probe = |path| Http::connect(&admin).get(path);
    dev.members(&["may-stop", "node3", "--wait"]).ok();
    dev.members(&["may-stop", "node9", "--wait"]).fails(4, &["node9"]);
    dev.members(&["may-stop"]).fails(2, &["name"]);

    dev.steer("stop", "node3").ok();
    dev.members(&["may-stop", "node2", "--wait", "--timeout", "1s"]).fails(6, &["node3 is down"]);
    rondel(["cluster", "may-stop", "--admin", &admin]).fails(6, &["node1 is needed"]);
    assert_eq!(probe("/may-stop").status, 503);
    eventually("two healthy replicas", || (dev.status()["replication"]["healthy_min"] == 2).then_some(()));
    assert_eq!(probe("/health?capability=membership").status, 200);
    assert_eq!(probe("/health?capability=members").status, 400);

    dev.steer("stop", "node2").ok();
    eventually("a lost capability", || (probe("/health?capability=membership").status == 503).then_some(()));
    assert_eq!(probe("/health?capability=objects").status, 200);

    dev.steer("start", "node2").ok();
    dev.steer("start", "node3").ok();
    eventually("a node that may stop", || (probe("/may-stop").status == 200).then_some(()));
}

#[test]
fn automatic_replacement_is_off_until_it_gets_a_delay_with_a_unit() {
    let dev = Dev::start(1);
    let policy = || json(&dev.members(&["auto-replace", "--format", "json"]).ok());
    assert!(policy()["after_s"].is_null());
    dev.members(&["may-stop", "--wait"]).fails(1, &["too few nodes"]);

    dev.members(&["auto-replace", "--after", "30"]).fails(2, &["30m"]);
    dev.members(&["auto-replace", "--after", "5s"]).fails(1, &["at least 30 s"]);
    dev.members(&["auto-replace", "--after", "30m"]).ok();
    dev.members(&["maintenance", "begin"]).ok();
    assert_eq!(policy(), json(r#"{"after_s": 1800, "maintenance": true}"#));
    finds(&["--admin", &dev.address("node1", "admin")], "maintenance", &["maintenance end"]);

    dev.members(&["auto-replace", "--off"]).ok();
    dev.members(&["maintenance", "end"]).ok();
    assert_eq!(policy(), json(r#"{"after_s": null, "maintenance": false}"#));
}
