//! Runs the programs of earlier releases as real processes, the way their own documentation says.

#[path = "../../../cli/tests/acceptance/harness/ports.rs"]
mod ports;

use ports::free_ports;
use std::{path::Path, process::Stdio, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

/// A program that prints nothing for this long has hung.
const TIMEOUT: Duration = Duration::from_mins(2);

/// A running program. Dropping it kills the process.
struct Program {
    child: Child,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl Program {
    fn start(path: &str, dir: &Path, arguments: &[&str]) -> Self {
        let mut command = Command::new(path);
        command
            .args(arguments)
            .current_dir(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut child = command.spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, stdout }
    }

    async fn write_line(&mut self, line: &str) {
        self.child.stdin.as_mut().unwrap().write_all(format!("{line}\n").as_bytes()).await.unwrap();
    }

    async fn read_line(&mut self) -> String {
        timeout(TIMEOUT, self.stdout.next_line()).await.unwrap().unwrap().expect("the program has exited")
    }

    /// Reads lines until this one comes.
    async fn read_until(&mut self, wanted: &str) {
        while self.read_line().await != wanted {}
    }
}

#[tokio::test]
async fn three_counters_form_a_cluster_and_keep_the_count_when_one_is_killed() {
    const COUNTER: &str = env!("CARGO_BIN_EXE_released-counter");
    let dir = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| free_ports(2).to_string());
    let mut one = Program::start(COUNTER, dir.path(), &["one", &ports[0]]);
    let token = one.read_line().await.strip_prefix("token ").unwrap().to_owned();
    let mut two = Program::start(COUNTER, dir.path(), &["two", &ports[1], &token]);
    let mut three = Program::start(COUNTER, dir.path(), &["three", &ports[2], &token]);
    for node in [&mut one, &mut two, &mut three] {
        node.read_until("serving").await;
    }
    for node in [&mut one, &mut two, &mut three] {
        node.write_line("add visits").await;
        let answer = node.read_line().await;
        assert!(answer.starts_with("Ok("), "{answer}");
    }
    one.child.kill().await.unwrap();
    two.write_line("get visits").await;
    assert_eq!(two.read_line().await, "Ok(3)");
}

#[tokio::test]
async fn the_cache_runs_to_its_end_and_its_session_expires() {
    let dir = tempfile::tempdir().unwrap();
    let mut cache = Program::start(env!("CARGO_BIN_EXE_released-cache"), dir.path(), &[]);
    // Whether the session is still there in the earlier lines depends on the machine's speed.
    for label in ["fresh", "touched", "at 500ms"] {
        let line = cache.read_line().await;
        assert!(line.starts_with(label), "{line}");
    }
    assert_eq!(cache.read_line().await, "at 1s    None, touch false");
    assert!(timeout(TIMEOUT, cache.child.wait()).await.unwrap().unwrap().success());
}

#[tokio::test]
async fn presence_tells_a_watcher_who_enters_and_a_timer_removes_who_times_out() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--data", "data", "--port", "0", "--http", "off"];
    let mut presence = Program::start(env!("CARGO_BIN_EXE_released-presence"), dir.path(), &flags);
    presence.write_line("watch kitchen").await;
    presence.write_line("enter kitchen ann 3600").await;
    presence.read_until(r#"kitchen: ["ann"]"#).await;
    presence.write_line("enter kitchen bob 1").await;
    let timed_out = async {
        loop {
            presence.write_line("who kitchen").await;
            if presence.read_line().await == r#"["ann"], 1 timed out"# {
                break;
            }
        }
    };
    timeout(TIMEOUT, timed_out).await.unwrap();
}

#[tokio::test]
async fn scheduler_starts_a_job_in_successive_periods() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--data", "data", "--port", "0", "--http", "off"];
    let mut scheduler = Program::start(env!("CARGO_BIN_EXE_released-scheduler"), dir.path(), &flags);
    scheduler.write_line("every 1 backup").await;

    let mut periods = Vec::new();
    while periods.len() < 2 {
        let line = scheduler.read_line().await;
        match line.strip_prefix("start backup ") {
            Some(period) => periods.push(period.parse::<u64>().unwrap()),
            None => assert_eq!(line, "scheduled backup"),
        }
    }
    assert!(periods[0] < periods[1], "{periods:?}");
}
