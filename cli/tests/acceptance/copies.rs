//! Replication factor: `n_val` relative to the number of nodes, and to the `n_val` that objects were written with.

use crate::harness::{Dev, Http, SHORT_DEADLINES, eventually, rondel};

const JSON: &str = "Content-Type: application/json";
/// Log messages for completed replica creation, and for the scheduled removal of excess replicas.
const MADE: &str = "every object has n_val replicas";
const REMOVED: &str = "no object has more than n_val replicas";

#[test]
fn a_bucket_may_ask_for_more_copies_than_there_are_nodes() {
    let mut dev = Dev::start(3);
    set_n_val(&dev, "many", 4);
    let mut http = Http::connect(&dev.address("node2", "http"));
    assert!(http.get("/buckets/many/props").text().contains(r#""n_val":4"#));
    assert_eq!(http.put("/buckets/many/keys/k?w=all", &[], "v").status, 204);
    assert_eq!(under_replicated(&dev), 64, "three nodes have no four copies");
    dev.add();
    assert_eq!(under_replicated(&dev), 0);
    dev.settle();
    assert_eq!(http.get("/buckets/many/keys/k?r=all&notfound_ok=false").text(), "v");
}

#[test]
fn what_is_stored_gets_more_copies_when_n_val_is_raised() {
    let dev = Dev::with(3, &[SHORT_DEADLINES]);
    let of_type = |verb, n_val: &str| {
        let admin = dev.address("node2", "admin");
        let created: &[&str] = if verb == "create" { &["datatype=counter", "--activate"] } else { &[] };
        let command = ["bucket-type", verb, "counters", n_val, "--admin", &admin];
        rondel(command.iter().chain(created)).ok();
    };
    of_type("create", "n_val=1");
    set_n_val(&dev, "few", 1);
    let mut http = Http::connect(&dev.address("node1", "http"));
    let keys = |query| {
        let paths = ["/buckets/few/keys", "/buckets/few/counters", "/types/counters/buckets/b/datatypes"];
        paths.into_iter().flat_map(move |path| (0..60).map(move |key| format!("{path}/{key}{query}")))
    };
    assert!(keys("").all(|key| http.ask("POST", &key, &[JSON], b"1").status == 204));
    of_type("update", "n_val=3");
    set_n_val(&dev, "few", 3);
    assert!(keys("").all(|key| http.get(&key).status == 200), "nothing is missed meanwhile");
    let admin = dev.address("node3", "admin");
    let transfers = rondel(["transfers", "--admin", &admin]).ok();
    assert!(transfers.contains("bucket type counters goes from n_val 1 to 3"), "{transfers}");
    let are_made = || is_told(&dev, MADE, "few") && is_told(&dev, MADE, "counters");
    eventually("copies of all objects", || are_made().then_some(()));
    dev.steer("kill", "node1").ok();
    let mut http = Http::connect(&dev.address("node2", "http"));
    keys("?r=1").for_each(|key| assert_eq!(http.get(&key).status, 200, "{key}"));
}

#[test]
fn what_is_stored_gives_up_copies_when_n_val_is_lowered() {
    let dev = Dev::with(3, &[SHORT_DEADLINES]);
    let mut http = Http::connect(&dev.address("node1", "http"));
    let paths = ["/buckets/many/keys", "/buckets/many/counters"];
    let keys = || paths.into_iter().flat_map(|path| (0..60).map(move |key| format!("{path}/{key}")));
    assert!(keys().all(|key| http.ask("POST", &key, &[JSON], b"1").status == 204));
    set_n_val(&dev, "many", 1);
    eventually("fewer copies", || is_told(&dev, REMOVED, "many").then_some(()));
    let removed = || {
        let of = |name| {
            let metrics = Http::connect(&dev.address(name, "admin")).get("/metrics").text();
            let line =
                metrics.lines().find_map(|line| line.strip_prefix("rondel_core_strays_removed_total "));
            line.map_or(0, |count| count.parse::<u64>().unwrap())
        };
        ["node1", "node2", "node3"].into_iter().map(of).sum::<u64>()
    };
    eventually("two of three copies are gone", || (removed() >= 240).then_some(()));
    for name in ["node1", "node2", "node3"] {
        let mut http = Http::connect(&dev.address(name, "http"));
        assert!(keys().all(|key| http.get(&key).status == 200), "{name}");
    }
}

/// Whether a node has said this of a bucket or a type.
fn is_told(dev: &Dev, what: &str, of: &str) -> bool {
    let has_line = |name| dev.log(name).lines().any(|line| line.contains(what) && line.contains(of));
    ["node1", "node2", "node3"].into_iter().any(has_line)
}

#[track_caller]
fn set_n_val(dev: &Dev, bucket: &str, n_val: u8) {
    let props = format!(r#"{{"props":{{"n_val":{n_val}}}}}"#);
    let mut http = Http::connect(&dev.address("node1", "http"));
    let set = http.ask("PUT", &format!("/buckets/{bucket}/props"), &[JSON], props.as_bytes());
    assert_eq!(set.status, 204, "{set:?}");
}

fn under_replicated(dev: &Dev) -> u64 {
    dev.status()["cluster"]["partitions_under_replicated"].as_u64().unwrap()
}
