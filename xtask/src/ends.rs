//! Signal handling for tasks that must stop child processes before they exit.

use anyhow::Context;
use tokio::signal::unix::{Signal as Signals, SignalKind, signal};

/// The ways in which a user ends a program.
pub struct Ends {
    interrupt: Signals,
    terminate: Signals,
    hang_up: Signals,
}

impl Ends {
    /// From now on they do not end this process by themselves.
    pub fn listen() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hang_up: listen(SignalKind::hangup())?,
        })
    }

    /// Ready when the user wants the task to end.
    pub async fn next(&mut self) {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hang_up.recv() => {}
        }
    }
}
