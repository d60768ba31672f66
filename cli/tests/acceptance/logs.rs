//! The logs of real nodes: a blocked reader, the level, slow requests and the support bundle.

use crate::harness::{Dev, Http, Node, RONDEL, eventually, json, rondel, send};
use nix::sys::signal::Signal;
use std::{fs, process::Command};

const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

#[test]
fn a_node_whose_log_is_not_read_serves_counts_the_dropped_lines_and_stops() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new("sh");
    let script = r#"mkfifo log; cat log >&2 & echo $! >reader; exec "$@" 2>log"#;
    command.current_dir(&folder).args(["-c", script, "sh", RONDEL]);
    command.args(crate::harness::start(&folder.path().join("data"), &[] as &[&str]).get_args());
    let mut node = Node::from_command(&mut command);
    node.serves();
    let reader = fs::read_to_string(folder.path().join("reader")).unwrap().trim().parse().unwrap();

    // Each change logs its filter.
    let filter = format!("info,{}=debug", "x".repeat(100_000));
    let block_log = || {
        send(reader, Signal::SIGSTOP);
        let dropped = || node.gauge("rondel_log_dropped_lines_total");
        let before = dropped();
        eventually("a dropped line", || {
            rondel(["log", "level", &filter, "--admin", node.admin()]).ok();
            (dropped() > before).then_some(())
        });
    };
    block_log();
    assert_eq!(Http::connect(node.http()).put("/buckets/b/keys/k", &[], "value").status, 204);
    send(reader, Signal::SIGCONT);
    eventually("the report", || node.log().contains("log lines were dropped").then_some(()));

    block_log();
    node.process().signal(Signal::SIGTERM);
    eventually("the node's exit", || (!node.process().runs()).then_some(()));
    send(reader, Signal::SIGKILL);
}

#[test]
fn any_node_changes_log_levels_lists_failed_requests_and_gives_a_bundle_without_data() {
    let cluster = Dev::with_s3(3, &[]);
    let admin = cluster.address("node1", "admin");
    let run = |line: &str| rondel(line.split(' ').chain(["--admin", &admin]));
    let report = |line: &str| json(&run(&format!("{line} --format json")).ok());

    let levels = &report("log level info,rondel_core=debug --node node2")["levels"];
    assert_eq!([&levels["node1"], &levels["node2"]], ["info", "info,rondel_core=debug"]);
    run("log level loud").fails(1, &["not a log level"]);
    run("log level info --node node9").fails(1, &["no member"]);

    cluster.steer("pause", "node3").ok();
    let path = "/buckets/b/keys/private%1B%0A%FF?pw=3&timeout=300";
    let header = format!("traceparent: {TRACEPARENT}");
    assert_eq!(Http::connect(&cluster.address("node2", "http")).put(path, &[&header], "private").status, 503);
    cluster.steer("kill", "node3").ok();
    assert_ne!(cluster.kv_at("node2", &["put", "b", "private", "private", "--pw", "3"]).code, Some(0));

    let failure = |api: &str| {
        eventually("an entry", || {
            let requests = report("log slow")["requests"].as_array()?.clone();
            requests.into_iter().find(|request| request["api"] == api && request["outcome"] == "failed")
        })
    };
    assert_eq!(failure("http")["traceparent"], TRACEPARENT);
    assert_eq!(failure("pb")["node"], "node2");
    assert!(run("log slow").ok().contains(r"key: default/b/private\u{1b}\n\xff"));
    eventually("the lines", || {
        let log = cluster.log("node2");
        [TRACEPARENT, "DEBUG", "=node3"].iter().all(|part| log.contains(part)).then_some(())
    });
    assert_eq!(report("log level --reset --node node2")["levels"]["node2"], "info");

    let bundle = run("support-bundle").ok();
    assert_eq!(json(&bundle)["errors"], json("{}"));
    assert!(bundle.contains(TRACEPARENT) && bundle.contains("rondel_client_slow_requests_total"));
    assert!(!bundle.contains("private") && !bundle.contains(&cluster.s3_key().1));
}
