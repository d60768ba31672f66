//! Job control for a lock's command, whose process group is unknown to the user's shell.
//!
//! Only the foreground group may read from a terminal. The holder lends the foreground to the command, and suspends
//! its own job when the command is suspended, so that Ctrl-Z, `fg` and `bg` work.

use crate::rt;
use nix::{
    sys::signal::{SigSet, Signal, killpg},
    unistd::{Pid, getpgrp, getpid, tcgetpgrp, tcsetpgrp},
};
use std::{
    fs::File,
    io::{self, IsTerminal},
};

/// The controlling terminal. Dropping it takes the foreground back from the command.
pub(super) struct Terminal {
    device: File,
    command_group: Pid,
}

impl Terminal {
    /// Returns `None` without a controlling terminal. Call it after starting the command, which must not inherit the
    /// signal mask.
    pub(super) fn open(command_group: Pid) -> Option<Self> {
        let device = File::open("/dev/tty").ok()?;
        // SIGTTOU would suspend this process when it takes the foreground back.
        SigSet::from(Signal::SIGTTOU).thread_block().ok()?;
        Some(Self { device, command_group })
    }

    /// Lets the command run, in the foreground if the holder is alone there. A pipeline or a calling script keeps the
    /// foreground until the command needs it.
    pub(super) fn resume_command(&self) {
        if getpgrp() == getpid() && io::stdin().is_terminal() && io::stdout().is_terminal() {
            self.move_foreground(getpgrp(), self.command_group);
        }

        // The command may have ended a moment ago.
        let _ = killpg(self.command_group, Signal::SIGCONT);
    }

    /// Handles the command's suspension by `signal`, and returns whether to resume it. Blocks while the job is suspended.
    pub(super) fn handle_stop(&self, signal: Signal) -> io::Result<bool> {
        let was_in_foreground = self.move_foreground(self.command_group, getpgrp());
        match signal {
            Signal::SIGTTIN | Signal::SIGTTOU if self.move_foreground(getpgrp(), self.command_group) => {}
            // Another process has paused the command, and will resume it.
            Signal::SIGSTOP if !was_in_foreground => return Ok(false),
            _ => rt::suspend_job()?,
        }
        Ok(true)
    }

    /// Returns whether the group `from` was in the foreground, and `to` now is.
    fn move_foreground(&self, from: Pid, to: Pid) -> bool {
        tcgetpgrp(&self.device) == Ok(from) && tcsetpgrp(&self.device, to).is_ok()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.move_foreground(self.command_group, getpgrp());
    }
}
