//! A process that kills a lock's command when `rondel lock` cannot, because it has been killed or suspended.
//!
//! The watchdog has its own process group, so signals for the holder's group or the command's miss it. Its standard
//! input is a socket that carries 64-bit words: a deadline, the command's process group, and a new deadline after each
//! renewal. It kills the group when the socket closes or the deadline passes. Deadlines are absolute milliseconds of
//! uptime, so a delayed message cannot extend one.

use super::stopwatch::{CHECK_INTERVAL_MS, uptime};
use crate::rt;
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, poll},
    sys::{
        signal::{SigSet, Signal, kill, killpg},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::Pid,
};
use std::{
    env,
    io::{self, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{net::UnixStream, process::CommandExt},
    },
    process::{self, Command, Stdio},
    time::{Duration, Instant},
};

/// The first argument that makes this program a watchdog.
pub(crate) const ARGUMENT: &str = "lock-watchdog";

/// The holder's handle to its watchdog. Dropping it kills the guarded group.
pub(super) struct Watchdog {
    pid: Pid,
    socket: UnixStream,
}

impl Watchdog {
    pub(super) fn spawn(kill_at: Instant) -> io::Result<Self> {
        let (socket, input) = UnixStream::pair()?;
        // A suspended watchdog must not block the renewals.
        socket.set_nonblocking(true)?;

        // An upgrade may have replaced the executable during the wait for the lock.
        let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { env::current_exe()? };
        let process = Command::new(program)
            .arg(ARGUMENT)
            .stdin(OwnedFd::from(input))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;

        let watchdog = Self { pid: Pid::from_raw(process.id().cast_signed()), socket };
        watchdog.set_deadline(kill_at)?;
        Ok(watchdog)
    }

    /// Gives `command` its own process group, which it reports before its program starts. So it never runs unguarded.
    #[expect(unsafe_code, reason = "running code between fork and exec has no safe interface")]
    pub(super) fn guard(&self, command: &mut Command) -> io::Result<()> {
        let socket = self.socket.try_clone()?;
        let report_group = move || write_word(&socket, process::id().into());

        // SAFETY: the closure allocates nothing, and calls only `getpid` and `send`, which are async-signal-safe.
        unsafe { command.process_group(0).pre_exec(report_group) };
        Ok(())
    }

    pub(super) fn set_deadline(&self, kill_at: Instant) -> io::Result<()> {
        // In this order, a suspension between the two clock reads can only make the deadline earlier.
        let now = uptime()?;
        let deadline = now + kill_at.saturating_duration_since(rt::now());
        write_word(&self.socket, u64::try_from(deadline.as_millis()).map_err(io::Error::other)?)
    }

    /// Ends and reaps the watchdog. Call it once the group has ended, since the group's id may then be reused.
    pub(super) fn disarm(&self) {
        // A watchdog whose deadline has passed may have been reaped with the command's processes.
        if waitpid(self.pid, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive) {
            let _ = kill(self.pid, Signal::SIGKILL).and_then(|()| waitpid(self.pid, None));
        }
    }
}

/// The main function of the watchdog process.
pub(crate) fn run() -> io::Result<()> {
    // A service manager sends its SIGTERM to every process of a service.
    SigSet::all().thread_block()?;

    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let deadline_ms = read_word(&socket)?;
    let group = i32::try_from(read_word(&socket)?).map_err(io::Error::other)?;

    let waited = wait_for_deadline(&socket, deadline_ms);
    killpg(Pid::from_raw(group), Signal::SIGKILL)?;
    waited
}

/// Returns when the latest deadline passes, and fails when the socket closes.
fn wait_for_deadline(socket: &UnixStream, mut deadline_ms: u64) -> io::Result<()> {
    loop {
        let left = Duration::from_millis(deadline_ms).saturating_sub(uptime()?);
        let timeout_ms = u16::try_from(left.as_millis()).unwrap_or(u16::MAX).min(CHECK_INTERVAL_MS);

        match poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], timeout_ms) {
            Ok(0) if timeout_ms == 0 => return Ok(()),
            Ok(0) | Err(Errno::EINTR) => {}
            Ok(_) => deadline_ms = read_word(socket)?,
            Err(error) => return Err(error.into()),
        }
    }
}

fn write_word(mut socket: &UnixStream, word: u64) -> io::Result<()> {
    socket.write_all(&word.to_le_bytes())
}

fn read_word(mut socket: &UnixStream) -> io::Result<u64> {
    let mut word = [0; 8];
    socket.read_exact(&mut word)?;
    Ok(u64::from_le_bytes(word))
}
