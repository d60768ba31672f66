//! The clock, timers, threads and signals of the client commands.
//!
//! Nodes get these from [`rondel_core::env::Env`], so that they can be simulated. Client commands are tested against
//! real sockets instead, and only this module of the binary gets them directly from tokio and the operating system.

#![expect(clippy::disallowed_methods, reason = "clients are not simulated; nodes never come here")]

use nix::{
    libc,
    sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal as SignalNumber, killpg, sigaction},
    unistd::getpgrp,
};
use std::{
    future::{Future, poll_fn},
    io, mem, ptr,
    task::Poll,
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The error of a timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("timeout")]
pub(crate) struct Elapsed;

/// Reads the monotonic clock.
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Returns the wall-clock time in milliseconds since the Unix epoch.
pub(crate) fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Completes after `delay`, with millisecond resolution.
pub(crate) async fn sleep(delay: Duration) {
    tokio::time::sleep(delay).await;
}

/// The future's value, or [`Elapsed`] if it is not ready in time; the future is dropped then.
pub(crate) async fn timeout<F: Future>(limit: Duration, future: F) -> Result<F::Output, Elapsed> {
    tokio::time::timeout(limit, future).await.map_err(|_| Elapsed)
}

/// Blocks this thread until `at`, to about 50 microseconds.
pub(crate) fn block_until(at: Instant) {
    thread::sleep(at.saturating_duration_since(now()));
}

/// Runs `work` on a thread of its own.
///
/// # Errors
/// The thread cannot be spawned.
pub(crate) fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<thread::JoinHandle<()>> {
    thread::Builder::new().name(name.to_owned()).spawn(work)
}

/// Runs `work` to its end on a new thread. The caller may be inside a runtime, which cannot block on another one.
pub(crate) fn block_on_thread<T: Send + 'static>(
    name: &str,
    work: impl AsyncFnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = std::sync::mpsc::channel();
    thread(name, move || _ = sender.send(single_threaded().map(|runtime| runtime.block_on(work()))))?;
    receiver.recv().map_err(io::Error::other)?
}

/// Creates a current-thread runtime, which spares client commands cross-thread wakeups.
///
/// # Errors
/// The operating system cannot create an event queue.
pub(crate) fn single_threaded() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Makes Ctrl-C terminate only child processes, and not this one.
///
/// # Errors
/// The signal handler cannot be installed.
pub(crate) fn survive_interrupts() -> io::Result<()> {
    let runtime = single_threaded()?;
    let _context = runtime.enter();
    // Tokio never restores the default action once a handler is installed.
    signal(SignalKind::interrupt()).map(drop)
}

/// Suspends this process group as Ctrl-Z does, even if SIGTSTP has a handler, and returns when it is resumed.
///
/// Unlike SIGSTOP, this has no effect on an orphaned group, which no shell would resume.
#[expect(unsafe_code, reason = "no library has a safe function for it")]
pub(crate) fn suspend_job() -> io::Result<()> {
    let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    // SAFETY: the default action runs no code in this process.
    let previous = unsafe { sigaction(SignalNumber::SIGTSTP, &default) }?;

    let sent = killpg(getpgrp(), SignalNumber::SIGTSTP);

    // SAFETY: this action was installed a moment ago, and is restored unchanged.
    unsafe { sigaction(SignalNumber::SIGTSTP, &previous) }?;
    Ok(sent?)
}

#[expect(unsafe_code, reason = "no library has a safe function for it")]
fn is_ignored(number: SignalNumber) -> bool {
    // SAFETY: all zeroes are a valid `sigaction`. Without a new action, the call only writes the current one there.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(number as i32, ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}

/// The signals that request termination. The default is none.
#[derive(Default)]
pub(crate) struct Ends {
    handlers: Vec<(SignalNumber, Signal)>,
}

impl Ends {
    /// Handles SIGINT, SIGTERM and, except under `nohup`, SIGHUP, so that they no longer terminate the process.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub(crate) fn listen() -> io::Result<Self> {
        let mut ends = Self::default();
        // A script's background jobs start with SIGINT ignored, and `kill -INT` must still end them.
        ends.add(SignalNumber::SIGINT)?;
        ends.add(SignalNumber::SIGTERM)?;
        ends.add_unless_ignored(&[SignalNumber::SIGHUP])?;
        Ok(ends)
    }

    /// Handles further signals. An ignored one stays ignored, also for child processes.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub(crate) fn add_unless_ignored(&mut self, numbers: &[SignalNumber]) -> io::Result<()> {
        numbers.iter().filter(|number| !is_ignored(**number)).try_for_each(|number| self.add(*number))
    }

    fn add(&mut self, number: SignalNumber) -> io::Result<()> {
        self.handlers.push((number, signal(SignalKind::from_raw(number as i32))?));
        Ok(())
    }

    /// Completes at the next termination signal.
    pub(crate) async fn next(&mut self) {
        self.next_signal().await;
    }

    /// Returns the next termination signal.
    pub(crate) async fn next_signal(&mut self) -> SignalNumber {
        poll_fn(|context| {
            for (number, handler) in &mut self.handlers {
                if handler.poll_recv(context).is_ready() {
                    return Poll::Ready(*number);
                }
            }
            Poll::Pending
        })
        .await
    }
}
