//! Non-blocking logging: lines wait in a bounded queue, which one thread writes to standard error.
//!
//! If the reader of standard error stops, further lines are dropped and counted, and no other thread waits. The queue is
//! global, like standard error and the subscriber.

use metrics::{Counter, Recorder, counter, describe_counter};
use parking_lot::{Condvar, Mutex};
use rondel_core::{Cluster, node::Members, proto::id::NodeId};
use std::{
    env,
    fs::File,
    io::{self, Write},
    mem,
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
    panic,
    sync::OnceLock,
    thread,
    time::Duration,
};
use tokio::sync::watch;
use tracing::{Level, Metadata};

/// The target of the report of dropped lines. A filter should pass it at the level `warn`.
pub const LOG_TARGET: &str = "rondel_log";

/// Queues log lines. Each call of `write` must pass whole lines.
#[derive(Debug, Default)]
pub struct QueuedLines {
    names_peers: bool,
    /// The event's priority for systemd's journal, as in sd-daemon(3). Without one, a line counts as `info`.
    priority: &'static str,
}

impl QueuedLines {
    /// Returns the writer for an event. In those of core, the names of members replace their ids.
    #[must_use]
    pub fn for_event(event: &Metadata<'_>) -> Self {
        let priority = match *event.level() {
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "",
            _ => "<7>",
        };
        Self { names_peers: crate::log_filter::is_of_core(event.target()), priority }
    }
}

impl Write for QueuedLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line).into_owned();
        let mut queue = QUEUE.lock();
        if queue.bytes + text.len() > QUEUE_BYTES_MAX {
            queue.dropped += 1;
            DROPPED.get().inspect(|dropped| dropped.increment(1));
        } else {
            queue.bytes += text.len();
            queue.lines.push(Line { text, names_peers: self.names_peers, priority: self.priority });
        }

        queue.is_busy = true;
        CHANGED.notify_all();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts the writer. Call it once.
///
/// # Errors
/// The thread can't be started.
pub fn start() -> io::Result<()> {
    thread::Builder::new().name("rondel-log".into()).spawn(write_lines).map(drop)
}

/// Skips the program's panic hook while standard error is blocked, since the hook would wait for it.
pub(crate) fn guard_panic_hook() {
    let hook = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        // The line reveals a full pipe even if nothing else is queued.
        let location = panic.location().map(ToString::to_string);
        tracing::error!(target: LOG_TARGET, location, "a thread has panicked");
        if flush() {
            hook(panic);
        }
    }));
}

/// Counts the lines that are dropped from now on.
pub fn register_metrics(recorder: &dyn Recorder) {
    metrics::with_local_recorder(recorder, || {
        let name = "rondel_log_dropped_lines_total";
        describe_counter!(name, "Log lines dropped because standard error was not read in time");
        DROPPED.get_or_init(|| counter!(name));
    });
}

/// Names the members of this cluster from now on.
pub fn name_peers(cluster: &Cluster) {
    MEMBERS.get_or_init(|| cluster.members());
}

/// Waits until all lines are written. Returns false if standard error is blocked. Only the first call during a blockage
/// waits for it, for two seconds.
pub fn flush() -> bool {
    let mut queue = QUEUE.lock();
    CHANGED.wait_while_for(&mut queue, |queue| queue.is_busy && !queue.is_blocked, FLUSH_TIMEOUT);
    queue.is_blocked = queue.is_busy;
    !queue.is_blocked
}

struct Queue {
    lines: Vec<Line>,
    bytes: usize,
    /// The dropped lines that have not been reported.
    dropped: u64,
    /// Lines are waiting or being written.
    is_busy: bool,
    /// A flush has timed out, and the writer has not finished its batch since.
    is_blocked: bool,
}

struct Line {
    text: String,
    names_peers: bool,
    priority: &'static str,
}

/// Writes an error to standard error, past the queue. For systemd's journal, each line gets the priority `err`.
pub fn write_error(text: &str) {
    let priority = if logs_to_journal() { "<3>" } else { "" };

    // There is nowhere to report a failure.
    let _ = io::stderr().write_all(with_priority(text, priority).as_bytes());
}

fn with_priority(text: &str, priority: &str) -> String {
    text.split_inclusive('\n').flat_map(|line| [priority, line]).collect()
}

/// Whether standard error is the stream that systemd names. A child process inherits the variable, but may have a pipe.
fn logs_to_journal() -> bool {
    let stderr = io::stderr().as_fd().try_clone_to_owned().and_then(|stderr| File::from(stderr).metadata());
    stderr.is_ok_and(|stderr| env::var("JOURNAL_STREAM") == Ok(format!("{}:{}", stderr.dev(), stderr.ino())))
}

fn write_lines() {
    let has_priorities = logs_to_journal();
    loop {
        let (lines, dropped) = next_batch();
        // The queue has just been emptied, so the report fits, and appears where the lines are missing.
        if dropped > 0 {
            tracing::warn!(target: LOG_TARGET, dropped, "log lines were dropped: standard error was not read in time");
        }

        for line in lines {
            // Only this thread borrows the members: one that logs may be changing them.
            let mut text = match MEMBERS.get().filter(|_| line.names_peers) {
                Some(members) => with_names(&line.text, &members.borrow()),
                None => line.text,
            };
            if has_priorities {
                text = with_priority(&text, line.priority);
            }

            // There is nowhere to report a failure.
            let _ = io::stderr().write_all(text.as_bytes());
        }
    }
}

fn next_batch() -> (Vec<Line>, u64) {
    let mut queue = QUEUE.lock();
    queue.is_busy = !queue.lines.is_empty() || queue.dropped > 0;
    queue.is_blocked = false;
    CHANGED.notify_all();

    CHANGED.wait_while(&mut queue, |queue| !queue.is_busy);
    queue.bytes = 0;
    (mem::take(&mut queue.lines), mem::take(&mut queue.dropped))
}

fn with_names(line: &str, members: &Members) -> String {
    let ids = line.split(|character: char| !character.is_ascii_hexdigit()).filter(|word| word.len() == 32);
    let name_of = |id| {
        let node = NodeId(u128::from_str_radix(id, 16).ok()?);
        let name = &members.members.iter().find(|member| member.node == node)?.name;
        // The line has been escaped already, perhaps as JSON.
        name.escape_debug().eq(name.chars()).then_some((id, name))
    };
    ids.filter_map(name_of).fold(line.to_owned(), |line, (id, name)| line.replace(id, name))
}

static QUEUE: Mutex<Queue> =
    Mutex::new(Queue { lines: Vec::new(), bytes: 0, dropped: 0, is_busy: false, is_blocked: false });
static CHANGED: Condvar = Condvar::new();
static DROPPED: OnceLock<Counter> = OnceLock::new();
static MEMBERS: OnceLock<watch::Receiver<Members>> = OnceLock::new();

/// About 5,000 lines. The batch that is being written can be as large again.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// Ample for a reader that works, and well within a supervisor's grace period.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
