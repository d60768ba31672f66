//! The source's side of replication: sends the versions in a head's pending ranges, newest first.

use super::Courier;
use crate::{
    Bucket, Error, PassPage, Store, Version,
    head::{Command, Field, Head, HeadKey, OutboxChange, PendingRange, RANGES_MAX},
    settings::replicates,
};
use rondel_core::proto::boxed;

const SMALL_BYTES_MAX: u64 = 1 << 20;
/// The most versions of one range that a node sends before it records its progress.
const VERSIONS_PER_ROUND: usize = 256;
/// A round ends after this many ranges have failed. So one damaged version does not hold up the others.
const FAILURES_MAX: usize = 2;

/// A version's part in replication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicationStatus {
    /// The version, or a change of it, waits for delivery.
    Pending,
    /// The destination has acknowledged the version.
    Completed,
    /// The version came from another bucket.
    Replica,
}

impl Store {
    /// Returns a version's replication status. It has none unless a rule selected it when it was written or changed.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    #[boxed]
    pub async fn replication_status(
        &self,
        bucket: &Bucket,
        key: &str,
        version: &Version,
    ) -> Result<Option<ReplicationStatus>, Error> {
        if version.extension.is_replica {
            return Ok(Some(ReplicationStatus::Replica));
        }
        if !version.extension.is_replicated
            || !bucket.settings().replication.is_some_and(|to| replicates(&to.rules, key, version))
        {
            return Ok(None);
        }

        let outbox = self.read_head(&HeadKey::new(bucket.id, key)?).await?.outbox;
        Ok(Some(if outbox.awaits_replication(version.serial) {
            ReplicationStatus::Pending
        } else {
            ReplicationStatus::Completed
        }))
    }

    /// Queues all versions of some keys after `after` for replication, including those that are replicas themselves.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the bucket has no enabled replication rule, or [`Error::Unavailable`].
    #[boxed]
    pub async fn resync(&self, bucket: &Bucket, after: &str) -> Result<PassPage, Error> {
        let settings = &bucket.settings();
        if settings.replication.as_ref().is_none_or(|to| to.rules.is_empty()) {
            return Err(not_replicated());
        }

        let resync = |key: HeadKey| async move {
            let context = self.context(settings, key.key()).await?;
            if context.replication.is_empty() {
                return Ok(false);
            }
            self.execute(&key, Command::Outbox(OutboxChange::Resync), context).await.map(|_| true)
        };
        self.visit_heads(bucket.id, Field::Objects, after, &resync).await
    }
}

impl Courier {
    /// Sends one round of versions. Its acknowledgement changes the head, so the feed asks for the next round.
    pub(super) async fn drain_ranges(&self, key: &HeadKey, head: &Head) -> Result<(), Error> {
        let mut progress = Vec::new();
        let mut failures = Vec::new();

        // While the list is full, each write changes its last range, which then can't be acknowledged.
        for range in head.outbox.ranges.iter().take(RANGES_MAX - 1).rev() {
            let mut reached = None;
            failures.extend(self.send_range(key, head, range, &mut reached).await.err());
            progress.extend(reached.map(|serial| (range.id, serial)));
            if failures.len() == FAILURES_MAX {
                break;
            }
        }

        if !progress.is_empty() {
            self.store.change_outbox(key, OutboxChange::Replicated(progress)).await?;
        }
        failures.into_iter().next().map_or(Ok(()), Err)
    }

    /// Sends the newest versions of a range, and sets `reached` to the serial from which all are done.
    async fn send_range(
        &self,
        key: &HeadKey,
        head: &Head,
        range: &PendingRange,
        reached: &mut Option<u128>,
    ) -> Result<(), Error> {
        let page = self.store.versions_below(key, head, range.newest.checked_add(1)).await?.complete(key)?;
        let in_range = page.versions.partition_point(|version| version.serial >= range.oldest);

        for version in &page.versions[..in_range.min(VERSIONS_PER_ROUND)] {
            self.send_version(key, version).await?;
            *reached = Some(version.serial);
        }
        if in_range <= VERSIONS_PER_ROUND {
            *reached = Some(page.next.unwrap_or(0));
        }
        Ok(())
    }

    async fn send_version(&self, key: &HeadKey, version: &Version) -> Result<(), Error> {
        let is_large = version.object.as_ref().is_some_and(|object| object.size > SMALL_BYTES_MAX);
        let _request = if is_large { &self.large_requests } else { &self.small_requests }.acquire().await;

        let Some(bucket) = self.store.bucket_of(&self.destination).await? else { return Ok(()) };
        // The version stays pending, and is sent if replication is turned on again.
        let to =
            bucket.settings().replication.filter(|to| !to.rules.is_empty()).ok_or_else(not_replicated)?;

        if replicates(&to.rules, key.key(), version) {
            let sent = self.transport.replicate(&bucket, &to, key.key(), version).await;
            self.checked(sent.map_err(|why| format!("version {}: {why}", version.id())))?;
            self.store.0.metrics.versions_replicated.increment(1);
        }
        Ok(())
    }
}

fn not_replicated() -> Error {
    Error::Invalid("the bucket has no enabled replication rule".into())
}
