//! The audit log: logins, refusals and changes, as one line of JSON each (docs/operating/security.md).
//!
//! Requests never wait for it: they add events to a bounded queue, which a dedicated thread writes. A repeated refusal,
//! login or read is written once a minute, with a count, because every HTTP request carries a login.

mod line;
mod queue;

pub use line::redact_referers;

use metrics::{Counter, Recorder, counter, describe_counter};
use parking_lot::Mutex;
use queue::{Queue, REPEAT_INTERVAL};
use rondel_access::Principal;
use rondel_core::env::{Env, disk_waits};
use serde_json::Value;
use std::{
    fs::{File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// The `tracing` target of audit lines in the process's log. The log's filter must pass it at the level `info`.
pub const LOG_TARGET: &str = "rondel_audit";

const WORKER: &str = "audit-log";
/// The least pause between two wakeups for counts that are due.
const WAKEUP_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// An action, or a failed attempt, for the audit log.
#[derive(Debug, Clone)]
pub struct Event<'a> {
    /// The client that made the request.
    pub who: &'a Principal,
    /// The action: a permission, an admin resource, `login` or `read`.
    pub what: &'a str,
    /// The target of the action, such as a bucket.
    pub on: Option<String>,
    /// `ok`, `denied` or `failed`.
    pub result: &'static str,
    /// Further details.
    pub more: Option<Value>,
}

/// The writer of the audit log. Cheap to clone.
#[derive(Clone)]
pub struct Audit {
    shared: Arc<Shared>,
    writer: mpsc::Sender<Wakeup>,
    lost: Counter,
}

struct Shared {
    env: Env,
    /// Every authenticated HTTP request takes this lock, so no I/O may run under it.
    queue: Mutex<Queue>,
}

enum Wakeup {
    Write,
    Flush(oneshot::Sender<()>),
}

impl Audit {
    /// Returns an audit log that writes to `file` or, without one, to the process's log.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn new(env: &Env, file: Option<PathBuf>, recorder: &dyn Recorder) -> io::Result<Self> {
        let lost = metrics::with_local_recorder(recorder, || {
            let name = "rondel_cli_audit_lost_total";
            describe_counter!(name, "Audit log lines dropped because too many arrived at once");
            counter!(name)
        });
        let file = file.map(|path| LogFile::open(&path)).transpose()?;

        let shared = Arc::new(Shared { env: env.clone(), queue: Mutex::default() });
        let (writer, wakeups) = mpsc::channel(1);

        // The file and the receiver outlive a run that panics.
        let output = Arc::new(tokio::sync::Mutex::new((file, wakeups)));
        let worker = env.worker(WORKER);
        let write = worker.run((shared.clone(), output), |(shared, output)| async move {
            let (file, wakeups) = &mut *output.lock().await;
            shared.write(file, wakeups).await;
        });
        env.spawn_thread("rondel-audit", write);
        worker.spawn((shared.clone(), writer.downgrade()), |(shared, writer)| shared.wake_when_due(writer));

        Ok(Self { shared, writer, lost })
    }

    /// Records an event without blocking.
    pub fn note(&self, event: &Event<'_>) {
        let mut queue = self.shared.queue.lock();
        if !queue.push(event, self.shared.env.now(), self.shared.env.wall_ms()) {
            self.lost.increment(1);
        }
        if queue.has_lines() {
            // A full channel wakes the writer too.
            let _ = self.writer.try_send(Wakeup::Write);
        }
    }

    /// Returns the time since an event was last dropped, if any was.
    pub(crate) fn since_loss(&self) -> Option<Duration> {
        let lost_at = self.shared.queue.lock().lost_at()?;
        Some(self.shared.env.now().saturating_duration_since(lost_at))
    }

    /// Waits until all events so far are written, including the counts of repeated ones.
    pub async fn flush(&self) {
        let (done, on_done) = oneshot::channel();
        if self.writer.send(Wakeup::Flush(done)).await.is_ok() {
            let _ = on_done.await;
        }
    }
}

impl Shared {
    /// Writes lines until the last [`Audit`] is dropped.
    async fn write(self: Arc<Self>, file: &mut Option<LogFile>, wakeups: &mut mpsc::Receiver<Wakeup>) {
        loop {
            let wakeup = wakeups.recv().await;
            let is_flush = !matches!(wakeup, Some(Wakeup::Write));
            let lines = self.queue.lock().take(self.env.now(), self.env.wall_ms(), is_flush);
            self.env.worker(WORKER).watch(async { write_lines(file, &lines) }).await;

            match wakeup {
                Some(Wakeup::Write) => {}
                Some(Wakeup::Flush(done)) => _ = done.send(()),
                None => return,
            }
        }
    }

    /// The writer has no timer of its own, which would panic if its thread outlived the runtime.
    async fn wake_when_due(self: Arc<Self>, writer: mpsc::WeakSender<Wakeup>) {
        loop {
            let deadline = self.queue.lock().deadline().unwrap_or_else(|| self.env.now() + REPEAT_INTERVAL);
            self.env.sleep_until(deadline.max(self.env.now() + WAKEUP_INTERVAL_MIN)).await;

            let Some(writer) = writer.upgrade() else { return };
            let _ = writer.try_send(Wakeup::Write);
        }
    }
}

fn write_lines(file: &mut Option<LogFile>, lines: &[String]) {
    for line in lines.iter().map(|line| line::escape_unprintable(line)) {
        match file.as_mut().map(|file| file.write(&line)) {
            None => tracing::info!(target: LOG_TARGET, "{line}"),
            Some(Ok(())) => {}
            Some(Err(error)) => {
                tracing::error!(target: LOG_TARGET, %error, line, "the audit log can't be written");
            }
        }
    }
}

/// A log file that is recreated after rotation.
struct LogFile {
    path: PathBuf,
    file: File,
}

impl LogFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        Ok(Self { path: path.to_owned(), file })
    }

    fn write(&mut self, line: &str) -> io::Result<()> {
        disk_waits::note_io();
        let is_same = std::fs::metadata(&self.path).and_then(|there| {
            Ok((there.dev(), there.ino()) == (self.file.metadata()?.dev(), self.file.metadata()?.ino()))
        });
        if !is_same.unwrap_or(false) {
            *self = Self::open(&self.path)?;
        }
        self.file.write_all(format!("{line}\n").as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::metrics::NoopRecorder;
    use rondel_core::testing::Sim;
    use std::fs;

    fn lines(path: &Path) -> Vec<Value> {
        let text = fs::read_to_string(path).unwrap_or_default();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[test]
    fn counts_are_written_after_a_minute_and_at_a_flush_into_a_rotated_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("audit");
        let sim = Sim::new(1);
        let env = sim.node_env(0);
        let audit = Audit::new(&env, Some(path.clone()), &NoopRecorder).unwrap();

        let who = Principal::default();
        let log_in = |(name, result): (&str, _)| {
            audit.note(&Event { who: &who, what: "login", on: None, result, more: Some(name.into()) });
        };
        let counts = || Vec::from_iter(lines(&path).iter().map(|line| line["times_before"].as_u64()));

        [("a\nn", "denied"), ("bob", "denied"), ("bob", "ok")].repeat(3).into_iter().for_each(log_in);
        sim.run_until(env.sleep(Duration::from_secs(61)));
        assert_eq!(counts(), [None, None, None, Some(1), Some(1), Some(1)]);
        assert_eq!(lines(&path)[0]["more"], "a\nn");

        fs::rename(&path, folder.path().join("audit.1")).unwrap();
        [("bob", "denied"); 5].into_iter().for_each(log_in);
        sim.run_until(audit.flush());
        assert_eq!(counts(), [Some(4)]);
    }
}
