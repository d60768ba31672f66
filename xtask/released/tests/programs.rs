//! Runs the programs of earlier releases as real processes, the way their own documentation says.

use std::{io, path::Path, process::Command, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{interval, timeout},
};
use xtask::{
    ports::free_ports,
    process::{PATIENCE, TestProcess, look_for},
};

fn start(path: &str, dir: &Path, arguments: &[&str]) -> TestProcess {
    TestProcess::spawn(Command::new(path).args(arguments).current_dir(dir)).unwrap()
}

/// Reads lines until this one comes.
async fn read_until(program: &mut TestProcess, wanted: &str) {
    while program.line().await != wanted {}
}

#[tokio::test]
async fn three_counters_form_a_cluster_and_keep_the_count_when_one_is_killed() {
    const COUNTER: &str = env!("CARGO_BIN_EXE_released-counter");
    let dir = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| free_ports(2).to_string());
    let mut one = start(COUNTER, dir.path(), &["one", &ports[0]]);
    let token = one.line().await.strip_prefix("token ").unwrap().to_owned();
    let mut two = start(COUNTER, dir.path(), &["two", &ports[1], &token]);
    let mut three = start(COUNTER, dir.path(), &["three", &ports[2], &token]);
    for node in [&mut one, &mut two, &mut three] {
        read_until(node, "serving").await;
    }
    for node in [&mut one, &mut two, &mut three] {
        node.write_line("add visits");
        let answer = node.line().await;
        assert!(answer.starts_with("Ok("), "{answer}");
    }
    one.kill();
    two.write_line("get visits");
    assert_eq!(two.line().await, "Ok(3)");
}

#[tokio::test]
async fn the_cache_runs_to_its_end_and_its_session_expires() {
    let dir = tempfile::tempdir().unwrap();
    let mut cache = start(env!("CARGO_BIN_EXE_released-cache"), dir.path(), &[]);
    // Whether the session is still there in the earlier lines depends on the machine's speed.
    for label in ["fresh", "touched", "at 500ms"] {
        let line = cache.line().await;
        assert!(line.starts_with(label), "{line}");
    }
    assert_eq!(cache.line().await, "at 1s    None, touch false");
    assert!(cache.wait().success());
}

#[tokio::test]
async fn presence_tells_a_watcher_who_enters_and_a_timer_removes_who_times_out() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--data", "data", "--port", "0", "--http", "off"];
    let mut presence = start(env!("CARGO_BIN_EXE_released-presence"), dir.path(), &flags);
    presence.write_line("watch kitchen");
    presence.write_line("enter kitchen ann 3600");
    read_until(&mut presence, r#"kitchen: ["ann"]"#).await;
    presence.write_line("enter kitchen bob 1");
    let timed_out = async {
        loop {
            presence.write_line("who kitchen");
            if presence.line().await == r#"["ann"], 1 timed out"# {
                break;
            }
        }
    };
    timeout(PATIENCE, timed_out).await.unwrap();
}

#[tokio::test]
async fn scheduler_starts_a_job_in_successive_periods() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--data", "data", "--port", "0", "--http", "off"];
    let mut scheduler = start(env!("CARGO_BIN_EXE_released-scheduler"), dir.path(), &flags);
    scheduler.write_line("every 1 backup");

    let mut periods = Vec::new();
    while periods.len() < 2 {
        let line = scheduler.line().await;
        match line.strip_prefix("start backup ") {
            Some(period) => periods.push(period.parse::<u64>().unwrap()),
            None => assert_eq!(line, "scheduled backup"),
        }
    }
    assert!(periods[0] < periods[1], "{periods:?}");
}

#[tokio::test]
async fn orders_reserves_stock_and_ships_a_paid_order() {
    const ORDER: &str = r#"{"customer":"ada","address":"home","items":{"tea":2},"pay_within_ms":3600000}"#;
    let dir = tempfile::tempdir().unwrap();
    let api = format!("127.0.0.1:{}", free_ports(1));
    let flags = ["--data", "data", "--port", "0", "--http", "off", "--api", &api];
    let _orders = start(env!("CARGO_BIN_EXE_released-orders"), dir.path(), &flags);

    request_until(&api, "PUT /stock/tea", "3", "200 OK").await;
    request_until(&api, "PUT /accounts/ada", "50", "200 OK").await;
    request_until(&api, "PUT /orders/1", ORDER, "200 OK").await;
    request_until(&api, "PUT /orders/2", ORDER, "out of stock").await;

    request_until(&api, "POST /orders/1/payment", "", "200 OK").await;
    request_until(&api, "GET /orders/1", "", r#""state":"Shipped""#).await;
}

#[tokio::test]
async fn wallets_counts_a_repeated_deposit_once_and_delivers_a_transfer() {
    let dir = tempfile::tempdir().unwrap();
    let api = format!("127.0.0.1:{}", free_ports(1));
    let flags = ["--data", "data", "--port", "0", "--http", "off", "--api", &api];
    let _wallets = start(env!("CARGO_BIN_EXE_released-wallets"), dir.path(), &flags);

    for _ in 0..2 {
        request_until(&api, "PUT /wallets/ada/commands/1", r#"{"do":"deposit","cents":100}"#, "200 OK").await;
    }
    let transfer = r#"{"do":"transfer","to":"bob","cents":30}"#;
    request_until(&api, "PUT /wallets/ada/commands/2", transfer, "200 OK").await;

    request_until(&api, "GET /wallets/bob", "", r#""free":30,"#).await;
    request_until(&api, "GET /wallets/ada", "", r#""free":70,"#).await;
}

#[tokio::test]
async fn ports_keeps_its_files_through_a_kill_and_hands_all_state_to_its_replacement() {
    const PORTS: &str = env!("CARGO_BIN_EXE_released-ports");
    let dir = tempfile::tempdir().unwrap();
    let start_node = |name: &str, port: u16, join: &[&str]| {
        let api = format!("127.0.0.1:{}", port + 2);
        let port = port.to_string();
        let flags = ["--data", name, "--name", name, "--port", &port, "--http", "off", "--api", &api];
        (start(PORTS, dir.path(), &[&flags, join].concat()), api)
    };
    let tell_old = |words: &[&str]| run_until_ok(PORTS, dir.path(), &[&["--data", "old"], words].concat());

    // The points are in two chunks, each of which is a file.
    let old_port = free_ports(3);
    let (mut old, api) = start_node("old", old_port, &[]);
    assert_answer(&api, "put cpu 63 7", "").await;
    assert_answer(&api, "put cpu 64 9", "").await;
    old.kill();
    let (mut old, api) = start_node("old", old_port, &[]);
    assert_answer(&api, "get cpu 62 3", "0 7 9").await;

    // Groups and blobs are in memory, so only handoff preserves them.
    for line in ["join chat ann", "join chat bob", "join chat eve", "leave chat bob", "fill logo 1000"] {
        assert_answer(&api, line, "").await;
    }

    let token = tell_old(&["token"]);
    let (_new, api) = start_node("new", free_ports(3), &["--join", token.trim()]);
    tell_old(&["cluster", "replace", "old", "new"]);
    tell_old(&["commit"]);
    assert!(old.wait().success(), "{}", old.err());

    assert_answer(&api, "get cpu 62 3", "0 7 9").await;
    assert_answer(&api, "metrics", "cpu").await;
    assert_answer(&api, "members chat", "ann eve").await;
    assert_answer(&api, "bytes", "1000").await;
}

/// Repeats a command until it succeeds, and returns its output.
#[track_caller]
fn run_until_ok(path: &str, dir: &Path, arguments: &[&str]) -> String {
    let mut error = String::new();
    let output = look_for(|| {
        let mut command = start(path, dir, arguments);
        let status = command.wait();
        error = command.err();
        status.success().then(|| command.out())
    });
    output.unwrap_or_else(|| panic!("{arguments:?} never succeeded: {error}"))
}

/// Repeats an idempotent request to `ports` until it succeeds, and compares its answer.
async fn assert_answer(address: &str, line: &str, wanted: &str) {
    let response = request_until(address, "POST /", line, "200 OK").await;
    assert_eq!(response.split_once("\r\n\r\n").unwrap().1, wanted, "{line}");
}

/// Repeats an idempotent HTTP request until its response contains `wanted`, and returns that response.
async fn request_until(address: &str, method_and_path: &str, json: &str, wanted: &str) -> String {
    let mut attempts = interval(Duration::from_millis(50));
    let started = attempts.tick().await;
    loop {
        let response = timeout(PATIENCE, request(address, method_and_path, json)).await.expect("a response");
        if response.as_ref().is_ok_and(|response| response.contains(wanted)) {
            return response.unwrap();
        }

        assert!(started.elapsed() < PATIENCE, "{method_and_path} never gave {wanted}: {response:?}");
        attempts.tick().await;
    }
}

async fn request(address: &str, method_and_path: &str, json: &str) -> io::Result<String> {
    let request = format!(
        "{method_and_path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{json}",
        json.len()
    );
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request.as_bytes()).await?;

    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}
