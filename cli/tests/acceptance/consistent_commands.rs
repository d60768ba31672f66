//! Consistent buckets through `rondel kv`, `rondel lock` and the Rust client, on one cluster.

use crate::{
    harness::{Dev, Ended, RONDEL, Running, eventually, json, records, rondel},
    transaction_clients,
};
use futures_util::future::join_all;
use nix::sys::signal::Signal;
use rondel_client::{Bucket, Client, Object, Value};
use std::{collections::BTreeSet, fs, process::Command};

const NODES: [&str; 3] = ["node1", "node2", "node3"];

#[test]
fn consistent_buckets_serve_commands_clients_and_locks() {
    let dev = Dev::start(3);
    dev.settle();
    run(&dev, &["bucket-type", "create", "strong", "consistent=true", "--activate"]).ok();
    assert!(run(&dev, &["bucket-type", "list"]).ok().contains("consistent"));
    for node in NODES {
        eventually("a node that serves the new type", || {
            (dev.kv_at(node, &["get", "b", "k", "--type", "strong"]).code == Some(4)).then_some(())
        });
    }
    writes_are_conditional(&dev);
    an_import_creates_and_never_replaces(&dev);
    fifty_clients_lose_no_increment(&dev);
    transaction_clients::the_command_commits_once_and_names_a_false_condition(&dev);
    transaction_clients::the_command_adds_within_bounds(&dev);
    transaction_clients::functions_are_serializable(&NODES.map(|node| dev.address(node, "pb")));
    a_benchmark_overwrites_keys(&dev);
    a_lock_needs_a_consistent_type(&dev);
    locks_exclude_each_other_with_growing_tokens(&dev);
    a_lock_passes_on_signals_and_the_exit_code(&dev);
    the_lock_of_a_killed_holder_expires(&dev);
    no_worker_runs_beside_the_next_holder(&dev);
    a_command_under_nohup_survives_a_hangup(&dev);
    a_lock_survives_one_lost_node_but_not_two(&dev);
}

fn writes_are_conditional(dev: &Dev) {
    let created = json(&kv(dev, &["put", "b", "k", "one", "--format", "json"]).ok());
    kv(dev, &["put", "b", "k", "two"]).fails(6, &["already exists", "rondel kv set b k --type strong"]);
    let read = json(&kv(dev, &["get", "b", "k", "--format", "json"]).ok());
    assert_eq!((&read["values"][0]["value"], &read["token"]), (&"one".into(), &created["token"]));

    let context = read["context"].as_str().unwrap();
    let replaced = json(&kv(dev, &["put", "b", "k", "two", "--context", context, "--format", "json"]).ok());
    assert!(replaced["token"].as_u64().unwrap() > created["token"].as_u64().unwrap());
    kv(dev, &["put", "b", "k", "three", "--context", context]).fails(6, &["has changed"]);
    kv(dev, &["delete", "b", "k", "--context", context]).fails(6, &["has changed"]);
    assert_eq!(kv(dev, &["get", "b", "k"]).ok(), "two");

    let watch = spawn(dev, &["kv", "watch", "b", "k", "--type", "strong", "--count", "1"]);
    eventually("a watch that has begun", || watch.err().contains("watching").then_some(()));
    kv(dev, &["set", "b", "k", "four"]).ok();
    assert!(watch.ended().ok().contains("four"));

    assert!(kv(dev, &["delete", "b", "k"]).ok().starts_with("deleted"));
    assert!(kv(dev, &["delete", "b", "k"]).ok().contains("did not exist"));
    kv(dev, &["put", "b", "k", "five"]).ok();
}

fn an_import_creates_and_never_replaces(dev: &Dev) {
    let file = dev.scratch("records");
    fs::write(&file, records("cities", 10).join("\n")).unwrap();
    let file = file.to_str().unwrap();
    kv(dev, &["put", "cities", "key 3", "mine"]).ok();
    let report = json(&kv(dev, &["import", file, "--format", "json"]).ok());
    assert_eq!(["records", "existing", "failed"].map(|name| report[name].as_u64()), [9, 1, 0].map(Some));
    kv(dev, &["import", file, "--replace"]).fails(1, &["kept 10 existing values"]);

    let exported: Vec<_> = kv(dev, &["export", "cities"]).ok().lines().map(json).collect();
    assert_eq!(exported.len(), 10);
    assert_eq!((&exported[3]["value"], &exported[4]["value"]), (&"mine".into(), &"value 4 of cities".into()));
}

fn fifty_clients_lose_no_increment(dev: &Dev) {
    const INCREMENTS: usize = 2;
    let hosts = NODES.map(|node| dev.address(node, "pb"));
    let bucket = || Client::new(&hosts).typed_bucket("strong", "counts");
    let count = |found: Option<&Object>| {
        found.map_or(0, |found| found.value().text().unwrap().parse::<usize>().unwrap())
    };
    let increment = async |bucket: Bucket| {
        let (mut tokens, mut unknown) = (Vec::new(), 0);
        while tokens.len() < INCREMENTS {
            match bucket.fetch_update("k", |found| Some(Value::from((count(found) + 1).to_string()))).await {
                Ok(context) => tokens.push(context.unwrap().token().unwrap()),
                Err(error) => {
                    assert!(error.is_unknown() && unknown < 5, "{error}");
                    unknown += 1;
                }
            }
        }
        (tokens, unknown)
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let outcomes = join_all((0..50).map(|_| increment(bucket()))).await;
        let tokens: BTreeSet<u64> = outcomes.iter().flat_map(|(tokens, _)| tokens).copied().collect();
        let unknown: usize = outcomes.iter().map(|(_, unknown)| unknown).sum();
        assert_eq!(tokens.len(), 50 * INCREMENTS);
        let total = count(bucket().get("k").await.unwrap().as_ref());
        assert!((tokens.len()..=tokens.len() + unknown).contains(&total), "{total} with {unknown} unknown");
    });
}

fn a_benchmark_overwrites_keys(dev: &Dev) {
    let line = "bench --type strong --keys 4 --connections 4 --warmup 0 --seconds 1 --read-share 0 --preload --format json";
    let report = json(&run(dev, &line.split(' ').collect::<Vec<_>>()).ok());
    assert!(report["puts"]["ops"].as_u64().unwrap() > 0, "{report}");
    assert!(report["puts"]["errors"].get("failed").is_none(), "{report}");
}

fn a_lock_needs_a_consistent_type(dev: &Dev) {
    run(dev, &["lock", "a", "--type", "default", "--", "true"]).fails(1, &["is not consistent"]);
    run(dev, &["lock", "a", "--type", "other", "--", "true"])
        .fails(4, &["rondel bucket-type create other consistent=true --activate"]);
}

/// The processes also race to create the default bucket type.
fn locks_exclude_each_other_with_growing_tokens(dev: &Dev) {
    let log = dev.scratch("turns");
    let script = r#"echo "$RONDEL_LOCK_TOKEN" >> "$0"; sleep 0.1; echo "$RONDEL_LOCK_TOKEN" >> "$0""#;
    let line = ["lock", "turns", "--ttl", "60", "--", "sh", "-c", script, log.to_str().unwrap()];
    for process in [(); 4].map(|()| spawn(dev, &line)) {
        process.ended().ok();
    }
    let tokens: Vec<u64> =
        fs::read_to_string(log).unwrap().lines().map(|line| line.parse().unwrap()).collect();
    assert!(tokens.is_sorted(), "{tokens:?}");
    assert_eq!(tokens.chunk_by(|one, next| one == next).map(<[u64]>::len).collect::<Vec<_>>(), [2; 4]);
}

fn a_lock_passes_on_signals_and_the_exit_code(dev: &Dev) {
    let ended =
        run(dev, &["lock", "codes", "--ttl", "1h", "--", "sh", "-c", r#"echo "$RONDEL_LOCK_NAME"; exit 42"#]);
    assert_eq!((ended.code, &*ended.out), (Some(42), "codes\n"), "{ended:?}");
    // Each process needs the previous one to have released the lock.
    let line = ["lock", "codes", "--ttl", "1h", "--no-wait", "--"];
    assert_eq!(run(dev, &[&line[..], &["echo", "$HOME;"]].concat()).ok(), "$HOME;\n");
    run(dev, &[&line[..], &["/no/such/program"]].concat()).fails(1, &["cannot run `/no/such/program`"]);
    let holder = spawn(dev, &[&line[..], &["sh", "-c", "echo running; exec sleep 600"]].concat());
    first_line(&holder);
    run(dev, &[&line[..], &["true"]].concat()).fails(6, &[&format!("held by process {}", holder.pid())]);
    assert_eq!(holder.ended_by(Signal::SIGTERM).code, Some(128 + 15));
    run(dev, &[&line[..], &["true"]].concat()).ok();
}

fn the_lock_of_a_killed_holder_expires(dev: &Dev) {
    let holder = spawn(dev, &["lock", "orphan", "--ttl", "2", "--format", "json"]);
    let first = json(&first_line(&holder))["token"].as_u64().unwrap();
    holder.ended_by(Signal::SIGKILL);
    let second = run(dev, &["lock", "orphan", "--", "sh", "-c", r#"echo "$RONDEL_LOCK_TOKEN""#]).ok();
    assert!(second.trim().parse::<u64>().unwrap() > first);
}

fn no_worker_runs_beside_the_next_holder(dev: &Dev) {
    // The worker is a grandchild of the holder, and outlives its parent after SIGUSR1.
    let script = r#"sh -c 'trap "" USR1; echo $$; exec sleep 600'; true"#;
    let check = |signal: Signal, code: Option<i32>| {
        let lock = ["lock", signal.as_str(), "--ttl", "4", "--"];
        let holder = spawn(dev, &[&lock[..], &["sh", "-c", script]].concat());
        // This link disappears when the process exits, even before it is reaped.
        let worker = format!("/proc/{}/cwd", first_line(&holder).trim());
        assert!(fs::exists(&worker).unwrap());
        holder.signal(signal);

        let next = run(dev, &[&lock[..], &["test", "!", "-e", &worker]].concat());
        assert_eq!(next.code, Some(0), "{signal}: {next:?}");
        assert_eq!(holder.ended_by(Signal::SIGCONT).code, code, "{signal}");
    };

    std::thread::scope(|scope| {
        scope.spawn(|| check(Signal::SIGKILL, None));
        scope.spawn(|| check(Signal::SIGSTOP, Some(5)));
        check(Signal::SIGUSR1, Some(128 + Signal::SIGUSR1 as i32));
    });
}

fn a_command_under_nohup_survives_a_hangup(dev: &Dev) {
    let line = with_dir(dev, &["lock", "nohup", "--", "sh", "-c", "kill -HUP $PPID $$; echo alive"]);
    assert_eq!(Running::spawn(Command::new("nohup").arg(RONDEL).args(line)).ended().ok(), "alive\n");
}

fn a_lock_survives_one_lost_node_but_not_two(dev: &Dev) {
    // The command ignores SIGTERM, so only SIGKILL ends it.
    let script = "trap '' TERM; echo running; exec sleep 600";
    let mut holder = spawn(dev, &["lock", "outage", "--ttl", "8", "--", "sh", "-c", script]);
    first_line(&holder);
    dev.steer("kill", "node1").ok();
    let version = || {
        let read = dev.kv(&["get", "locks", "outage", "--type", "locks", "--format", "json"]);
        (read.code == Some(0)).then(|| json(&read.out)["token"].as_u64().unwrap())
    };
    let before = eventually("the lock's version", version);
    eventually("a renewal", || version().filter(|now| *now > before));
    assert!(holder.runs(), "{}", holder.err());
    dev.steer("kill", "node2").ok();
    run(dev, &["lock", "late", "--ttl", "1h", "--timeout", "1", "--", "true"])
        .fails(5, &["cannot acquire the lock `late`"]);
    holder.ended().fails(5, &["the command was terminated", "cannot renew the lock `outage`"]);
}

#[track_caller]
fn kv(dev: &Dev, arguments: &[&str]) -> Ended {
    dev.kv(&[arguments, &["--type", "strong"]].concat())
}

#[track_caller]
fn run(dev: &Dev, arguments: &[&str]) -> Ended {
    rondel(with_dir(dev, arguments))
}

fn spawn(dev: &Dev, arguments: &[&str]) -> Running {
    Running::spawn(Command::new(RONDEL).args(with_dir(dev, arguments)))
}

/// Adds the cluster's `--dir`, before any `--`.
fn with_dir(dev: &Dev, arguments: &[&str]) -> Vec<String> {
    let end = arguments.iter().position(|word| *word == "--").unwrap_or(arguments.len());
    let dir = dev.dir();
    let words = [&arguments[..end], &["--dir", dir.to_str().unwrap()], &arguments[end..]].concat();
    words.into_iter().map(str::to_owned).collect()
}

#[track_caller]
fn first_line(process: &Running) -> String {
    eventually("a line of output", || Some(process.out()).filter(|out| out.ends_with('\n')))
}
