//! Object lock: retentions and legal holds. A key's head enforces them on every change.
//!
//! A retention ends only when passed time has reached it, and so have the clocks of this node and of all members that
//! it has lately heard. Otherwise one clock that jumps a year ahead would let its node's lifecycle pass remove every
//! locked version. Locks are ignored only in buckets that no longer exist, by a failed put and by a forced sweep.

use crate::{
    Bucket, Error, Settings, Store, VersionId,
    head::{Command, HeadKey, LockChange},
    lifecycle::DAY_MS,
};
use rondel_core::{node::ClusterTime, proto::boxed, wire};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a request waits for a node that has just started to learn its peers' time.
const CLOCK_WAIT: Duration = Duration::from_secs(10);
/// The longest wait for a member's clock to reach the time of this node's.
const CLOCK_LAG_MAX: Duration = Duration::from_millis(500);
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What protects a version from removal.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Lock {
    /// The retention, which may have ended.
    pub retention: Option<Retention>,
    /// Whether the version is protected until a client lifts the hold.
    pub has_legal_hold: bool,
}

/// The protection of a version until a date.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// Whether privileged clients can end the retention early.
    pub mode: RetentionMode,
    /// The end of the retention, in Unix milliseconds.
    pub until_ms: u64,
}

/// The strictness of a retention.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RetentionMode {
    /// A request that [bypasses governance](crate::RequestOptions::bypasses_governance) can end the retention.
    Governance,
    /// No request can end the retention.
    Compliance,
}

/// The retention that a bucket gives to new versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultRetention {
    /// The mode of the retention.
    pub mode: RetentionMode,
    /// The length of the retention, from the time of the write.
    pub period: Period,
}

/// The length of a default retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "S3 has no other unit")]
pub enum Period {
    /// A number of days.
    Days(u32),
    /// A number of years, with as many leap days as they can have.
    Years(u32),
}

impl Period {
    /// Returns the length in days.
    #[must_use]
    pub fn days(self) -> u64 {
        match self {
            Self::Days(days) => u64::from(days),
            Self::Years(years) => u64::from(years) * 365 + u64::from(years).div_ceil(4),
        }
    }
}

impl Retention {
    /// Whether this retention is at least as long and as strict as `other`.
    pub(crate) fn covers(self, other: Self) -> bool {
        self.until_ms >= other.until_ms && self.mode >= other.mode
    }
}

impl Lock {
    /// Refuses a lock in a bucket without object lock.
    pub(crate) fn admitted(self, settings: &Settings) -> Result<Self, Error> {
        if self == Self::default() || settings.has_object_lock { Ok(self) } else { Err(not_enabled()) }
    }
}

impl Store {
    /// Sets or removes the retention of a version, or of the latest, and returns its id.
    ///
    /// # Errors
    /// [`Error::is_locked`] unless the change only extends the retention in force, or may bypass it. [`Error::Invalid`] if
    /// the bucket has no object lock. [`Error::exceeds_retention_limit`]. Those of [`Store::annotate`].
    pub async fn set_retention(
        &self,
        bucket: &Bucket,
        key: &str,
        id: Option<VersionId>,
        retention: Option<Retention>,
    ) -> Result<VersionId, Error> {
        let id = if self.check_retention(retention, None).is_ok() {
            id
        } else {
            // A retention from before the limit can still be repeated or shortened.
            let held = self.version(bucket, key, id).await?;
            self.check_retention(retention, Some(&held))?;
            Some(held.id())
        };
        self.change_lock(bucket, key, id, LockChange::Retention(retention)).await
    }

    /// Places or lifts the legal hold of a version, or of the latest, and returns its id.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the bucket has no object lock, or those of [`Store::annotate`].
    pub async fn set_legal_hold(
        &self,
        bucket: &Bucket,
        key: &str,
        id: Option<VersionId>,
        is_held: bool,
    ) -> Result<VersionId, Error> {
        self.change_lock(bucket, key, id, LockChange::LegalHold(is_held)).await
    }

    #[boxed]
    async fn change_lock(
        &self,
        bucket: &Bucket,
        key: &str,
        id: Option<VersionId>,
        change: LockChange,
    ) -> Result<VersionId, Error> {
        let settings = bucket.settings();
        if !settings.has_object_lock {
            return Err(not_enabled());
        }

        let context = self.context(&settings, key).await?;
        let outcome =
            self.execute(&HeadKey::new(bucket.id, key)?, Command::Lock { id, change }, context).await?;
        outcome.version().map(|version| version.id()).ok_or(Error::Unknown)
    }

    /// Returns the lock of a new version whose request has asked for `lock`.
    #[boxed]
    pub(crate) async fn initial_lock(&self, settings: &Settings, mut lock: Lock) -> Result<Lock, Error> {
        if let Some(default) = settings.default_retention.filter(|_| lock.retention.is_none()) {
            // A node that has heard no other member has only its own clock.
            self.cluster_time().await?;
            let until_ms = self.env().unix_ms().saturating_add(self.default_retention_days(default) * DAY_MS);
            lock.retention = Some(Retention { mode: default.mode, until_ms });
        }
        lock.admitted(settings)
    }

    /// Returns the time up to which retentions have ended.
    pub(crate) async fn lock_clock_ms(&self) -> Result<u64, Error> {
        // A node's own clock is not enough: one that runs ahead would end retentions early.
        Ok(self.cluster_time().await?.earliest_ms.min(self.env().passed_ms()))
    }

    /// As [`Store::lock_clock_ms`], after waiting for clocks that are slightly behind. A client can so delete a version as
    /// soon as its retention has ended.
    pub(crate) async fn await_lock_clock(&self) -> Result<u64, Error> {
        let behind = Duration::from_millis(self.env().unix_ms().saturating_sub(self.lock_clock_ms().await?));
        if behind <= CLOCK_LAG_MAX {
            self.env().sleep(behind).await;
        }
        self.lock_clock_ms().await
    }

    async fn cluster_time(&self) -> Result<ClusterTime, Error> {
        let deadline = self.env().now() + CLOCK_WAIT;
        while self.env().now() < deadline {
            if let Some(time) = self.0.cluster.time() {
                return Ok(time);
            }
            self.env().sleep(CLOCK_POLL_INTERVAL).await;
        }
        Err(Error::Unavailable("object lock needs the time of another member, and none has answered".into()))
    }
}

fn not_enabled() -> Error {
    Error::Invalid("the bucket does not have object lock enabled".into())
}
