//! The current record of a key: which of its users' versions is in force, and when they have decided that.
//!
//! Of two records the later one wins, in whichever cluster it was made. Versions above the one in force are *set
//! aside*: objects stay readable by their ids, but are not current.
//!
//! If each cluster served its newest version instead, removals and late arrivals would make them disagree. For example,
//! v1 and v2 replicate, and a client deletes v2 by its id. The source's record now names v1. With `mirror-deletes` the
//! destination adopts it, serves v1, and sets v2 aside. Without that setting, each version implies the record of its
//! own write. `xtask/scenarios/tests/s3/counterexamples.rs` has a trace for each of these rules:
//!
//! * A put or delete names its own version, with its serial as the stamp.
//! * Deleting the named version by id names the next older one. So does deleting a lifecycle rule's marker whose object
//!   has expired. Such a revision adds one to the stamp and reads no clock, so it overrides no concurrent put.
//! * Each local revision, also by a restore, queues the named version, which the destination may have expired.
//! * The record outlives the key's last version. A key that no rule covers then stores even an implied record.
//! * With `mirror-deletes` each request carries the record, but one that names a newer object is adopted only with that
//!   object.
//! * Lifecycle rules spare objects that are set aside, or a delete at the source would destroy the replica.

use crate::{
    Bucket, Error, ListRequest, PassPage, Store, Version,
    head::{Command, Context, Field, HeadKey, ReplicationStep, key_of_term},
    lifecycle::DAY_MS,
    restore::TIME_MAX_MS,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_core::{proto::boxed, request::IndexQuery, wire};
use std::{fmt, str::FromStr};

/// How long a key without versions keeps its record. A longer outage, or an older backup, can bring the key back.
const RETENTION_MS: u64 = 365 * DAY_MS;
const PRUNES_AT_ONCE: usize = 8;

/// The decision of a key's users on its current version. Its text form is part of backups and of replication.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq, Default)]
pub struct CurrentRecord {
    /// The serial of the last put or delete.
    pub(crate) stamp: u128,
    /// The number of decisions since then, such as deletes by version id. They read no clock, so none overrides a later put.
    pub(crate) revisions: u32,
    /// The version in force, or 0 for none.
    pub(crate) serial: u128,
    /// The time of that version, in Unix milliseconds.
    pub(crate) modified_ms: u64,
    pub(crate) is_object: bool,
    /// Whether that version came from another bucket.
    pub(crate) is_replica: bool,
}

/// A text is not a [`CurrentRecord`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the current record is malformed, or has a time after the year 9000")]
#[non_exhaustive]
pub struct ParseRecordError;

impl CurrentRecord {
    /// Whether a version is newer than the one in force. An object is then readable only by its id.
    #[must_use]
    pub fn sets_aside(&self, serial: u128) -> bool {
        serial > self.serial
    }

    /// Whether a user has changed the key since its last put or delete. Otherwise the versions alone tell what is current.
    #[must_use]
    pub fn is_revised(&self) -> bool {
        self.revisions > 0
    }

    /// Whether a user has taken a version back. Others that are set aside only wait for the record of their write.
    pub(crate) fn withdraws(&self, serial: u128) -> bool {
        self.sets_aside(serial) && serial <= self.stamp
    }

    /// Returns the record of the put or delete that has written a version.
    pub(crate) fn of_write(version: &Version) -> Self {
        Self::naming(Some(version), version.serial, 0)
    }

    /// Returns the record of a decision that puts another version in force, or none.
    pub(crate) fn revised(self, version: Option<&Version>) -> Self {
        match version.filter(|version| version.serial > self.stamp) {
            Some(newer) => Self::naming(version, newer.serial, 1),
            None => Self::naming(version, self.stamp, self.revisions.saturating_add(1)),
        }
    }

    /// Orders records. The serial only breaks a tie between decisions in two clusters.
    pub(crate) fn rank(&self) -> (u128, u32, u128) {
        (self.stamp, self.revisions, self.serial)
    }

    /// Whether a version is current, given that no newer one is. A lifecycle rule's marker hides what lies below it.
    pub(crate) fn shows(&self, version: &Version) -> bool {
        version.serial == self.serial || self.sets_aside(version.serial) && version.is_expiry_marker()
    }

    fn naming(version: Option<&Version>, stamp: u128, revisions: u32) -> Self {
        Self {
            stamp,
            revisions,
            serial: version.map_or(0, Version::serial),
            modified_ms: version.map_or(0, |version| version.modified_ms),
            // A record names a lifecycle rule's marker only in place of its object, which is in a page.
            is_object: version.is_some_and(|version| version.object.is_some() || version.is_expiry_marker()),
            is_replica: version.is_some_and(|version| version.extension.is_replica),
        }
    }
}

impl fmt::Display for CurrentRecord {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { stamp, revisions, serial, modified_ms, .. } = self;
        let kind = if self.is_object { "object" } else { "marker" };
        let origin = if self.is_replica { "replica" } else { "own" };
        write!(out, "{stamp:032x}:{revisions}:{serial:032x}:{modified_ms}:{kind}:{origin}")
    }
}

impl FromStr for CurrentRecord {
    type Err = ParseRecordError;

    fn from_str(text: &str) -> Result<Self, ParseRecordError> {
        let parse = || {
            let fields: Vec<&str> = text.splitn(7, ':').collect();
            let [
                stamp,
                revisions,
                serial,
                modified_ms,
                kind @ ("object" | "marker"),
                origin @ ("replica" | "own"),
            ] = fields[..]
            else {
                return None;
            };

            Some(Self {
                stamp: u128::from_str_radix(stamp, 16).ok()?,
                revisions: revisions.parse().ok()?,
                serial: u128::from_str_radix(serial, 16).ok()?,
                modified_ms: modified_ms.parse().ok()?,
                is_object: kind == "object",
                is_replica: origin == "replica",
            })
        };

        let is_valid = |record: &Self| {
            record.serial <= record.stamp
                && record.stamp >> 80 <= u128::from(TIME_MAX_MS)
                && record.modified_ms <= TIME_MAX_MS
                && (record.serial > 0 || !record.is_object)
        };
        parse().filter(is_valid).ok_or(ParseRecordError)
    }
}

impl Store {
    /// Returns the serial of the object or delete marker that is current, if any.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn current_serial(&self, bucket: &Bucket, key: &str) -> Result<Option<u128>, Error> {
        let head = self.read_head(&HeadKey::new(bucket.id, key)?).await?;
        Ok(head.version(None).map(Version::serial))
    }

    /// Makes the newest object of each key current again, if it is set aside. It visits some keys of `keys`, and changes
    /// those whose record has changed in this cluster since `since_ms`, in Unix milliseconds.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    #[boxed]
    pub async fn reinstate(
        &self,
        bucket: &Bucket,
        keys: &ListRequest,
        since_ms: u64,
    ) -> Result<PassPage, Error> {
        let settings = &bucket.settings();
        let reinstate = |key: HeadKey| async move {
            let head = self.read_head(&key).await?;
            let Some(stored) = head.record.filter(|stored| stored.changed_ms >= since_ms) else {
                return Ok(false);
            };

            let mut below = None;
            let serial = loop {
                let page = self.versions_below(&key, &head, below).await?.complete(&key)?;
                match page.versions.iter().find(|version| version.object.is_some()) {
                    Some(newest) => break newest.serial,
                    None if page.next.is_none() => return Ok(false),
                    None => below = page.next,
                }
            };
            if !stored.record.sets_aside(serial) {
                return Ok(false);
            }

            self.require_records().await?;
            let context = self.context(settings, key.key()).await?;
            let step = ReplicationStep::Reinstate { serial, seen: stored.record };
            match self.execute(&key, Command::nothing(), Context { step, ..context }).await {
                Err(Error::Replaced) => Ok(false),
                reinstated => reinstated.map(|_| true),
            }
        };
        self.visit_heads_in(bucket.id, &[Field::Objects], keys, &reinstate).await
    }

    /// Removes the records of keys that have had no version for a year, and those in deleted buckets.
    #[boxed]
    pub(crate) async fn prune_records(&self) -> Result<(), Error> {
        let old_ms = self.env().passed_ms().saturating_sub(RETENTION_MS);
        let mut query = IndexQuery { field: Field::Records.name(), ..IndexQuery::default() };
        while self.keeps_records() {
            let mut page = self.heads()?.query_candidates(&query).await?;
            // A bucket exists before its keys do, so a later listing lacks only the deleted ones.
            let buckets = if page.candidates.is_empty() { Vec::new() } else { self.bucket_ids().await? };

            let mut due = Vec::new();
            for entry in page.candidates.iter().map(|candidate| &candidate.entry) {
                let Some((key, time)) = key_of_term(&entry.key, &entry.term) else { continue };
                let before_ms = if buckets.binary_search(&key.bucket()).is_ok() { old_ms } else { u64::MAX };
                if time.first_chunk().is_some_and(|time| u64::from_be_bytes(*time) < before_ms) {
                    due.push((key, before_ms));
                }
            }

            let prune = |(key, before_ms): (HeadKey, u64)| async move {
                let context = Context { step: ReplicationStep::Prune { before_ms }, ..Context::default() };
                self.execute(&key, Command::nothing(), context).await.map(drop)
            };
            stream::iter(due).map(prune).buffer_unordered(PRUNES_AT_ONCE).boxed().try_collect::<()>().await?;

            query.after = page.candidates.pop().map(|candidate| candidate.entry);
            if !page.more {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Backups on users' disks have this text.
    #[test]
    fn the_text_of_a_record_never_changes_and_parses_only_whole() {
        let text = "000000000000000000000000000000ff:2:0000000000000000000000000000000a:7:object:own";
        let record: CurrentRecord = text.parse().unwrap();
        assert_eq!((record.rank(), record.to_string().as_str()), ((255, 2, 10), text));

        assert!((0..text.len()).all(|length| text[..length].parse::<CurrentRecord>().is_err()));
        for wrong in [format!("{text}:"), text.replacen("ff", "01", 1), text.replacen("00", "ff", 1)] {
            assert_eq!(wrong.parse::<CurrentRecord>(), Err(ParseRecordError));
        }
    }
}
