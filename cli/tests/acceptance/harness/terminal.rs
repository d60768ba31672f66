//! A process at a terminal of its own, as `ssh -t` and `kubectl exec -it` start one.

use super::{Ended, PATIENCE, Running, look_for};
use nix::{
    fcntl::{FcntlArg, OFlag, fcntl},
    pty::{Winsize, openpty},
    unistd::ttyname,
};
use std::{
    fs::File,
    io::{Read as _, Write as _},
    os::fd::OwnedFd,
    process::Command,
};

/// The leader of a new session. Its standard output is a second terminal, so that a test can tell the streams apart.
pub(crate) struct TerminalSession {
    leader: Running,
    /// The controlling terminal, with standard input and standard error.
    console: Terminal,
    out: Terminal,
}

impl TerminalSession {
    /// Starts the program of `command`, with its arguments, variables and directory.
    #[track_caller]
    pub(crate) fn spawn(command: &Command) -> Self {
        let console = Terminal::open();
        let out = Terminal::open();

        let mut launcher = Command::new("sh");
        launcher.args(["-c", r#"exec <>"$1" 2>&0 >"$2"; shift 2; exec setsid --ctty "$@""#, "sh"]);
        launcher.args([&console, &out].map(|terminal| ttyname(&terminal.device).unwrap()));
        launcher.arg(command.get_program()).args(command.get_args());
        launcher.envs(command.get_envs().map(|(name, value)| (name, value.unwrap())));
        if let Some(dir) = command.get_current_dir() {
            launcher.current_dir(dir);
        }
        Self { leader: Running::spawn(&mut launcher), console, out }
    }

    pub(crate) fn type_text(&mut self, text: &str) {
        self.console.master.write_all(text.as_bytes()).unwrap();
    }

    /// Waits until the controlling terminal shows one of `texts`, and returns what it has shown since the last call.
    #[track_caller]
    pub(crate) fn wait_for(&mut self, texts: &[&str]) -> String {
        let found = look_for(|| {
            self.read();
            texts.iter().any(|text| self.console.text().contains(text)).then_some(())
        });

        let shown = self.console.text();
        self.console.shown.clear();
        assert!(found.is_some(), "none of {texts:?} within {PATIENCE:?}: {shown:?}");
        shown
    }

    /// Waits until the process ends by itself.
    #[track_caller]
    pub(crate) fn ended(mut self) -> Ended {
        let status = look_for(|| {
            let status = self.leader.status();
            self.read();
            status
        });

        let err = self.console.text();
        let Some(status) = status else { panic!("the process does not end at a terminal: {err:?}") };
        Ended { code: status.code(), out: self.out.text(), err }
    }

    /// A terminal that nobody reads would block the process.
    fn read(&mut self) {
        for terminal in [&mut self.console, &mut self.out] {
            // The read ends with `WouldBlock`, and keeps what it got.
            let _ = terminal.master.read_to_end(&mut terminal.shown);
        }
    }
}

struct Terminal {
    master: File,
    device: OwnedFd,
    shown: Vec<u8>,
}

impl Terminal {
    /// Opens a terminal so wide that no line wraps.
    fn open() -> Self {
        let ends = openpty(&Winsize { ws_row: 24, ws_col: 1_000, ws_xpixel: 0, ws_ypixel: 0 }, None).unwrap();
        fcntl(&ends.master, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
        Self { master: ends.master.into(), device: ends.slave, shown: Vec::new() }
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.shown).replace("\r\n", "\n")
    }
}
