//! What clients and operators see while the clocks of real processes are wrong.

use crate::harness::{Clocks, Dev, Http, eventually, json, rondel};

/// Sets the clock of the only node, and waits until the doctor's rules have noticed.
fn set_clock(dev: &Dev, clocks: &Clocks, is_ahead: bool) {
    clocks.set(dev.pid("node1").unwrap(), if is_ahead { 100 * 86_400 } else { 0 });
    eventually("a finding that matches the clock", || {
        (has_finding(dev, "clocks-jumped") == is_ahead).then_some(())
    });
}

fn has_finding(dev: &Dev, rule: &str) -> bool {
    let report = rondel(["doctor", "--format", "json", "--admin", &dev.admins()[0]]).out;
    json(report.lines().next().unwrap())["findings"]
        .as_array()
        .unwrap()
        .iter()
        .any(|finding| finding["rule"] == rule)
}

#[test]
fn a_jump_ahead_deletes_nothing_by_age_and_leaves_no_stale_cache() {
    const PAGE: &str = "/buckets/b/keys/page";
    let clocks = Clocks::new();
    let dev = Dev::in_environment(1, &[], clocks.environment());
    let http = || Http::connect(&dev.address("node1", "http"));
    let backups = dev.scratch("backups");
    let backups = backups.to_str().unwrap();
    let back_up =
        || rondel(["backup", "create", backups, "--full", "--keep", "30d", "--admin", &dev.admins()[0]]).ok();
    let listed_lines = || rondel(["backup", "list", backups]).ok().lines().count();
    http().put("/buckets/b/keys/fresh", &[], "1");
    back_up();
    let lines_before = listed_lines();

    set_clock(&dev, &clocks, true);
    dev.kv(&["erase", "b", "--older-than", "30d"]).ok();
    assert_eq!(http().get("/buckets/b/keys/fresh").status, 200);
    back_up();
    assert_eq!(listed_lines(), lines_before + 1);

    http().put(PAGE, &[], "1");
    let cached = http().get(PAGE);
    set_clock(&dev, &clocks, false);
    http().put(PAGE, &[&format!("X-Riak-Vclock: {}", cached.header("x-riak-vclock"))], "2");

    let condition = format!("If-Modified-Since: {}", cached.header("last-modified"));
    let revalidated = http().ask("GET", PAGE, &[&condition], b"");
    assert_eq!(revalidated.text(), "2");
    assert_ne!(revalidated.header("last-modified"), cached.header("last-modified"));
    eventually("a note on future timestamps", || has_finding(&dev, "future-timestamps").then_some(()));
}

#[test]
fn a_backup_from_the_future_neither_prevents_nor_hides_later_ones() {
    let clocks = Clocks::new();
    let dev = Dev::in_environment(1, &[], clocks.environment());
    let http = || Http::connect(&dev.address("node1", "http"));
    let directory = dev.scratch("backups");
    let backup = |words: &[&str]| {
        let rest = [directory.to_str().unwrap(), "--format", "json", "--admin", &dev.admins()[0]];
        json(&rondel(["backup"].iter().chain(words).chain(&rest).copied()).ok())
    };
    let back_up_with = |key: &str| {
        http().put(&format!("/buckets/b/keys/{key}"), &[], "1");
        backup(&["create"])
    };

    set_clock(&dev, &clocks, true);
    let future = back_up_with("ahead");
    set_clock(&dev, &clocks, false);
    let full = back_up_with("corrected");
    let incremental = back_up_with("latest");
    assert_eq!((&full["after"], &incremental["after"]), (&serde_json::Value::Null, &full["name"]));

    let restored_keys = |words: &[&str]| {
        let empty = Dev::start(1);
        let rest = [directory.to_str().unwrap(), "--admin", &empty.admins()[0]];
        rondel(["backup", "restore"].iter().chain(words).chain(&rest).copied()).ok();
        empty.kv(&["list", "b"]).ok().lines().count()
    };
    assert_eq!(restored_keys(&["--at", future["name"].as_str().unwrap()]), 1);
    assert_eq!(restored_keys(&["--at", full["name"].as_str().unwrap()]), 2);
    assert_eq!(restored_keys(&[]), 3);
}
