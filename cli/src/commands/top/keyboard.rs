//! Reads single key presses from the terminal while `rondel top` runs, and restores the terminal's mode afterwards.
//!
//! Only line buffering and echo are turned off, so Ctrl-C and Ctrl-Z still send their signals.

use crate::rt;
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::termios::{self, LocalFlags, SetArg, SpecialCharacterIndices, Termios},
    unistd,
};
use std::{
    io::{self, IsTerminal as _},
    os::fd::AsFd as _,
    time::Duration,
};

/// The pause between two checks for a key: too short for a user to notice.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The terminal on standard input. Dropping it restores the mode that the terminal had.
pub(super) struct Keyboard {
    original: Termios,
}

impl Keyboard {
    /// Takes the keyboard; `None` unless this process is a terminal's foreground job and also writes to a terminal.
    pub(super) fn open() -> Option<Self> {
        if !io::stdout().is_terminal() || !is_foreground() {
            return None;
        }
        let keyboard = Self { original: termios::tcgetattr(io::stdin()).ok()? };
        keyboard.unbuffer().ok()?;
        Some(keyboard)
    }

    /// Completes when the user presses `q`.
    pub(super) async fn quit(&self) {
        // A terminal that fails has hung up, and its SIGHUP ends the command.
        while !(is_foreground() && self.has_quit().unwrap_or(false)) {
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    fn has_quit(&self) -> nix::Result<bool> {
        let stdin = io::stdin();
        // The shell puts its own mode back while the job is suspended.
        if termios::tcgetattr(&stdin)?.local_flags.contains(LocalFlags::ICANON) {
            self.unbuffer()?;
        }
        if poll(&mut [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO)? == 0 {
            return Ok(false);
        }
        let mut keys = [0; 64];
        let count = unistd::read(&stdin, &mut keys)?;
        // F2 and other function keys send escape sequences that contain a `Q`.
        Ok(matches!(keys[..count], [b'Q']) || keys[..count].contains(&b'q'))
    }

    fn unbuffer(&self) -> nix::Result<()> {
        let mut mode = self.original.clone();
        mode.local_flags.remove(LocalFlags::ICANON | LocalFlags::ECHO);
        mode.control_chars[SpecialCharacterIndices::VMIN as usize] = 1;
        mode.control_chars[SpecialCharacterIndices::VTIME as usize] = 0;
        termios::tcsetattr(io::stdin(), SetArg::TCSANOW, &mode)
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if is_foreground() {
            // This fails only if the terminal is gone.
            let _ = termios::tcsetattr(io::stdin(), SetArg::TCSANOW, &self.original);
        }
    }
}

/// A background job that reads the terminal or sets its mode is stopped by the kernel.
fn is_foreground() -> bool {
    unistd::tcgetpgrp(io::stdin()) == Ok(unistd::getpgrp())
}
