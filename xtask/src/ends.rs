//! Signal handling for tasks that must stop child processes before they exit.

use anyhow::Context;
use tokio::signal::unix::{Signal as Signals, SignalKind, signal};

/// The signals that ask a program to stop.
pub struct Ends {
    interrupt: Signals,
    terminate: Signals,
    hang_up: Signals,
}

impl Ends {
    /// Installs the handlers. The signals no longer terminate this process.
    pub fn listen() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hang_up: listen(SignalKind::hangup())?,
        })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hang_up.recv() => {}
        }
    }
}
