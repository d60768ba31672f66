//! The timeout and the notes of a command that waits for the cluster.

use crate::{
    failure::{Kind, failure_of},
    output::Output,
    rt,
};
use std::time::{Duration, Instant};

/// A wait that ends within this time needs no explanation.
const QUIET_FOR: Duration = Duration::from_secs(10);

/// A wait for work that goes on without the command. Each `awaited` completes the phrase "waiting for".
pub(super) struct Wait {
    began: Instant,
    timeout: Option<Duration>,
    /// A command that shows how the work goes on.
    status_command: &'static str,
    last_note: String,
    output: Output,
}

impl Wait {
    pub(super) fn begin(timeout_s: Option<u64>, status_command: &'static str, output: Output) -> Self {
        let timeout = timeout_s.map(Duration::from_secs);
        Self { began: rt::now(), timeout, status_command, last_note: String::new(), output }
    }

    /// Says what the command waits for, unless it has just said the same.
    pub(super) fn note(&mut self, awaited: &str) {
        if awaited != self.last_note {
            self.output.note(format_args!("waiting for {awaited}"));
            awaited.clone_into(&mut self.last_note);
        }
    }

    /// As [`Self::note`], once the wait has become long.
    pub(super) fn note_if_long(&mut self, awaited: &str) {
        if rt::now() - self.began >= QUIET_FOR {
            self.note(awaited);
        }
    }

    /// Fails once the timeout has passed.
    pub(super) fn check_timeout(&self, awaited: &str) -> anyhow::Result<()> {
        if self.timeout.is_none_or(|timeout| rt::now() - self.began < timeout) {
            return Ok(());
        }
        Err(failure_of(
            Kind::Unavailable,
            format!("timed out while waiting for {awaited}"),
            format!("the work goes on in the background: see `{}`", self.status_command),
        ))
    }
}
