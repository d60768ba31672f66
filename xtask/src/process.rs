//! The launcher of every test that runs a real process. The process ends with its test, even if that fails.
//!
//! Its output goes to files, so a test that does not read it never blocks the process.

#![expect(clippy::disallowed_methods, reason = "real processes take real time")]

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// How long a test waits for anything before it fails. A test that needs one of the product's long timers shortens it.
pub const PATIENCE: Duration = Duration::from_mins(2);
/// The admin client's timeout in seconds. Its default of ten is too short for a machine that runs four clusters.
const ADMIN_TIMEOUT_S: &str = "30";
/// The bounds of the pause between polls. Most probes start a process, so frequent polls would starve the nodes.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(5);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(500);

/// A child process with its output. Dropping it kills the process.
pub struct TestProcess {
    child: Child,
    input: Option<UnixStream>,
    output: TempDir,
    /// The bytes of standard output that [`TestProcess::line`] has returned.
    read_bytes: usize,
}

impl TestProcess {
    /// Starts a process, with nothing from the environment that would configure it.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        Self::spawn_logging_to(command, None)
    }

    /// As [`spawn`](Self::spawn). Standard error goes to `log` instead, if there is one.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn spawn_logging_to(command: &mut Command, log: Option<File>) -> io::Result<Self> {
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("RONDEL_") || name == "RUST_BACKTRACE" {
                command.env_remove(name);
            }
        }
        command.env("RONDEL_ADMIN_TIMEOUT_S", ADMIN_TIMEOUT_S);

        let output = tempfile::tempdir()?;
        let out = File::create(output.path().join("out"))?;
        let err = log.map_or_else(|| File::create(output.path().join("err")), Ok)?;
        let (input, end) = UnixStream::pair()?;
        input.set_write_timeout(Some(PATIENCE))?;

        let child = command.stdin(OwnedFd::from(end)).stdout(out).stderr(err).spawn()?;
        // The command would keep its end open: writing to a process that has ended would not fail.
        command.stdin(Stdio::null());
        Ok(Self { child, input: Some(input), output, read_bytes: 0 })
    }

    /// Returns the standard output so far.
    #[must_use]
    pub fn out(&self) -> String {
        String::from_utf8_lossy(&self.read("out")).into_owned()
    }

    /// Returns the standard error so far.
    #[must_use]
    pub fn err(&self) -> String {
        String::from_utf8_lossy(&self.read("err")).into_owned()
    }

    /// Takes the writing end of standard input. A process that does not read it fails the writer.
    pub fn stdin(&mut self) -> UnixStream {
        self.input.take().expect("standard input is taken once")
    }

    /// Writes a line to standard input.
    #[track_caller]
    pub fn write_line(&mut self, line: &str) {
        let input = self.input.as_mut().expect("standard input is not taken");
        let written = input.write_all(format!("{line}\n").as_bytes());
        assert!(written.is_ok(), "the process takes no input: {written:?}\n{}", self.err());
    }

    /// Waits for the next line of standard output.
    pub async fn line(&mut self) -> String {
        let began = Instant::now();
        loop {
            // Checked first, so that the last lines of a process are not missed.
            let may_write = self.runs() && began.elapsed() < PATIENCE;
            let unread = self.read("out").split_off(self.read_bytes);
            if let Some(length) = unread.iter().position(|byte| *byte == b'\n') {
                self.read_bytes += length + 1;
                return String::from_utf8_lossy(&unread[..length]).into_owned();
            }

            assert!(may_write, "no further line; the exit status is {:?}\n{}", self.status(), self.err());
            tokio::time::sleep(POLL_PAUSE_MIN).await;
        }
    }

    /// Returns the process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, once the process has ended.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the process is a child of this one")
    }

    /// Returns whether the process has not ended yet.
    pub fn runs(&mut self) -> bool {
        self.status().is_none()
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        send(self.pid(), signal);
    }

    /// Waits until the process ends by itself.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        look_for(|| self.status()).unwrap_or_else(|| panic!("the process does not end:\n{}", self.err()))
    }

    /// Kills the process, and waits for its end. One that waits for a broken disk does not end.
    pub fn kill(&mut self) {
        // It may have ended already.
        _ = self.child.kill();
        look_for(|| self.status());
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.output.path().join(name)).unwrap_or_default()
    }
}

impl Drop for TestProcess {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.err();
            let lines = Vec::from_iter(log.lines());
            let last_lines = lines[lines.len().saturating_sub(20)..].join("\n");
            eprintln!("the last errors of process {}:\n{last_lines}", self.pid());
        }
    }
}

/// Polls `probe` until it returns a value. Returns `None` after [`PATIENCE`].
pub fn look_for<T>(mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        match probe() {
            None if began.elapsed() < PATIENCE => {
                std::thread::sleep((began.elapsed() / 5).clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX));
            }
            found => return found,
        }
    }
}

/// Signals a process that the test has started, or that its cluster says it has.
pub fn send(pid: u32, signal: Signal) {
    // It may have ended a moment ago.
    _ = kill(Pid::from_raw(pid.cast_signed()), signal);
}
