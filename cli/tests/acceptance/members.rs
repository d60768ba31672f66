//! Membership commands: adding, moving and decommissioning a node.

use crate::harness::{Dev, Node, eventually, free_addresses, json, member};
use serde_json::Value;

#[test]
fn a_node_is_added_and_another_leaves_and_every_record_stays() {
    let mut dev = Dev::start(3);
    dev.load("kept", 300);
    dev.members(&["plan"]).fails(1, &["nothing to plan"]);
    dev.members(&["leave", "node9"]).fails(4, &["node9"]);
    dev.members(&["leave", "node2"]).ok();
    dev.members(&["plan"]).fails(1, &["2 members would be left for 3 replicas"]);
    dev.members(&["clear"]).ok();

    dev.add();
    assert_eq!(names(&dev), ["node1", "node2", "node3", "node4"]);
    assert_eq!(dev.status()["cluster"]["partitions_under_replicated"], 0);

    dev.members(&["leave", "node2"]).ok();
    let plan = json(&dev.members(&["plan", "--format", "json"]).ok());
    let of_leaver =
        plan["members"].as_array().unwrap().iter().find(|member| member["name"] == "node2").unwrap();
    assert_eq!((&of_leaver["becomes"], &of_leaver["slots_after"]), (&"leaves".into(), &0.into()));
    dev.members(&["capacity", "node4", "200"]).ok();
    let shown = plan["plan"].as_str().unwrap();
    dev.members(&["commit", shown]).fails(1, &["plan"]);
    dev.members(&["clear"]).ok();

    dev.members(&["leave", "node2"]).ok();
    let plan = json(&dev.members(&["plan", "--format", "json"]).ok());
    dev.members(&["commit", plan["plan"].as_str().unwrap()]).ok();
    dev.left("node2");
    dev.members(&["forget", "node2"]).fails(4, &["node2"]);
    assert_eq!(names(&dev), ["node1", "node3", "node4"]);
    let file = dev.scratch("kept");
    dev.kv(&["import", file.to_str().unwrap(), "--verify"]).ok();
}

fn names(dev: &Dev) -> Vec<String> {
    let members = json(&dev.members(&["members", "--format", "json"]).ok());
    let name = |member: &Value| member["name"].as_str().unwrap().to_owned();
    members["members"].as_array().unwrap().iter().map(name).collect()
}

#[test]
fn a_node_that_moves_to_another_host_keeps_its_name_and_is_shown_as_up() {
    let dev = Dev::start(3);
    dev.steer("stop", "node3").ok();

    let [address, bulk_address] = free_addresses();
    let moved = Node::start(&dev.data("node3"), &["--cluster", &address, "--bulk", &bulk_address]);
    moved.serves();

    assert_eq!(moved.status()["node"]["name"], "node3");
    eventually("a member that is up at its new address", || {
        let status = dev.status();
        let node = member(&status, "node3");
        (node["state"] == "up" && node["address"] == address).then_some(())
    });
}
