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
