//! `rondel lock`: runs a command while holding a cluster-wide lock, which is a lease in a consistent bucket.

mod bucket_type;
mod child;
mod lease;
mod stopwatch;
mod terminal;
pub(crate) mod watchdog;

use super::{kv::gave_up, times::seconds};
use crate::{
    credentials,
    failure::{ChildExit, Kind, failure_of},
    help::CONNECTION_OPTIONS,
    output::{Output, Report, visible},
    rt::{self, Ends},
    targets::PbHosts,
};
use anyhow::Context;
use child::Child;
use clap::{Args, builder::NonEmptyStringValueParser};
use lease::{Acquisition, Grant, Lease, LeaseError, Loss};
use nix::sys::signal::Signal;
use rondel_client::{Client, RetryPolicy};
use serde::Serialize;
use std::{
    ffi::OsString,
    io::{self, Write},
    ops::Range,
    pin::pin,
    process::Command,
    time::{Duration, Instant},
};
use watchdog::Watchdog;

/// The bucket type that the command creates if it is missing.
const TYPE_DEFAULT: &str = "locks";
const TTL_MAX_S: u64 = 24 * 60 * 60;
/// The pause between two reads of a waiting process, in milliseconds. It is random, so that waiters take turns.
const POLL_MS: Range<u64> = 50..250;
/// Failed requests that are tolerated for each server once the time to wait is over.
const FAILURES_PER_HOST: usize = 3;
/// How long requests may outlast `--timeout`: first the last attempt to acquire the lock, then its cleanup.
const TIMEOUT_GRACE: Duration = Duration::from_secs(1);
/// The signals that are passed on to the command. After any other fatal signal, the watchdog kills it.
const FORWARDED: [Signal; 6] =
    [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGUSR1, Signal::SIGUSR2];

/// Arguments of `rondel lock`.
#[derive(Args, Debug)]
#[command(after_help = after_help())]
pub(crate) struct Options {
    /// The name of the lock: its key in the bucket
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// The program to run and its arguments, executed without a shell [default: hold the lock until Ctrl-C]
    #[arg(last = true)]
    command: Vec<OsString>,
    /// How long the lock outlives a holder that has died: seconds, or a duration such as 90s or 5m
    #[arg(long, value_name = "TIME", default_value = "10", value_parser = ttl)]
    ttl: Duration,
    /// Give up after waiting this long for the lock [default: wait forever]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    timeout: Option<u64>,
    /// Give up at once if the lock is held
    #[arg(long, conflicts_with = "timeout")]
    no_wait: bool,
    /// The bucket type, which must be consistent; the default one is created if it is missing
    #[arg(long = "type", value_name = "TYPE", default_value = TYPE_DEFAULT, value_parser = NonEmptyStringValueParser::new())]
    bucket_type: String,
    /// The bucket
    #[arg(long, default_value = "locks", value_parser = NonEmptyStringValueParser::new())]
    bucket: String,
    #[command(flatten)]
    hosts: PbHosts,
    /// Admin listeners, used only to create the default bucket type [env: RONDEL_ADMIN] [default: discovered]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with = "profile")]
    #[arg(help_heading = CONNECTION_OPTIONS)]
    admin: Vec<String>,
}

fn after_help() -> &'static str {
    "The command gets the lock's name in RONDEL_LOCK_NAME, and a fencing token in RONDEL_LOCK_TOKEN, which is \
     higher for each new holder. The command's whole process group is ended before the lock is released or \
     expires, even if `rondel lock` is killed or suspended. A frozen machine cannot do that, so a resource is \
     safe only if it refuses tokens below the highest that it has seen.\n\nThe exit code is the \
     command's, or 6 if another process holds the lock, or 5 if the cluster is unavailable."
}

fn ttl(text: &str) -> Result<Duration, String> {
    match seconds(text)? {
        seconds @ ..=TTL_MAX_S => Ok(Duration::from_secs(seconds)),
        _ => Err("give at most 24h; the lock is renewed for as long as the command runs".into()),
    }
}

/// Acquires the lock, runs the command, and releases the lock.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(Box::pin(options.run(output)))
}

impl Options {
    async fn run(&self, output: Output) -> anyhow::Result<()> {
        let began = rt::now();
        let hosts = self.hosts.answering(&self.admin)?;
        let failures_max = hosts.len() * FAILURES_PER_HOST;
        let client = self.client(hosts)?;
        let attempts = u32::try_from(failures_max).unwrap_or(u32::MAX);
        let retrying = client.clone().persisting(RetryPolicy { attempts, despite_refusals: true });
        let admin = self.hosts.admin_hosts(&self.admin);
        let prepared = bucket_type::prepare(&retrying, &self.bucket_type, &admin, output);
        rt::timeout(self.time_left(began), prepared).await.map_err(|_| self.explain(LeaseError::Slow))??;

        let lease = Lease::new(&client, &self.bucket_type, &self.bucket, &self.name, self.ttl);
        let mut ends = self.listen()?;
        let acquired = tokio::select! {
            biased;
            () = ends.next() => Err(failure_of(
                Kind::Interrupted,
                format!("interrupted while waiting for the lock `{}`", self.shown()),
                "run the same command again",
            )),
            acquired = self.acquire(&lease, began, failures_max, output) => acquired,
        };
        let release_limit =
            if acquired.is_err() && self.timeout.is_some() { TIMEOUT_GRACE } else { Duration::MAX };
        let outcome = match acquired {
            Ok(grant) => self.hold(&lease, grant, &mut ends, output).await,
            Err(error) => Err(error),
        };
        // Even a failed acquisition may have written the lock. Another signal skips the release.
        tokio::select! {
            biased;
            () = ends.next() => {}
            released = rt::timeout(release_limit, lease.release(failures_max)) => {
                if let Err(error) = released.unwrap_or(Err(LeaseError::Slow)) {
                    output.note(format!("cannot release the lock, which will expire instead: {error}"));
                }
            }
        }
        outcome
    }

    fn listen(&self) -> io::Result<Ends> {
        if self.command.is_empty() {
            return Ends::listen();
        }

        let mut ends = Ends::default();
        ends.add_unless_ignored(&FORWARDED)?;
        Ok(ends)
    }

    /// Returns how much longer `--timeout` lets a request take.
    fn time_left(&self, began: Instant) -> Duration {
        let limit = self.timeout.map_or(Duration::MAX, Duration::from_secs).saturating_add(TIMEOUT_GRACE);
        limit.saturating_sub(rt::now().saturating_duration_since(began))
    }

    /// Returns a client that sends each request once, to the servers in turn. Its timeout leaves room for several
    /// attempts to renew the lease.
    fn client(&self, hosts: Vec<String>) -> anyhow::Result<Client> {
        let options = rondel_client::Options {
            timeout: (self.ttl / 6).clamp(Duration::from_millis(500), Duration::from_secs(10)),
            persistence: RetryPolicy { attempts: 1, despite_refusals: false },
            ..rondel_client::Options::default()
        };
        Ok(Client::with_login(hosts, options, credentials::login()?.as_ref()))
    }

    /// Waits for the lock, also through outages.
    async fn acquire(
        &self,
        lease: &Lease,
        began: Instant,
        failures_max: usize,
        output: Output,
    ) -> anyhow::Result<Grant> {
        let patience = if self.no_wait { Some(0) } else { self.timeout }.map(Duration::from_secs);
        let (mut failures, mut has_noted_holder) = (0, false);
        let mut last_obstacle = self.explain(LeaseError::Slow);
        loop {
            let Ok(attempt) = rt::timeout(self.time_left(began), lease.try_acquire()).await else {
                return Err(last_obstacle);
            };
            let waited = rt::now().saturating_duration_since(began);
            let is_overdue = patience.is_some_and(|limit| waited >= limit);
            match attempt {
                Ok(Acquisition::Granted(grant)) => return Ok(grant),
                Ok(Acquisition::HeldBy(holder)) => {
                    last_obstacle = failure_of(
                        Kind::Conflict,
                        format!("the lock `{}` is held by {holder}", self.shown()),
                        "try again later, or wait longer with --timeout",
                    );
                    if is_overdue {
                        return Err(last_obstacle);
                    }

                    failures = 0;
                    if !std::mem::replace(&mut has_noted_holder, true) {
                        output.note(format!("waiting for the lock `{}`, held by {holder}", self.shown()));
                    }
                }
                Err(LeaseError::NotConsistent) => return Err(bucket_type::not_consistent(&self.bucket_type)),
                Err(LeaseError::Request(error)) if error.is_conflict() => {}
                Err(error) => {
                    failures += 1;
                    if failures >= failures_max && (is_overdue || error.is_permanent(waited)) {
                        return Err(self.explain(error));
                    }
                    if failures == failures_max {
                        output.note(format!("cannot acquire the lock, and will keep trying: {error}"));
                    }
                    last_obstacle = self.explain(error);
                }
            }
            rt::sleep(Duration::from_millis(fastrand::u64(POLL_MS))).await;
        }
    }

    /// Renews the lease until the command's group has ended or, without a command, until a signal arrives.
    async fn hold(&self, lease: &Lease, grant: Grant, ends: &mut Ends, output: Output) -> anyhow::Result<()> {
        let token = grant.token;
        let Some((program, arguments)) = self.command.split_first() else {
            output.report(&LockReport { name: &self.name, token })?;
            return tokio::select! {
                biased;
                loss = lease.keep(grant, |_| ()) => Err(self.lost(&loss)),
                () = ends.next() => Ok(()),
            };
        };

        let mut command = Command::new(program);
        command
            .args(arguments)
            .env("RONDEL_LOCK_NAME", &self.name)
            .env("RONDEL_LOCK_TOKEN", token.to_string());
        let watchdog = Watchdog::spawn(lease.kill_at(&grant)).context("cannot start the watchdog process")?;
        let child = Child::spawn(command, &watchdog).inspect_err(|_| watchdog.disarm())?;
        let mut terminal_signals = Ends::default();
        if child.has_terminal() {
            terminal_signals.add_unless_ignored(&[Signal::SIGTSTP, Signal::SIGWINCH])?;
        }

        // If the watchdog has been killed, this process still ends the command in time.
        let mut renewals = pin!(lease.keep(grant, |kill_at| drop(watchdog.set_deadline(kill_at))));
        let mut exit = pin!(child.wait());
        let code = loop {
            tokio::select! {
                biased;
                loss = &mut renewals => {
                    let has_ended = child.terminate(loss.kill_at).await;
                    let outcome = if has_ended { "was terminated" } else { "is still running despite SIGKILL" };
                    break Err(self.lost(&loss).context(format!("the command {outcome}")));
                }
                code = &mut exit => break code,
                signal = ends.next_signal() => child.signal(signal),
                signal = terminal_signals.next_signal() => child.signal(signal),
            }
        };
        watchdog.disarm();

        match code? {
            0 => Ok(()),
            code => Err(ChildExit(code).into()),
        }
    }

    fn explain(&self, error: LeaseError) -> anyhow::Error {
        let cause = match error {
            LeaseError::Request(error) => gave_up(error),
            LeaseError::NotConsistent => return bucket_type::not_consistent(&self.bucket_type),
            LeaseError::Slow | LeaseError::Suspended => failure_of(
                Kind::Unavailable,
                error,
                "check the cluster with `rondel status`; a slow one needs a longer --timeout or --ttl",
            ),
        };
        cause.context(format!("cannot acquire the lock `{}`", self.shown()))
    }

    fn lost(&self, loss: &Loss) -> anyhow::Error {
        let name = self.shown();
        match &loss.renewal_error {
            Some(error) => failure_of(
                Kind::Unavailable,
                format!("cannot renew the lock `{name}` before it expires: {error}"),
                match error {
                    LeaseError::Suspended => "a longer --ttl outlasts longer suspensions",
                    _ => "check the cluster with `rondel status`; a longer --ttl outlasts longer outages",
                },
            ),
            None => failure_of(
                Kind::Conflict,
                format!("the lock `{name}` was deleted or replaced by another client"),
                "check what else writes to the lock's bucket",
            ),
        }
    }

    fn shown(&self) -> String {
        visible(self.name.as_bytes())
    }
}

/// A lock that is held without a command.
#[derive(Serialize)]
struct LockReport<'a> {
    name: &'a str,
    token: u64,
}

impl Report for LockReport<'_> {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(
            out,
            "holding {} with token {}; Ctrl-C releases it",
            visible(self.name.as_bytes()),
            self.token
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::args::{Command, parse};

    #[test]
    fn the_command_keeps_its_own_flags() {
        let parsed = parse("rondel lock a --ttl 1m -- tar --ttl --format x".split(' ')).unwrap();
        let Command::Lock(options) = parsed.command else { panic!("{parsed:?}") };
        assert_eq!(options.command, ["tar", "--ttl", "--format", "x"]);
        assert_eq!(options.ttl.as_secs(), 60);
    }

    #[test]
    fn invalid_command_lines_are_refused() {
        for line in ["a --ttl 0", "a --ttl 2d", "a --no-wait --timeout 1", "a true", "-- true"] {
            assert!(parse(["rondel", "lock"].into_iter().chain(line.split(' '))).is_err(), "{line}");
        }
    }
}
