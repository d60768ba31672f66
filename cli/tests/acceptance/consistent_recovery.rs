//! Operator commands for a cluster with consistent keys: confirming a restarted voter, and accepting a lost majority.

use crate::harness::{Dev, Ended, Http, eventually, finds, json, rondel};
use std::fs;

/// Runs a command with the admin listener of node1, which never fails in these tests.
fn admin(dev: &Dev, words: &[&str]) -> Ended {
    rondel(words.iter().copied().chain(["--admin", &dev.address("node1", "admin")]))
}

fn doctor_finds(dev: &Dev, rule: &str, words: &[&str]) {
    finds(&["--admin", &dev.address("node1", "admin")], rule, words);
}

fn read(dev: &Dev) -> Ended {
    dev.kv_at("node1", &["get", "users", "ada", "--type", "names"])
}

fn wait_until_readable(dev: &Dev) {
    let value = eventually("a readable consistent key", || Some(read(dev)).filter(|it| it.code == Some(0)));
    assert_eq!(value.out, "taken");
}

/// Starts three nodes with one consistent key.
fn cluster_with_a_consistent_key() -> Dev {
    let dev = Dev::with(3, &["cluster.partitions=16"]);
    dev.settle();
    admin(&dev, &["bucket-type", "create", "names", "consistent=true", "--activate"]).ok();
    dev.kv_at("node1", &["set", "users", "ada", "taken", "--type", "names"]).ok();
    dev.settle();
    dev
}

/// Kills node2 and node3, deletes their data, and restores consensus on node1.
fn lose_two_disks(dev: &Dev) {
    for node in ["node2", "node3"] {
        dev.steer("kill", node).ok();
        fs::remove_dir_all(dev.data(node)).unwrap();
    }
    doctor_finds(dev, "registers-unavailable", &["16 partitions", "Partitions: 0-15.", "start node2, node3"]);
    admin(dev, &["cluster", "recover", "--unsafe"]).ok();
}

#[test]
fn confirming_a_restarted_voter_unblocks_changes_while_another_is_down() {
    let dev = cluster_with_a_consistent_key();
    dev.steer("kill", "node3").ok();
    dev.steer("kill", "node2").ok();
    dev.steer("start", "node2").ok();
    doctor_finds(&dev, "votes-unconfirmed", &["node2 restarted", "start node3", "`rondel cluster confirm`"]);
    wait_until_readable(&dev);
    rondel(["status", "--health", "--admin", &dev.address("node2", "admin")]).ok();

    let change = ["cluster", "capacity", "node1", "200"];
    admin(&dev, &change).fails(5, &["node2 restarted", "`rondel cluster confirm`"]);
    admin(&dev, &["cluster", "confirm"]).fails(1, &["--unsafe"]);
    let confirmation = json(&admin(&dev, &["cluster", "confirm", "--unsafe", "--format", "json"]).ok());
    assert_eq!(confirmation["confirmed"], serde_json::json!(["node2"]));
    admin(&dev, &change).ok();
}

#[test]
fn keys_that_lose_two_of_three_disks_are_unavailable_until_the_loss_is_accepted() {
    let dev = cluster_with_a_consistent_key();
    let nothing = json(&admin(&dev, &["cluster", "accept-loss", "--format", "json"]).ok());
    assert!(nothing["loss"].is_null(), "{nothing}");

    let transaction =
        br#"{"items":[{"op":"put","type":"names","bucket":"users","key":"bob","value":"taken"}]}"#;
    let mut http = Http::connect(&dev.address("node1", "http"));
    assert_eq!(
        http.ask("POST", "/transaction", &["Content-Type: application/json"], transaction).status,
        200
    );

    // The nodes rejoin with empty disks.
    lose_two_disks(&dev);
    dev.steer("start", "node2").ok();
    dev.steer("start", "node3").ok();
    doctor_finds(&dev, "registers-lost", &["16 partitions", "`rondel cluster accept-loss`"]);
    let preview = admin(&dev, &["cluster", "accept-loss", "--dry-run"]).ok();
    for part in ["partitions: 0-15", "100.0 %", "types: names", "half a transaction", "nothing was changed"] {
        assert!(preview.contains(part), "no `{part}` in:\n{preview}");
    }
    eventually("a read that names the lost majority", || {
        let refused = read(&dev);
        assert_ne!(refused.code, Some(0), "{refused:?}");
        refused.err.contains("lost_majority").then_some(())
    });
    let accepted = admin(&dev, &["cluster", "accept-loss"]).ok();
    assert!(accepted.contains("the loss is accepted"), "{accepted}");
    wait_until_readable(&dev);
    admin(&dev, &["transfers", "--wait"]).ok();
    eventually("three voters", || {
        let members = json(&admin(&dev, &["cluster", "members", "--format", "json"]).ok());
        members["members"].as_array().unwrap().iter().all(|member| member["votes"] == true).then_some(())
    });

    // The nodes are removed by force.
    lose_two_disks(&dev);
    for node in ["node2", "node3"] {
        admin(&dev, &["cluster", "leave", node, "--force"]).ok();
    }
    let plan = admin(&dev, &["cluster", "plan"]).ok();
    assert!(
        plan.contains("consistent keys of 16 partitions will have lost most of their replicas"),
        "{plan}"
    );
    admin(&dev, &["cluster", "commit"]).fails(1, &["--give-up-consistent"]);
    let committed =
        json(&admin(&dev, &["cluster", "commit", "--give-up-consistent", "--format", "json"]).ok());
    assert_eq!(committed["loss"]["bucket_types"], serde_json::json!(["names"]));
    wait_until_readable(&dev);
}
