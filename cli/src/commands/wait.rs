//! The timeout and the notes of a command that waits for the cluster.

use super::times;
use crate::{
    failure::{Kind, failure_of},
    output::Output,
    rt,
};
use clap::Args;
use std::{
    pin::pin,
    time::{Duration, Instant},
};

/// A wait that ends within this time needs no explanation.
const QUIET_FOR: Duration = Duration::from_secs(10);

/// The timeout of a command whose requests may take days.
#[derive(Args, Debug, Clone, Copy)]
pub(crate) struct WaitArgs {
    /// Give up waiting after this time, such as 90s or 10m
    #[arg(long, value_name = "TIME", value_parser = times::seconds)]
    timeout: Option<u64>,
}

impl WaitArgs {
    /// Runs `work` until the timeout, whose error has the `advice`. Says what it waits for once the wait has become long.
    pub(super) async fn until<T>(
        self,
        awaited: &str,
        advice: &str,
        output: Output,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let explained = async {
            let mut work = pin!(work);
            if let Ok(result) = rt::timeout(QUIET_FOR, &mut work).await {
                return result;
            }
            note(awaited, output);
            work.await
        };

        let timeout = self.timeout.map_or(Duration::MAX, Duration::from_secs);
        rt::timeout(timeout, Box::pin(explained)).await.map_err(|_| timed_out(awaited, advice))?
    }
}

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
            note(awaited, self.output);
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
        Err(timed_out(awaited, &format!("the work goes on in the background: see `{}`", self.status_command)))
    }
}

fn note(awaited: &str, output: Output) {
    output.note(format_args!("waiting for {awaited}"));
}

fn timed_out(awaited: &str, advice: &str) -> anyhow::Error {
    failure_of(Kind::Unavailable, format!("timed out while waiting for {awaited}"), advice)
}
