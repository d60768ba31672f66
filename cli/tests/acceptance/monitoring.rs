//! Monitoring of clients' requests and of the services, with real nodes and a real Prometheus.

use crate::{
    alerts::{Prometheus, is_about_this_machine},
    harness::{Answer, Dev, Ended, Http, eventually, finds, json, look_for, rondel},
    s3_client::S3,
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, fs, process::Command, thread};

const DASHBOARD: &str = include_str!("../../../deploy/grafana/rondel.json");
const JSON: &str = "Content-Type: application/json";

#[test]
fn every_panel_has_data_and_each_fault_of_a_service_fires_its_alert() {
    let dev = Dev::with_flags(3, &["--s3", "--dynamodb"], &[], Vec::new());
    let Some(prometheus) = Prometheus::of_cluster(&dev) else { return };
    set_up_services(&dev);
    back_up(&dev);

    every_panel_has_data(&dev, &prometheus);
    fires(&prometheus, &[], &[], || use_every_service(&dev));
    assert_eq!(states(&dev), json!(vec!["available"; 8]));
    promtool_accepts_the_metrics(&dev);

    // A node saves its index only every 30 s, so this fault shows at some time during the next steps.
    let segments = dev.data("node1").join("search");
    fs::create_dir_all(&segments).unwrap();
    fs::rename(&segments, dev.scratch("segments")).unwrap();
    fs::write(&segments, "not a directory").unwrap();
    assert_eq!(put(&dev, "/buckets/articles/keys/another").status, 204);
    let pending = ["RondelSearchBehind"];

    // Each fault stays, so the list of alerts grows.
    let mut alerts = vec!["RondelQuotaNearlyFull"];
    run(&dev, &["quota", "set", "--bucket", "books", "objects=1"]).ok();
    fires(&prometheus, &alerts, &pending, || drop(put(&dev, "/buckets/books/keys/another")));

    alerts.extend(["RondelHooksFail", "RondelRequestsFail", "RondelJobsFail"]);
    fires(&prometheus, &alerts, &pending, || fail_a_hook_and_a_job(&dev));
    each_listener_has_classified_its_requests(&dev, &prometheus);

    alerts.extend(pending);
    fires(&prometheus, &alerts, &[], || fail_a_hook_and_a_job(&dev));

    // The backlog occupies the script workers, so the other faults can't be kept up beside it.
    fires(&prometheus, &["RondelHooksBehind"], &alerts, || refill_hook_backlog(&dev));
}

#[test]
fn with_two_of_three_nodes_down_each_capability_is_reported_as_it_behaves() {
    let dev = Dev::with_s3(3, &[]);
    set_up_services(&dev);
    use_every_service(&dev);

    dev.steer("kill", "node3").ok();
    eventually("a node that is down", || {
        (dev.status_of("node1")["members"][2]["state"] == "down").then_some(())
    });
    assert_eq!(states(&dev), json!(vec!["available"; 7]));
    back_up(&dev);

    dev.steer("kill", "node2").ok();
    let expected = json!([
        "degraded",
        "degraded",
        "unavailable",
        "unavailable",
        "unavailable",
        "unavailable",
        "unavailable"
    ]);
    eventually("capabilities that are unavailable", || (states(&dev) == expected).then_some(()));
    let status = run(&dev, &["status"]).ok();
    assert!(status.contains("unavailable to clients: consistent-keys, search, mapreduce, s3\n"), "{status}");
    assert!(!status.contains("is served"), "{status}");

    assert_eq!(put(&dev, "/buckets/articles/keys/k").status, 204);
    assert!(http(&dev, "GET", "/buckets/books/keys/k", "").status < 400);
    assert_eq!(http(&dev, "POST", "/types/counters/buckets/b/datatypes/k", "1").status, 204);
    // Some of these requests fail only after some seconds.
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(http(&dev, "GET", "/buckets/books/keys?keys=true", "").status, 503));
        scope.spawn(|| assert_eq!(http(&dev, "GET", "/types/locks/buckets/b/keys/k", "").status, 503));
        scope.spawn(|| assert_eq!(http(&dev, "GET", "/search/query/library?q=*:*", "").status, 503));
        scope.spawn(|| assert_eq!(job(&dev, "() => []").status, 503));
        scope.spawn(|| assert_eq!(s3(&dev).get("/files/k").status, 503));
        scope.spawn(|| {
            Prometheus::finds(
                &dev,
                &["RondelMajorityDown", "RondelCapabilityUnavailable", "RondelRegistersUnavailable"],
            );
        });
    });

    dev.steer("start", "node3").ok();
    eventually("a node that learns of the backup that it has missed", || {
        (last_backup(&dev, "node3") == last_backup(&dev, "node1")).then_some(())
    });
    assert_eq!(last_backup(&dev, "node3")["incremental"], false);
}

#[test]
fn a_bucket_with_one_replica_is_degraded_and_its_broken_listing_counts_as_failed() {
    let dev = Dev::start(3);
    run(&dev, &["bucket-type", "create", "single", "n_val=1", "--activate"]).ok();
    dev.steer("kill", "node3").ok();
    eventually("degraded objects", || (states(&dev)[0] == "degraded").then_some(()));
    assert!(run(&dev, &["status"]).ok().contains("n_val=1"));

    let listing = http(&dev, "GET", "/types/single/buckets/b/keys?keys=stream", "");
    assert!(listing.status == 200 && listing.text().contains("error"), "{}", listing.text());

    let counted = r#"rondel_client_requests_total{api="http",operation="list",outcome="failed"} 1"#;
    eventually("a failed listing", || {
        Http::connect(&dev.address("node1", "admin")).get("/metrics").text().contains(counted).then_some(())
    });
}

#[test]
fn an_old_backup_and_a_nearly_full_disk_fire_their_alerts_until_they_are_remedied() {
    let mut dev = Dev::with(1, &["cluster.replicas=1", "store.disk_reserve_bytes=1MiB"]);
    let Some(prometheus) = Prometheus::of_cluster(&dev) else { return };
    assert_eq!(last_backup(&dev, "node1"), Value::Null);
    back_up(&dev);

    // Two days pass while the node is down.
    let file = dev.data("node1").join("last-backup.json");
    let mut record = json(&eventually("a saved record", || fs::read_to_string(&file).ok()));
    dev.interrupt();
    record["finished_ms"] = (record["finished_ms"].as_u64().unwrap() - 48 * 3_600_000).into();
    fs::write(&file, record.to_string()).unwrap();
    let disk = dev.start_again_in_room("node1", "size=320m");
    if disk.is_none() {
        dev.start_again();
    }

    prometheus.fires("rondel", &["RondelBackupOld"]);
    finds(&["--admin", &dev.address("node1", "admin")], "backup-old", &["2 days old"]);
    back_up(&dev);
    prometheus.fires("rondel", &[]);

    let Some(disk) = disk else { return };
    // The node may allocate a log segment between the measurement and the allocation, which then fails.
    eventually("a disk with 8 MiB free", || {
        let length = fs4::available_space(&disk).unwrap().checked_sub(8 << 20)?;
        let mut fill = Command::new("fallocate");
        fill.arg(format!("--length={length}")).arg(disk.join("core"));
        fill.status().unwrap().success().then_some(())
    });
    prometheus.fires("rondel", &["RondelDiskNearlyFull"]);
}

fn set_up_services(dev: &Dev) {
    let hook = |stage: &str, source: &str| {
        let file = dev.scratch("hook.js");
        fs::write(&file, source).unwrap();
        format!("{stage}={}", run(dev, &["hook", "upload", file.to_str().unwrap()]).ok().trim())
    };
    for (name, property) in [
        ("locks", "consistent=true".to_owned()),
        ("counters", "datatype=counter".to_owned()),
        ("strict", hook("precommit", "() => 'fail'")),
        ("broken", hook("precommit", "(object) => object.value.data")),
        ("slow", hook("postcommit", "() => { for (;;); }")),
    ] {
        run(dev, &["bucket-type", "create", name, &property, "--activate"]).ok();
    }

    assert_eq!(put(dev, "/buckets/books/keys/k").status, 204);
    run(dev, &["quota", "set", "--bucket", "books", "objects=100"]).ok();
    run(dev, &["search", "create", "library"]).ok();
    run(dev, &["search", "attach", "library", "articles"]).ok();
    assert_eq!(s3(dev).put("/files", b"").status, 200);
}

/// Sends requests that a healthy cluster serves, or rejects as the client's error.
fn use_every_service(dev: &Dev) {
    assert_eq!(put(dev, "/buckets/articles/keys/k").status, 204);
    assert_eq!(put(dev, "/types/strict/buckets/b/keys/k").status, 403);
    assert_eq!(http(dev, "GET", "/buckets/books/keys/absent", "").status, 404);
    assert_eq!(http(dev, "GET", "/search/query/library?q=*:*", "").status, 200);
    assert_eq!(job(dev, "() => []").status, 200);
    assert_eq!(s3(dev).put("/files/k", b"data").status, 200);

    let transaction =
        json!({ "items": [{ "op": "delete", "type": "locks", "bucket": "b", "key": "absent" }] });
    assert_eq!(http(dev, "POST", "/transaction", &transaction.to_string()).status, 200);
}

fn fail_a_hook_and_a_job(dev: &Dev) {
    assert_eq!(put(dev, "/types/broken/buckets/b/keys/k").status, 403);
    assert_eq!(job(dev, "(object) => object.value.data").status, 500);
}

/// Replaces the calls that have ended, so that the backlog stays between the alert's threshold and the bucket's limit.
fn refill_hook_backlog(dev: &Dev) {
    const BACKLOG: usize = 200;

    let metrics = Http::connect(&dev.address("node1", "admin")).get("/metrics").text();
    let gauge = metrics.lines().find_map(|line| line.strip_prefix("rondel_script_hook_backlog_writes "));
    let backlog: usize = gauge.unwrap().parse().unwrap();

    for key in backlog..BACKLOG {
        // A node on a busy machine may shed a put. The next refill makes up for it.
        let answer = put(dev, &format!("/types/slow/buckets/b/keys/{key}"));
        assert!(matches!(answer.status, 204 | 503), "put {key}: {}", answer.text());
    }
}

fn promtool_accepts_the_metrics(dev: &Dev) {
    let metrics = Http::connect(&dev.admins()[0]).get("/metrics").text();
    let series = metrics.lines().filter(|line| line.starts_with(char::is_alphabetic)).count();
    assert!((1_000..4_500).contains(&series), "{series} series in {} bytes", metrics.len());

    fs::write(dev.scratch("metrics"), metrics).unwrap();
    let input = fs::File::open(dev.scratch("metrics")).unwrap();
    let checked = Command::new("promtool").args(["check", "metrics"]).stdin(input).output().unwrap();

    // These names are released. Their `pb` stands for Protocol Buffers, not for petabytes.
    let is_known = |line: &&str| line.starts_with("rondel_cli_pb_") && line.ends_with("abbreviated units");
    let report = String::from_utf8(checked.stderr).unwrap();
    assert_eq!(report.lines().find(|line| !is_known(line)), None, "{report}");
}

fn every_panel_has_data(dev: &Dev, prometheus: &Prometheus) {
    let dashboard = json(DASHBOARD);
    let targets =
        dashboard["panels"].as_array().unwrap().iter().filter_map(|panel| panel["targets"].as_array());
    let with_values = |target: &Value| {
        let expression = target["expr"].as_str().unwrap();
        expression.replace("$cluster", "rondel").replace("$node", ".*").replace("$__rate_interval", "1m")
    };
    let mut empty: Vec<String> = targets.flatten().map(with_values).collect();
    assert!(empty.len() > 60, "{empty:?}");

    look_for(|| {
        use_every_service(dev);
        empty.retain(|expression| prometheus.query(expression).iter().all(|value| value.is_nan()));
        empty.is_empty().then_some(())
    });
    assert!(empty.is_empty(), "no data: {empty:#?}");
}

fn each_listener_has_classified_its_requests(dev: &Dev, prometheus: &Prometheus) {
    let batch = json!({ "items": [{ "key": "a", "value": "1" }, { "key": "b", "value": "2" }] });
    assert_eq!(http(dev, "POST", "/types/broken/buckets/b/batch/put", &batch.to_string()).status, 200);
    dev.kv_at("node2", &["put", "--type", "broken", "b", "k", "1"]).fails(1, &["the script has failed"]);
    dev.kv_at("node2", &["put", "--type", "strict", "b", "k", "1"]).fails(1, &["it returned"]);
    assert_eq!(S3::anonymous(&dev.address("node1", "s3")).get("/files/k").status, 403);
    assert_eq!(
        Http::connect(&dev.address("node1", "admin")).get("/v1/object?bucket=books&key=k").status,
        200
    );

    eventually("a write that the quota refuses", || {
        (put(dev, "/buckets/books/keys/third").status == 403).then_some(())
    });

    let expected = [
        ("admin", "read", "ok"),
        ("http", "mapreduce", "failed"),
        ("http", "search", "ok"),
        ("http", "write", "client_error"),
        ("http", "write", "failed"),
        ("http", "write", "refused"),
        ("pb", "write", "client_error"),
        ("pb", "write", "failed"),
        ("s3", "read", "refused"),
        ("s3", "write", "ok"),
    ];
    for (api, operation, outcome) in expected {
        let series = format!(
            "rondel_client_requests_total{{api='{api}', operation='{operation}', outcome='{outcome}'}} > 0"
        );
        eventually(&series, || prometheus.query(&series).pop());
    }
    eventually("vitals with failed writes", || {
        put(dev, "/types/broken/buckets/b/keys/k");
        let vitals = &dev.status_of("node1")["node"]["vitals"];
        (vitals["writes"]["failed"].as_u64()? > 0 && vitals["apis"]["http"]["failed"].as_u64()? > 0)
            .then_some(())
    });
}

/// Repeats `cause` until exactly `alerts` fire, apart from `ignored`. A busy test machine may also have slow requests.
#[track_caller]
fn fires(prometheus: &Prometheus, alerts: &[&str], ignored: &[&str], mut cause: impl FnMut()) {
    let wanted: BTreeSet<String> = alerts.iter().map(ToString::to_string).collect();
    let mut firing = BTreeSet::new();

    look_for(|| {
        cause();
        firing = prometheus.firing("rondel");
        firing.retain(|alert| alert != "RondelRequestsSlow" && !ignored.contains(&alert.as_str()));
        firing.retain(|alert| !is_about_this_machine(alert));
        (firing == wanted).then_some(())
    });
    assert_eq!(firing, wanted);
}

/// Returns the state of each capability, as the first node sees it.
fn states(dev: &Dev) -> Value {
    let status = dev.status_of("node1");
    status["capabilities"].as_array().unwrap().iter().map(|capability| capability["state"].clone()).collect()
}

fn back_up(dev: &Dev) {
    run(dev, &["backup", "create", dev.scratch("backups").to_str().unwrap()]).ok();
}

fn last_backup(dev: &Dev, node: &str) -> Value {
    json(&Http::connect(&dev.address(node, "admin")).get("/v1/backups").text())["last"].clone()
}

fn run(dev: &Dev, arguments: &[&str]) -> Ended {
    rondel(arguments.iter().copied().chain(["--dir", dev.dir().to_str().unwrap()]))
}

fn http(dev: &Dev, method: &str, path: &str, body: &str) -> Answer {
    Http::connect(&dev.address("node1", "http")).ask(method, path, &[JSON], body.as_bytes())
}

/// Overwrites a key, so that repeated writes make no siblings.
fn put(dev: &Dev, path: &str) -> Answer {
    http(dev, "PUT", &format!("{path}?replace=true"), r#"{"title":"a book"}"#)
}

fn job(dev: &Dev, map: &str) -> Answer {
    let job = json!({ "inputs": "books", "query": [{ "map": { "source": map } }] });
    http(dev, "POST", "/mapred", &job.to_string())
}

fn s3(dev: &Dev) -> S3 {
    S3::new(&dev.address("node1", "s3"), dev.s3_key())
}
