//! MapReduce jobs and script hooks, with real worker processes.

use crate::harness::{Dev, Ended, Http, Node, RONDEL, Running, eventually, json, look_for, rondel};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::{fs, process::Command};

const ORDERS: u64 = 1_200;
const SUM: u64 = ORDERS * (ORDERS + 1) / 2;
const TOTAL: &str = "(order) => [JSON.parse(order.values[0].data).total]";
const VALIDATE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../kv/mapreduce/examples/validate-json.js");

#[test]
fn jobs_and_hooks_run_in_workers_and_survive_bad_scripts() {
    let dev = Dev::start(3);
    let file = dev.scratch("orders");
    let order = |total: u64| json!({ "key": format!("order-{total}"), "value": json!({ "total": total }).to_string() });
    fs::write(&file, (1..=ORDERS).map(|total| format!("{}\n", order(total))).collect::<String>()).unwrap();
    dev.kv(&["import", file.to_str().unwrap(), "--bucket", "orders"]).ok();
    assert_sums(&dev);
    http_has_riak_s_responses(&dev);
    a_bad_script_fails_only_its_job(&dev);
    a_job_ends_when_it_is_stopped_or_its_client_is_gone(&dev);
    a_misspelt_bucket_or_field_gets_a_warning(&dev);
    a_hook_that_can_not_run_is_refused(&dev);
    a_hook_validates_writes(&dev);
    dev.steer("kill", "node2").ok();
    assert_sums(&dev);
}

fn run(dev: &Dev, arguments: &[&str]) -> Ended {
    rondel(arguments.iter().copied().chain(["--dir", dev.dir().to_str().unwrap()]))
}

fn assert_sums(dev: &Dev) {
    for phases in
        [["--field", "total", "--reduce", "reduce_sum"], ["--map", TOTAL, "--reduce", "Riak.reduceSum"]]
    {
        assert_eq!(run(dev, &[&["mapreduce", "orders"], &phases[..]].concat()).ok().trim(), SUM.to_string());
    }
}

fn post(address: &str, path: &str, job: &Value) -> (u16, String) {
    let headers = ["Content-Type: application/json"];
    let answer = Http::connect(address).ask("POST", path, &headers, job.to_string().as_bytes());
    (answer.status, answer.text())
}

fn http_has_riak_s_responses(dev: &Dev) {
    let address = dev.address("node1", "http");
    let query =
        json!([{ "map": { "source": TOTAL, "keep": true } }, { "reduce": { "name": "Riak.reduceMax" } }]);
    let job = json!({ "inputs": [["orders", "order-2"], ["orders", "order-1"]], "query": query });
    assert_eq!(post(&address, "/mapred", &job), (200, "[[2,1],[2]]".into()));
    assert!(post(&address, "/mapred?chunked=true", &job).1.contains(r#"{"phase":1,"data":[2]}"#));
    for (source, status, why) in
        [("(", 400, "SyntaxError"), ("(v) => v.a.b", 500, r#"{"error":"the job has failed"#)]
    {
        let answer = post(
            &address,
            "/mapred",
            &json!({ "inputs": "orders", "query": [{ "map": { "source": source } }] }),
        );
        assert!(answer.0 == status && answer.1.contains(why), "{answer:?}");
    }
}

fn a_bad_script_fails_only_its_job(dev: &Dev) {
    let pids = ["node1", "node2", "node3"].map(|node| dev.pid(node));
    for (statement, why) in [
        ("for (;;);", "5s of CPU time"),
        ("(function again() { again(); again(); })();", "stack"),
        ("for (const all = []; ; ) all.push(new Uint8Array(1 << 22));", "memory"),
    ] {
        let map = format!("(order) => {{ if (order.key == 'order-7') {statement} return []; }}");
        let run_job = || {
            let mut job = Running::spawn(
                Command::new(RONDEL).args(["mapreduce", "orders", "--map", &map, "--dir"]).arg(dev.dir()),
            );
            (0..4).find_map(|_| look_for(|| (!job.runs()).then_some(()))).expect("the job ends");
            job.ended()
        };

        // A worker has a low priority. On a busy machine, its node may give up on it before it has had five seconds.
        let ended = (0..5).map(|_| run_job()).find(|ended| !ended.err.contains("did not respond within"));
        ended.expect("a worker gets its CPU time").fails(1, &["phase 0, key `orders/order-7`", why]);
    }
    assert_eq!(["node1", "node2", "node3"].map(|node| dev.pid(node)), pids);
    assert_sums(dev);
}

fn a_job_ends_when_it_is_stopped_or_its_client_is_gone(dev: &Dev) {
    let slow = "() => { for (let n = 0; n < 3e6; n++); return []; }";
    let start = || {
        let mut command = Command::new(RONDEL);
        Running::spawn(command.args([
            "mapreduce",
            "orders",
            "--map",
            slow,
            "--hosts",
            &dev.address("node3", "pb"),
        ]))
    };
    let admin = dev.address("node1", "admin");
    let jobs = || json(&rondel(["jobs", "--admin", &admin, "--format", "json"]).ok())["jobs"].clone();
    let listed = || eventually("a job in the list", || jobs().get(0).cloned());
    let (client, job) = (start(), listed());
    assert_eq!((&job["node"], &job["bucket"]), (&json!("node3"), &json!("orders")));
    let stop = || rondel(["jobs", "stop", job["id"].as_str().unwrap(), "--admin", &admin]);
    assert!(stop().ok().starts_with("stopped job"));
    client.ended().fails(1, &["the job was stopped"]);
    stop().fails(4, &["no such job"]);

    let (client, _) = (start(), listed());
    client.ended_by(Signal::SIGKILL);
    eventually("the end of a job without a client", || (jobs() == json!([])).then_some(()));
}

fn a_misspelt_bucket_or_field_gets_a_warning(dev: &Dev) {
    let count =
        |bucket, field| run(dev, &["mapreduce", bucket, "--field", field, "--reduce", "reduce_count_inputs"]);
    assert_eq!(count("orders", "total").ok().trim(), ORDERS.to_string());
    assert!(count("ordrs", "total").err.contains("the bucket `ordrs` does not exist"));
    assert!(count("orders", "totl").err.contains(r#"no object has a value in the field "totl""#));
}

fn a_hook_that_can_not_run_is_refused(dev: &Dev) {
    let absent = format!("script:absent.js@{}", "0".repeat(64));
    let hook = format!("postcommit={absent}");
    assert!(run(dev, &["bucket-type", "create", "t", &hook]).err.contains("is not stored"));
    assert!(run(dev, &["bucket-type", "update", "default", &hook]).err.contains("is not stored"));
    assert!(
        run(dev, &["bucket-type", "create", "t", "datatype=set", &hook]).err.contains("hooks do not run")
    );

    let props = json!({ "props": { "precommit": [{ "name": absent }] } }).to_string();
    let mut http = Http::connect(&dev.address("node1", "http"));
    let answer = http.ask("PUT", "/buckets/b/props", &["Content-Type: application/json"], props.as_bytes());
    assert!(answer.status == 400 && answer.text().contains("is not stored"), "{}", answer.text());
}

fn a_hook_validates_writes(dev: &Dev) {
    let hook = format!("precommit={}", run(dev, &["hook", "upload", VALIDATE]).ok().trim());
    run(dev, &["bucket-type", "create", "people", &hook, "--activate"]).ok();
    let put = |value| dev.kv_at("node2", &["put", "staff", "ada", value, "--type", "people"]);
    eventually("a node that serves the new type", || {
        (put(r#"{"name":"Ada"}"#).code == Some(0)).then_some(())
    });
    put("{").fails(1, &["validate-json.js", "the value is not JSON"]);

    let broken = dev.scratch("broken.js");
    fs::write(&broken, "function (").unwrap();
    run(dev, &["hook", "upload", broken.to_str().unwrap()]).fails(2, &["does not compile", "SyntaxError"]);
    fs::write(&broken, "() => { for (;;); }").unwrap();
    let hook = format!("precommit={}", run(dev, &["hook", "upload", broken.to_str().unwrap()]).ok().trim());
    run(dev, &["bucket-type", "update", "people", &hook]).ok();
    eventually("a hook that loops", || put("{}").err.contains("250ms of CPU time").then_some(()));
    crate::harness::finds(&["--dir", dev.dir().to_str().unwrap()], "scripts-fail", &["broken.js"]);
    eventually("node2's failure in node1's list", || {
        let list = rondel(["hook", "list", "--admin", &dev.address("node1", "admin")]).ok();
        assert!(list.contains("precommit"), "{list}");
        list.contains("key `people/staff/ada`: the function exceeded").then_some(())
    });
}

#[test]
fn hook_test_runs_a_script_without_a_cluster() {
    assert!(rondel(["hook", "test", VALIDATE, r#"{"name":"Ada"}"#]).ok().contains(r#""name_bin": "Ada""#));
    rondel(["hook", "test", VALIDATE, "{}"]).fails(1, &["refuses the write: the value has no name"]);
    rondel(["hook", "test", VALIDATE, "--delete", "--post-commit"])
        .fails(1, &["it must return nothing, or a list"]);

    let script = tempfile::NamedTempFile::new().unwrap();
    let source = "\u{feff}const A = 1;\r\n(object) => object.a.b";
    fs::write(&script, Vec::from_iter(source.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
    rondel(["hook", "test", script.path().to_str().unwrap(), "1"]).fails(1, &["TypeError", "(line 2)"]);
}

#[test]
fn guests_run_no_scripts_once_security_is_on_and_settings_turn_them_off() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &["--set", "scripts.enabled=false"]);
    node.serves();
    let job = |query: Value| post(node.http(), "/mapred", &json!({ "inputs": [["b", "k"]], "query": query }));
    assert_eq!(job(json!([])), (200, r#"[["b","k"]]"#.into()));
    let (status, text) = job(json!([{ "map": { "name": "Riak.mapValues" } }]));
    assert!(status == 400 && text.contains("scripts.enabled"), "{status} {text}");

    rondel(["security", "enable", "--admin", node.admin()]).ok();
    let mut guest = Http::connect(node.http());
    assert_eq!(guest.put("/buckets/b/keys/k", &[], "guests still write").status, 204);
    assert_eq!(job(json!([])).0, 401);
    let props =
        json!({ "props": { "precommit": [{ "name": format!("script:x@{}", "0".repeat(64)) }] } }).to_string();
    let headers = ["Content-Type: application/json"];
    assert_eq!(guest.ask("PUT", "/buckets/b/props", &headers, props.as_bytes()).status, 401);
    let update = json!({ "name": "default", "props": json(&props)["props"] }).to_string();
    assert_eq!(
        Http::connect(node.admin())
            .ask("POST", "/v1/bucket-types/update", &headers, update.as_bytes())
            .status,
        403
    );
}
