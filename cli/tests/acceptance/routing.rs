//! The ring-aware client against real nodes, whose metrics show where requests arrive.

use crate::harness::{Dev, Http, eventually, json, rondel};
use rondel_client::{Client, Error, Login, Options, Routing};
use tokio::runtime::Runtime;

#[track_caller]
fn command(dev: &Dev, words: &[&str]) -> String {
    rondel(words.iter().copied().chain(["--dir", dev.dir().to_str().unwrap()])).ok()
}

/// Returns how many requests for objects have started on these nodes although they do not own the key.
fn misrouted(dev: &Dev, names: &[&str]) -> u64 {
    let of_node = |name: &&str| {
        let metrics = Http::connect(&dev.address(name, "admin")).get("/metrics").text();
        let name = r#"rondel_core_key_requests_total{service="kv",at="other"} "#;
        // A node exports the series once the service has had a request.
        metrics
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .map_or(0, |count| count.parse::<u64>().unwrap())
    };
    names.iter().map(of_node).sum()
}

/// Writes and reads keys with the default placement, with a placement by prefix, and with a bucket's own `n_val`.
async fn exercise(client: &Client) -> Result<(), Error> {
    for bucket in [client.bucket("b"), client.typed_bucket("grouped", "b"), client.bucket("pairs")] {
        for key in (0..20).map(|number| format!("{number}/key")) {
            bucket.set(&key, "value").await?;
            assert!(bucket.get(&key).await?.is_some(), "{key}");
        }
    }
    Ok(())
}

#[test]
fn requests_reach_owners_after_a_join_a_split_and_a_crash() {
    let (mut dev, runtime) = (Dev::start(3), Runtime::new().unwrap());
    command(&dev, &["bucket-type", "create", "grouped", "placement=prefix", "n_val=2", "--activate"]);
    let (mut http, props) = (Http::connect(&dev.address("node1", "http")), r#"{"props":{"n_val":2}}"#);
    assert_eq!(
        http.ask("PUT", "/buckets/pairs/props", &["Content-Type: application/json"], props.as_bytes()).status,
        204
    );
    let plain = Client::new([dev.address("node1", "pb")]);
    let routed = plain.clone().with_routing(Routing::Owners);
    let all_reach_owners = |dev: &Dev, names: &[&str], partitions: usize| {
        let epoch = dev.status()["cluster"]["epoch"].as_u64();
        eventually("a current ring", || {
            let status = runtime.block_on(routed.connect_to_owners()).unwrap();
            (status.epoch >= epoch && (status.connected, status.partitions) == (names.len(), partitions))
                .then_some(())
        });
        let before = (misrouted(dev, names), routed.routing_status().to_seeds);
        runtime.block_on(exercise(&routed)).unwrap();
        assert_eq!((misrouted(dev, names), routed.routing_status().to_seeds), before);
    };
    let names = ["node1", "node2", "node3", "node4"];
    all_reach_owners(&dev, &names[..3], 64);
    runtime.block_on(exercise(&plain)).unwrap();
    assert!(misrouted(&dev, &names[..3]) > 0, "without routing, some requests miss the owners");

    dev.add();
    runtime.block_on(exercise(&routed)).expect("an outdated ring is no error");
    all_reach_owners(&dev, &names, 64);
    for words in [&["partitions", "256"][..], &["plan"], &["commit"]] {
        dev.members(words).ok();
    }
    command(&dev, &["transfers", "--wait"]);
    all_reach_owners(&dev, &names, 256);

    let load = ["--seconds", "1", "--warmup", "0", "--connections", "4", "--format", "json"];
    let report = json(&command(&dev, &[&["bench", "--routing", "owners"], &load[..]].concat()));
    assert!(report["owner_share"] == 1.0 && report["gets"]["errors"] == json("{}"), "{report}");

    dev.steer("kill", "node3").ok();
    runtime.block_on(exercise(&routed)).expect("a dead owner is no error");
    all_reach_owners(&dev, &["node1", "node2", "node4"], 256);
}

#[test]
fn the_ring_needs_a_permission_and_owners_are_reached_over_tls() {
    let (dev, runtime) = (Dev::start(1), Runtime::new().unwrap());
    for words in [
        &["add-user", "ann", "password=rosebud"][..],
        &["grant", "riak_kv.get,riak_kv.put", "on", "any", "to", "ann"],
        &["enable", "--closed"],
    ] {
        command(&dev, &[&["security"], words].concat());
    }
    let ann = Login::by_password("ann", "rosebud", command(&dev, &["security", "ca"]).as_bytes()).unwrap();
    let client = Client::with_login([dev.address("node1", "pb")], Options::default(), Some(&ann))
        .with_routing(Routing::Owners);
    let denied = runtime.block_on(client.connect_to_owners()).unwrap_err().to_string();
    assert!(denied.contains("riak_kv.get_preflist"), "{denied}");
    runtime.block_on(client.bucket("b").set("k", "v")).unwrap();
    assert_eq!(client.routing_status().to_owners, 0);

    command(&dev, &["security", "grant", "riak_kv.get_preflist", "on", "any", "to", "ann"]);
    eventually("a connection to the owner", || {
        runtime.block_on(client.connect_to_owners()).ok().filter(|status| status.connected == 1)
    });
    assert!(runtime.block_on(client.bucket("b").get("k")).unwrap().is_some());
    assert_eq!(client.routing_status().to_owners, 1);
}
