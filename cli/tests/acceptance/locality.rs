//! Bucket types with a placement, through the command line and HTTP.

use crate::harness::{Dev, Http, json, rondel};
use std::fs;

#[test]
fn imported_keys_of_a_placed_type_are_found_by_every_kind_of_read() {
    let dev = Dev::start(1);
    let dir = dev.dir();
    let run = |line: &str| rondel(line.split(' ').chain(["--dir", dir.to_str().unwrap()]));
    run("bucket-type create events placement=prefix --activate").ok();
    run("bucket-type create clicks placement=bucket datatype=counter --activate").ok();
    run("bucket-type update events placement=bucket").fails(1, &["placement is fixed"]);
    for (key, total) in [("ada/1", 1), ("ada/2", 2), ("ada0", 4)] {
        run(&format!(r#"kv set log {key} {{"total":{total}}} --content-type application/json"#)).ok();
    }
    let file = dev.scratch("log");
    fs::write(&file, run("kv export log").ok()).unwrap();
    dev.kv(&["import", file.to_str().unwrap(), "--type", "events"]).ok();

    assert_eq!(run("kv get --type events log ada/2").ok().trim(), r#"{"total":2}"#);
    assert_eq!(run("kv list --type events log --prefix ada/").ok(), "ada/1\nada/2\n");
    let metrics = Http::connect(&dev.address("node1", "admin")).ask("GET", "/metrics", &[], b"").text();
    assert!(metrics.contains("rondel_core_partition_queries_total{asked=\"owners\"} 1\n"), "{metrics}");
    assert_eq!(run("kv list --type events log").ok(), "ada/1\nada/2\nada0\n");
    assert_eq!(run("mapreduce --type events log --field total --reduce reduce_sum").ok().trim(), "7");
    run("search create totals").ok();
    run("search attach totals log --type events").ok();
    assert!(run("search totals total:4").ok().contains("ada0"));

    run("dt counter add --type clicks ada home 3").ok();
    assert_eq!(run("dt counter get --type clicks ada home").ok(), "3\n");
    assert_eq!(run("kv list --type clicks ada").ok(), "home\n");
    let props =
        Http::connect(&dev.address("node1", "http")).ask("GET", "/types/clicks/props", &[], b"").text();
    let props = &json(&props)["props"];
    assert_eq!([&props["placement"], &props["chash_keyfun"]["fun"]], ["bucket", "chash_bucketonly_keyfun"]);
}
