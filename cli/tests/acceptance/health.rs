//! A node's health checks.

use crate::harness::{Dev, Http, Node, RONDEL, Running, eventually, json, records as records_of, rondel};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::{fs, process::Command, thread};

/// Its state changes while others read it. Not every start shows it if that stops the node, so there are some.
#[test]
fn a_node_that_is_asked_all_the_time_begins_to_serve() {
    for _ in 0..30 {
        let folder = tempfile::tempdir().unwrap();
        let node = Node::start(folder.path(), &[]);
        thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    let mut http = Http::connect(node.admin());
                    while http.get("/health").status != 200 {}
                });
            }
        });
    }
}

/// What an operator types first when something is wrong.
#[test]
fn the_doctor_names_a_node_that_is_down_and_top_shows_what_the_others_do() {
    let dev = Dev::start(3);
    let dir = dev.dir();
    let ask = |words: &[&str]| rondel(words.iter().copied().chain(["--dir", dir.to_str().unwrap()]));
    eventually("a cluster without findings", || {
        let ended = ask(&["doctor"]);
        (ended.code == Some(0) && ended.out == "no problems found\n").then_some(())
    });
    dev.steer("kill", "node2").ok();
    let told = ask(&["doctor"]);
    assert!(told.out.contains("critical: node2 is down\n"), "{told:?}");
    assert!(told.out.contains("`rondel cluster replace node2 NEW --force`"), "{told:?}");
    told.fails(1, &["one finding needs attention"]);

    let records = dev.scratch("records");
    fs::write(&records, records_of("b", 20_000).join("\n")).unwrap();
    let pb = dev.address("node1", "pb");
    let import = ["kv", "import", records.to_str().unwrap(), "--hosts", &pb];
    let import = Running::spawn(Command::new(RONDEL).args(import));
    let looks = ask(&["top", "--every", "1", "--count", "3", "--format", "json"]).ok();
    import.ended().ok();
    let looks: Vec<Value> = looks.lines().map(json).collect();
    assert_eq!(looks.len(), 3);
    let writes = |look: &Value| look["nodes"][0]["writes"]["per_s"].as_f64().unwrap();
    assert!(looks.iter().any(|look| writes(look) > 0.0), "{looks:?}");
    assert!(
        looks.iter().all(|look| look["nodes"][1]["state"] == "down" && look["nodes"][1]["reads"].is_null())
    );
    dev.steer("start", "node2").ok();
}

#[test]
fn a_node_goes_on_serving_after_sighup() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::start(folder.path(), &[]);
    node.serves();
    node.process().signal(Signal::SIGHUP);
    rondel(["kv", "put", "b", "k", "v", "--hosts", node.pb()]).ok();
    node.into_process().ended_by(Signal::SIGTERM).ok();
}
