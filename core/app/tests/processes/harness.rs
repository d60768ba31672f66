//! A harness that starts, kills and queries the examples as processes.
//!
//! `cargo test -p rondel-app` builds the examples first; with `--test processes` they run as they were built last.

use rondel_core::env::Env;
use serde_json::Value;
use std::{fs::File, future::Future, path::PathBuf, time::Duration};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    process::Command,
};
use xtask::ports::free_ports;

pub(crate) use xtask::process::TestProcess as Node;

/// Timeout of every wait. Generous enough for a loaded machine.
const DEADLINE: Duration = Duration::from_secs(120);
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(50);
/// For requests, transfers and HTTP.
const PORTS_PER_NODE: u16 = 3;

/// How to start and restart one process.
pub(crate) struct Start {
    example: &'static str,
    pub(crate) data: PathBuf,
    pub(crate) port: u16,
    pub(crate) origin: [String; 2],
    /// The program's own arguments.
    pub(crate) words: Vec<String>,
}

/// How many members a node sees up and down, and how many hints it keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) up: usize,
    pub(crate) down: usize,
    pub(crate) hints: u64,
}

pub(crate) fn built(example: &str) -> PathBuf {
    let test = std::env::current_exe().unwrap();
    // The test is in `PROFILE/build/PACKAGE/HASH/out`.
    let built = test.ancestors().nth(5).unwrap().join("examples").join(example);
    assert!(
        built.exists(),
        "{} is not built: run `cargo test -p rondel-app`, without `--test`",
        built.display()
    );
    built
}

pub(crate) async fn within_deadline<T>(what: &str, future: impl Future<Output = T>) -> T {
    let waited = Env::production().timeout(DEADLINE, future).await;
    waited.unwrap_or_else(|_| panic!("waited for {what} for {DEADLINE:?}"))
}

impl Start {
    pub(crate) fn new(
        example: &'static str,
        dir: &TempDir,
        name: &str,
        origin: [&str; 2],
        words: &[&str],
    ) -> Self {
        let words = words.iter().map(ToString::to_string).collect();
        Self {
            example,
            data: dir.path().join(name),
            port: reserve_ports(),
            origin: origin.map(str::to_owned),
            words,
        }
    }

    /// Starts a cluster of three processes, each with its own arguments.
    pub(crate) async fn three(
        example: &'static str,
        dir: &TempDir,
        words: [&[&str]; 3],
    ) -> ([Self; 3], [Node; 3]) {
        let first = Self::new(example, dir, "one", ["--found", "3"], words[0]);
        let one = first.node();
        let token = first.say("token").await;
        let join = ["--join", token.trim()];
        let [second, third] = [("two", words[1]), ("three", words[2])]
            .map(|(name, words)| Self::new(example, dir, name, join, words));
        let nodes = [one, second.node(), third.node()];
        first.until_all_are_up(3).await;
        ([first, second, third], nodes)
    }

    pub(crate) fn node(&self) -> Node {
        self.node_logging_to(None)
    }

    pub(crate) fn node_logging_to(&self, log: Option<File>) -> Node {
        let mut command = std::process::Command::new(built(self.example));
        command.arg("--data").arg(&self.data).args(["--port", &self.port.to_string()]);
        Node::spawn_logging_to(command.args(&self.origin).args(&self.words), log).unwrap()
    }

    /// The member's name, which is its address.
    pub(crate) fn name(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Runs the program once on this directory, and returns its output, or its error output if it fails.
    pub(crate) async fn try_say(&self, line: &str) -> Result<String, String> {
        let mut command = Command::new(built(self.example));
        command.arg("--data").arg(&self.data).args(["--port", &self.port.to_string()]);
        let said =
            within_deadline(line, command.args(line.split(' ')).kill_on_drop(true).output()).await.unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if said.status.success() { Ok(text(said.stdout)) } else { Err(text(said.stderr)) }
    }

    /// Retries a command on this node until it succeeds, and returns its output.
    pub(crate) async fn say(&self, line: &str) -> String {
        let env = Env::production();
        let until = env.now() + DEADLINE;
        loop {
            match self.try_say(line).await {
                Ok(output) => return output,
                Err(error) => assert!(env.now() < until, "`{line}`: {error}"),
            }
            env.sleep(LOOK_EVERY).await;
        }
    }

    pub(crate) async fn until_all_are_up(&self, nodes: usize) {
        let env = Env::production();
        let until = env.now() + DEADLINE;
        loop {
            let status = self.say("status").await;
            if status.matches("  up ").count() == nodes {
                return;
            }
            assert!(env.now() < until, "{status}");
            env.sleep(LOOK_EVERY).await;
        }
    }

    /// Returns the members and hints that the node reports at `/status`.
    pub(crate) async fn status(&self) -> Status {
        let request = "GET /status HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
        let response = http(&format!("127.0.0.1:{}", self.port + 2), request).await;
        let status: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
        // A node that is starting reports neither.
        let members = status["members"].as_array().map_or(&[][..], Vec::as_slice);
        let count = |state: &str| members.iter().filter(|member| member["state"] == state).count();
        Status { up: count("up"), down: count("down"), hints: status["hints"].as_u64().unwrap_or(0) }
    }

    /// Waits until the node's status meets a condition.
    pub(crate) async fn until(&self, is_met: impl Fn(Status) -> bool) {
        let env = Env::production();
        let until = env.now() + DEADLINE;
        loop {
            let status = self.status().await;
            if is_met(status) {
                return;
            }
            assert!(env.now() < until, "{} still has {status:?}", self.data.display());
            env.sleep(LOOK_EVERY).await;
        }
    }
}

/// Sends an HTTP request, and returns the whole response. Retries until the server listens.
pub(crate) async fn http(at: &str, request: &str) -> String {
    let connect = async {
        loop {
            match TcpStream::connect(at).await {
                Ok(stream) => return stream,
                Err(_) => Env::production().sleep(LOOK_EVERY).await,
            }
        }
    };
    let mut stream = within_deadline("the web server", connect).await;
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// Returns the first of a node's ports. It must get them back after a restart, so it cannot listen on port 0.
pub(crate) fn reserve_ports() -> u16 {
    free_ports(PORTS_PER_NODE)
}
