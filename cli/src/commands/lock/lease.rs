//! A lease on one key of a consistent bucket: created if absent, renewed by compare-and-set, and expired by its TTL.
//!
//! The cluster counts the TTL from when it stores a write, and the holder from when it sent that write. So the holder's
//! lease ends first. The value names its owner and its send time, so a read resolves a write whose outcome is unknown.

use super::{bucket_type::is_missing_type, stopwatch::Stopwatch};
use crate::{output::visible, rt};
use rondel_client::{Bucket, Client, Context, Error, Value};
use serde::{Deserialize, Serialize};
use std::{
    cell::Cell,
    time::{Duration, Instant},
};

/// The pause after a failed renewal or release.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a node may take to learn of a bucket type that another node already knows.
const NEW_TYPE_WAIT: Duration = Duration::from_secs(10);

/// One process's handle to a lock.
pub(super) struct Lease {
    bucket: Bucket,
    key: String,
    ttl: Duration,
    /// A random id of this process.
    owner: String,
    host: String,
    /// The zero of [`Record::sent_ms`].
    origin: Instant,
    /// Whether any write of this process may have taken effect.
    may_have_written: Cell<bool>,
}

/// A stored version of the lock that names this process.
#[derive(Debug)]
pub(super) struct Grant {
    /// The fencing token of the write that acquired the lock. Renewals do not change it.
    pub(super) token: u64,
    context: Context,
    /// When this process sent the version's write.
    sent: Instant,
}

/// The result of one attempt to acquire the lock.
pub(super) enum Acquisition {
    Granted(Grant),
    /// Another process holds the lock. The text describes it.
    HeldBy(String),
}

/// The end of a lease that its holder has not released.
pub(super) struct Loss {
    /// Why the lease could not be renewed in time. `None` if another client has deleted or replaced it.
    pub(super) renewal_error: Option<LeaseError>,
    /// When the holder's work must have stopped.
    pub(super) kill_at: Instant,
}

/// Why a lease operation failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum LeaseError {
    #[error(transparent)]
    Request(#[from] Error),
    #[error("the bucket is not consistent")]
    NotConsistent,
    #[error("the cluster did not answer in time")]
    Slow,
    #[error("this process was suspended for too long")]
    Suspended,
}

impl LeaseError {
    /// Whether waiting cannot help a process that has already waited this long.
    pub(super) fn is_permanent(&self, waited: Duration) -> bool {
        match self {
            Self::Request(error) if is_missing_type(error) => waited > NEW_TYPE_WAIT,
            Self::Request(error) => error.cause.is_final(),
            Self::NotConsistent => true,
            Self::Slow | Self::Suspended => false,
        }
    }
}

/// The stored value of a lock, as JSON.
#[derive(Serialize, Deserialize)]
struct Record {
    owner: String,
    host: String,
    pid: u32,
    /// When the owner sent this write, in milliseconds of its own monotonic clock.
    sent_ms: u64,
    /// The acquisition's token. The acquiring write lacks it, since that is its own token.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<u64>,
}

/// What a read of the lock finds.
enum State {
    Free,
    Ours(Grant),
    HeldBy(String),
}

impl Lease {
    pub(super) fn new(client: &Client, bucket_type: &str, bucket: &str, key: &str, ttl: Duration) -> Self {
        Self {
            bucket: client.typed_bucket(bucket_type.to_owned(), bucket.to_owned()),
            key: key.to_owned(),
            ttl,
            owner: format!("{:x}", client.new_request_id()),
            host: nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned(),
            origin: rt::now(),
            may_have_written: Cell::new(false),
        }
    }

    /// Takes the lock if it is free, or if an earlier attempt turns out to have taken it. At least half of a granted
    /// lease is left.
    pub(super) async fn try_acquire(&self) -> Result<Acquisition, LeaseError> {
        let is_fresh = |grant: &Grant| rt::now() < grant.sent + self.ttl / 2;
        let grant = match self.read().await? {
            State::HeldBy(holder) => return Ok(Acquisition::HeldBy(holder)),
            State::Free => self.write(None).await?,
            State::Ours(grant) if is_fresh(&grant) => grant,
            State::Ours(grant) => self.write(Some(&grant)).await?,
        };
        if is_fresh(&grant) { Ok(Acquisition::Granted(grant)) } else { Err(LeaseError::Slow) }
    }

    /// Returns when the work under `grant` must have stopped. The last tenth of the TTL is a margin for clock drift and
    /// scheduling.
    pub(super) fn kill_at(&self, grant: &Grant) -> Instant {
        grant.sent + self.ttl * 9 / 10
    }

    /// Renews the lease after each third of its TTL. Completes when the lease is lost, or when three quarters of the TTL
    /// have passed without a renewal. `on_renewal` gets each new [`Self::kill_at`].
    pub(super) async fn keep(&self, mut grant: Grant, on_renewal: impl Fn(Instant)) -> Loss {
        let mut clock = Stopwatch::start();
        loop {
            clock.sleep_until(grant.sent + self.ttl / 3).await;
            let stop_at = grant.sent + self.ttl * 3 / 4;
            let kill_at = self.kill_at(&grant);
            if clock.now() >= stop_at {
                return Loss {
                    renewal_error: Some(LeaseError::Suspended),
                    kill_at: clock.as_monotonic(kill_at),
                };
            }

            let next_clock = Stopwatch::start();
            let mut last_error = LeaseError::Slow;
            let renewed = tokio::select! {
                biased;
                () = clock.sleep_until(stop_at) => Err(rt::Elapsed),
                renewed = self.renew(&grant, &mut last_error) => Ok(renewed),
            };
            match renewed {
                Ok(Some(next)) => {
                    on_renewal(self.kill_at(&next));
                    grant = next;
                    clock = next_clock;
                }
                Ok(None) => {
                    return Loss {
                        renewal_error: None,
                        kill_at: kill_at.min(rt::now() + (kill_at - stop_at)),
                    };
                }
                Err(rt::Elapsed) => return Loss { renewal_error: Some(last_error), kill_at },
            }
        }
    }

    /// Deletes the lock if this process holds it, and returns the last error after `attempts` failures.
    pub(super) async fn release(&self, attempts: usize) -> Result<(), LeaseError> {
        if !self.may_have_written.get() {
            return Ok(());
        }
        for _ in 1..attempts {
            if self.try_release().await.is_ok() {
                return Ok(());
            }
            rt::sleep(RETRY_PAUSE).await;
        }
        self.try_release().await
    }

    async fn try_release(&self) -> Result<(), LeaseError> {
        if let State::Ours(grant) = self.read().await? {
            self.bucket.delete_with_context(&self.key, &grant.context).await?;
        }
        Ok(())
    }

    /// Retries until a renewal has taken effect. Returns `None` if the lock no longer stems from this acquisition.
    async fn renew(&self, grant: &Grant, last_error: &mut LeaseError) -> Option<Grant> {
        loop {
            match self.write(Some(grant)).await {
                Ok(next) => return Some(next),
                Err(error) => *last_error = error,
            }
            match self.read().await {
                Ok(State::Ours(found)) if found.context.token() == grant.context.token() => {}
                Ok(State::Ours(found)) if found.token == grant.token => return Some(found),
                Ok(_) => return None,
                Err(error) => *last_error = error,
            }
            rt::sleep(RETRY_PAUSE).await;
        }
    }

    async fn read(&self) -> Result<State, LeaseError> {
        let Some(object) = self.bucket.get(&self.key).await? else { return Ok(State::Free) };
        let version = object.context.token().ok_or(LeaseError::NotConsistent)?;
        let Ok(record) = serde_json::from_slice::<Record>(&object.value().bytes) else {
            return Ok(State::HeldBy("a value that `rondel lock` did not write".into()));
        };
        let sent = self.origin.checked_add(Duration::from_millis(record.sent_ms));
        Ok(match sent.filter(|sent| record.owner == self.owner && *sent <= rt::now()) {
            Some(sent) => {
                State::Ours(Grant { token: record.token.unwrap_or(version), context: object.context, sent })
            }
            None => State::HeldBy(format!("process {} on {}", record.pid, visible(record.host.as_bytes()))),
        })
    }

    /// Creates the lock, or replaces the version that `held` describes.
    async fn write(&self, held: Option<&Grant>) -> Result<Grant, LeaseError> {
        let sent = rt::now();
        let record = Record {
            owner: self.owner.clone(),
            host: self.host.clone(),
            pid: std::process::id(),
            sent_ms: u64::try_from(sent.saturating_duration_since(self.origin).as_millis()).unwrap_or(0),
            token: held.map(|grant| grant.token),
        };
        let json = serde_json::to_vec(&record).expect("strings and integers are valid JSON");
        let value = Value::new("application/json", json).expiring(self.ttl);
        let expected = held.map(|grant| grant.context.clone()).unwrap_or_default();
        // Set before the write, whose future may be dropped.
        let had_written = self.may_have_written.replace(true);
        let written = self.bucket.put(&self.key, value, &expected).await;
        let context =
            written.inspect_err(|error| self.may_have_written.set(had_written || error.is_unknown()))?;
        let version = context.token().ok_or(LeaseError::NotConsistent)?;
        Ok(Grant { token: record.token.unwrap_or(version), context, sent })
    }
}
