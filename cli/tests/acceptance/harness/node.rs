//! One node of `rondel start`.

use super::{Ended, PATIENCE, RONDEL, Running, eventually, rondel};
use serde_json::Value;
use std::{
    ffi::OsStr,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::Command,
};

/// A node that runs by itself; it is ended when it is dropped.
pub(crate) struct Node {
    process: Running,
    pb: String,
    http: String,
    admin: String,
}

impl Node {
    /// `rondel start` in a directory, on ports that the system gives it unless the flags say otherwise; waits until it
    /// listens.
    #[track_caller]
    pub(crate) fn start(dir: &Path, flags: &[&str]) -> Self {
        Self::from_command(&mut start(dir, flags))
    }

    /// The same, for a process that may have so many files open.
    #[track_caller]
    pub(crate) fn with_files(dir: &Path, files: usize) -> Self {
        let plain = start(dir, &[] as &[&str]);
        let mut limited = Command::new("sh");
        limited.args(["-c", &format!("ulimit -n {files} && exec \"$@\""), "sh"]);
        Self::from_command(limited.arg(plain.get_program()).args(plain.get_args()))
    }

    /// A command that starts a node; waits until it listens.
    #[track_caller]
    pub(crate) fn from_command(command: &mut Command) -> Self {
        let mut process = Running::spawn(command);
        let (pb, http, admin) = eventually("a node that listens", || {
            assert!(process.runs(), "{}", process.err());
            let log = process.err();
            let line = log.lines().find(|line| line.contains(" listening "))?;
            Some((field(line, "pb=")?, field(line, "http=")?, field(line, "admin=")?))
        });
        Self { process, pb, http, admin }
    }

    /// Where Protocol Buffers clients connect.
    pub(crate) fn pb(&self) -> &str {
        &self.pb
    }

    /// Where HTTP clients connect.
    pub(crate) fn http(&self) -> &str {
        &self.http
    }

    /// Where administrators connect.
    pub(crate) fn admin(&self) -> &str {
        &self.admin
    }

    pub(crate) fn process(&mut self) -> &mut Running {
        &mut self.process
    }

    pub(crate) fn into_process(self) -> Running {
        self.process
    }

    pub(crate) fn log(&self) -> String {
        self.process.err()
    }

    pub(crate) fn status(&self) -> Value {
        super::status(["--admin", &self.admin])
    }

    /// Its Prometheus metrics.
    pub(crate) fn metrics(&self) -> String {
        let mut connection = TcpStream::connect(&self.admin).unwrap();
        connection.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(connection, "GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").unwrap();
        let mut answer = String::new();
        connection.read_to_string(&mut answer).unwrap();
        answer
    }

    /// One number of these.
    #[track_caller]
    pub(crate) fn gauge(&self, name: &str) -> f64 {
        let text = self.metrics();
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.unwrap_or_else(|| panic!("no {name} in {text}"))
    }

    /// `rondel status --health` of it.
    #[track_caller]
    pub(crate) fn health(&self) -> Ended {
        rondel(["status", "--health", "--admin", &self.admin])
    }

    /// Waits until it serves.
    #[track_caller]
    pub(crate) fn serves(&self) {
        eventually("a node that serves", || (self.health().code == Some(0)).then_some(()));
    }
}

/// `rondel start` in a directory, on ports that the system gives it unless the flags say otherwise.
pub(crate) fn start(dir: &Path, flags: &[impl AsRef<OsStr>]) -> Command {
    let mut command = Command::new(RONDEL);
    command.args(["start", "--dir"]).arg(dir);
    for listener in ["pb", "http", "admin", "cluster", "bulk"] {
        command.args(["--set", &format!("listen.{listener}=127.0.0.1:0")]);
    }
    command.args(flags);
    command
}

fn field(line: &str, name: &str) -> Option<String> {
    let (_, rest) = line.split_once(name)?;
    Some(rest.split_whitespace().next()?.to_owned())
}
