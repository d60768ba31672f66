//! Test harness: child processes that are stopped when a test ends, even if it fails.

mod authority;
mod client;
mod clocks;
mod dev;
mod http;
mod hung_files;
mod node;
mod preload;
mod receiver;
mod terminal;
mod volume;

pub(crate) use authority::Authority;
pub(crate) use client::Client;
pub(crate) use clocks::Clocks;
pub(crate) use dev::Dev;
pub(crate) use http::{Answer, Http, begin_tls};
pub(crate) use hung_files::HungFiles;
pub(crate) use node::{Node, start};
pub(crate) use receiver::{Post, Receiver};
pub(crate) use terminal::TerminalSession;
pub(crate) use volume::{Volume, on_own_file_system, skipped, with_fstab};
pub(crate) use xtask::{
    ports::free_ports,
    process::{PATIENCE, look_for, send},
};

use nix::sys::signal::Signal;
use serde_json::Value;
use std::{
    ffi::OsStr,
    fs,
    ops::{Deref, DerefMut},
    path::Path,
    process::Command,
};
use xtask::process::TestProcess;

/// The binary under test.
pub(crate) const RONDEL: &str = env!("CARGO_BIN_EXE_rondel");

/// Shortens the waits that follow from the longest request deadline, such as those of tombstone garbage collection.
pub(crate) const SHORT_DEADLINES: &str = "cluster.deadline_max_s=10";

/// Polls `probe` until it returns a value.
#[track_caller]
pub(crate) fn eventually<T>(what: &str, probe: impl FnMut() -> Option<T>) -> T {
    match look_for(probe) {
        Some(found) => found,
        None => panic!("{what}: not within {PATIENCE:?}"),
    }
}

/// A process with its output, ended when it is dropped.
pub(crate) struct Running(TestProcess);

/// How a process has ended.
#[derive(Debug)]
pub(crate) struct Ended {
    /// Its exit code; none if a signal ended it.
    pub(crate) code: Option<i32>,
    /// Its standard output.
    pub(crate) out: String,
    /// Its standard error.
    pub(crate) err: String,
}

impl Running {
    #[track_caller]
    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self(TestProcess::spawn(command).unwrap())
    }

    /// Signals it and waits until it has ended.
    #[track_caller]
    pub(crate) fn ended_by(self, signal: Signal) -> Ended {
        self.signal(signal);
        self.ended()
    }

    /// Waits until it ends by itself.
    #[track_caller]
    pub(crate) fn ended(mut self) -> Ended {
        let status = self.wait();
        Ended { code: status.code(), out: self.out(), err: self.err() }
    }
}

impl Deref for Running {
    type Target = TestProcess;

    fn deref(&self) -> &TestProcess {
        &self.0
    }
}

impl DerefMut for Running {
    fn deref_mut(&mut self) -> &mut TestProcess {
        &mut self.0
    }
}

impl Ended {
    /// Its output, if all went well.
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.out
    }

    /// Its output, if it succeeded with a warning that has all these words.
    #[track_caller]
    pub(crate) fn warns(self, words: &[&str]) -> String {
        assert!(self.err.contains("warning"), "no warning in {self:?}");
        assert!(words.iter().all(|word| self.err.contains(*word)), "not all of {words:?} in {self:?}");
        self.ok()
    }

    /// Its error, if it failed with this exit code and an error that has all these words.
    #[track_caller]
    pub(crate) fn fails(self, code: i32, words: &[&str]) -> String {
        assert_eq!(self.code, Some(code), "{self:?}");
        let missing = words.iter().filter(|word| !self.err.contains(**word)).collect::<Vec<_>>();
        assert!(missing.is_empty(), "no {missing:?} in {self:?}");
        let is_panic = |line: &str| line.starts_with("thread '") || line.contains("a thread has panicked");
        assert!(!self.err.lines().any(is_panic), "it panicked: {self:?}");
        self.err
    }
}

/// Runs the binary to its end.
#[track_caller]
pub(crate) fn rondel<S: AsRef<OsStr>>(arguments: impl IntoIterator<Item = S>) -> Ended {
    Running::spawn(Command::new(RONDEL).args(arguments)).ended()
}

/// The cluster status from the nodes that these flags name. Retries, since a busy machine may exceed the command's
/// timeout.
#[track_caller]
fn status<S: AsRef<OsStr>>(flags: impl IntoIterator<Item = S>) -> Value {
    let mut command = Command::new(RONDEL);
    command.args(["status", "--format", "json"]).args(flags);
    eventually("a node that tells its status", || {
        let ended = Running::spawn(&mut command).ended();
        (ended.code == Some(0)).then(|| json(&ended.out))
    })
}

/// Waits until `rondel doctor` reports a finding of this rule that contains all these words.
#[track_caller]
pub(crate) fn finds(flags: &[&str], rule: &str, words: &[&str]) {
    let mut said = Vec::new();
    let found = look_for(|| {
        let told = rondel(["doctor", "--format", "json"].iter().chain(flags)).out;
        let findings = json(told.lines().next()?)["findings"].as_array()?.clone();
        let findings = findings.into_iter().filter(|finding| finding["rule"] == rule);
        let text =
            |finding: Value| ["what", "why", "remedy"].map(|part| finding[part].as_str().unwrap()).join("\n");
        said = findings.map(text).collect();
        said.iter().any(|text| words.iter().all(|word| text.contains(word))).then_some(())
    });
    assert!(found.is_some(), "no `{rule}` with {words:?}, but {said:?}");
}

/// What a status says of a member.
#[track_caller]
pub(crate) fn member<'a>(status: &'a Value, name: &str) -> &'a Value {
    status["members"].as_array().unwrap().iter().find(|member| member["name"] == name).unwrap()
}

/// Two free addresses, for a node's cluster and bulk listeners.
pub(crate) fn free_addresses() -> [String; 2] {
    let base = free_ports(2);
    [0, 1].map(|offset| format!("127.0.0.1:{}", base + offset))
}

/// Copies a folder with everything in it.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// The one JSON value of a command's output.
#[track_caller]
pub(crate) fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error} in {text}"))
}

/// `count` records as `import` reads them, in one bucket.
pub(crate) fn records(bucket: &str, count: usize) -> Vec<String> {
    let record = |number: usize| {
        format!(r#"{{"bucket":"{bucket}","key":"key {number}","value":"value {number} of {bucket}"}}"#)
    };
    (0..count).map(record).collect()
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}
