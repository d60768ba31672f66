//! The command that runs under a lock. It has its own process group, and has ended only when that group is empty.

use super::{terminal::Terminal, watchdog::Watchdog};
use crate::{failure::Advise, rt};
use anyhow::Context;
use nix::{
    errno::Errno,
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use rustix::process::{WaitOptions, WaitStatus, wait};
use std::{
    cell::Cell,
    io,
    process::Command,
    time::{Duration, Instant},
};
use tokio::signal::unix::{SignalKind, signal};

/// The pause between two checks of a process group, whose end causes no event.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The wait for processes that are probably exiting, such as a filter that drains the command's output.
const EXIT_WAIT: Duration = Duration::from_secs(1);
/// The time between SIGTERM and SIGKILL for processes that outlive the command.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

/// A running command.
pub(super) struct Child {
    /// The id of both the command's process and its group.
    group: Pid,
    terminal: Option<Terminal>,
    has_sent_sigterm: Cell<bool>,
}

impl Child {
    pub(super) fn spawn(mut command: Command, watchdog: &Watchdog) -> anyhow::Result<Self> {
        // Zombies count as members of a group, and a container's init process may never reap them. Emulators lack
        // this call, which leaves the reaping to init.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_child_subreaper(true);

        watchdog.guard(&mut command)?;
        let process = command
            .spawn()
            .with_context(|| format!("cannot run `{}`", command.get_program().display()))
            .advise(|| "name an executable file; for shell syntax, run `sh -c 'SCRIPT'`".into())?;

        let group = Pid::from_raw(process.id().cast_signed());
        let terminal = Terminal::open(group).inspect(Terminal::resume_command);
        Ok(Self { group, terminal, has_sent_sigterm: Cell::new(false) })
    }

    pub(super) fn has_terminal(&self) -> bool {
        self.terminal.is_some()
    }

    /// Waits for the command, ends the rest of its group, and returns the command's exit code.
    pub(super) async fn wait(&self) -> anyhow::Result<u8> {
        let code = self.exit_code().await;

        if !self.ends_within(EXIT_WAIT).await {
            self.terminate(rt::now() + SHUTDOWN_GRACE).await;
            // A process of another user cannot be killed, and keeps the lock held.
            self.group_ended().await;
        }
        code.context("cannot wait for the command")
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.has_sent_sigterm.update(|sent| sent || signal == Signal::SIGTERM);
        // The group may have ended a moment ago.
        let _ = killpg(self.group, signal);
    }

    /// Sends SIGTERM to the group, and SIGKILL to what is left of it at `kill_at`. Returns whether it has ended.
    pub(super) async fn terminate(&self, kill_at: Instant) -> bool {
        let grace = kill_at.saturating_duration_since(rt::now());
        // Many programs abort their shutdown at a second SIGTERM.
        if !grace.is_zero() && !self.has_sent_sigterm.get() {
            self.signal(Signal::SIGTERM);
            self.signal(Signal::SIGCONT);
        }
        if self.ends_within(grace).await {
            return true;
        }

        self.signal(Signal::SIGKILL);
        self.ends_within(EXIT_WAIT).await
    }

    /// Waits for the command's own process. As in a shell, a fatal signal counts as 128 plus its number.
    async fn exit_code(&self) -> io::Result<u8> {
        let mut changes = signal(SignalKind::child())?;
        loop {
            let Some(status) = self.reap()? else {
                changes.recv().await;
                continue;
            };
            if let Some(code) =
                status.exit_status().or(status.terminating_signal().map(|number| 128 + number))
            {
                return Ok(u8::try_from(code).unwrap_or(u8::MAX));
            }

            if let Some(terminal) = &self.terminal
                && let Some(number) = status.stopping_signal()
                && terminal.handle_stop(Signal::try_from(number)?)?
            {
                // The pause lets the caller notice first if the lease ran out during the suspension.
                rt::sleep(POLL_INTERVAL).await;
                terminal.resume_command();
            }
        }
    }

    async fn ends_within(&self, limit: Duration) -> bool {
        rt::timeout(limit, self.group_ended()).await.is_ok()
    }

    async fn group_ended(&self) {
        loop {
            // Reaping fails when this process has no children left.
            let _ = self.reap();
            if killpg(self.group, None) == Err(Errno::ESRCH) {
                return;
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reaps children, adopted ones included, and returns the command's status if it has exited or stopped.
    fn reap(&self) -> io::Result<Option<WaitStatus>> {
        while let Some((pid, status)) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED)? {
            if pid.as_raw_nonzero().get() == self.group.as_raw() {
                return Ok(Some(status));
            }
        }
        Ok(None)
    }
}
