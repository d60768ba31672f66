//! The source's side of replication: sends the versions in a head's pending ranges, newest first.

use super::{Courier, feeds::disabled_rules_digest};
use crate::{
    Bucket, Error, PassPage, Replication, Store, Version,
    head::{Command, Field, Head, HeadKey, OutboxChange, PendingRange, RANGES_MAX},
    settings::replicates,
};
use rondel_core::{env::Env, proto::boxed};
use std::time::{Duration, Instant};

const SMALL_BYTES_MAX: u64 = 1 << 20;
/// The most versions of one range that a node sends before it records its progress, unless one of them has failed.
const VERSIONS_PER_ROUND: usize = 256;
/// The most parts of ranges in one acknowledgement. Further ones are sent again.
const PARTS_MAX: usize = 1_024;
/// For this long a round tolerates one more failure for each range.
const QUICK_ROUND: Duration = Duration::from_secs(5);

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
        let selects = |to: Replication| replicates(&to.rules, key, version) || to.holds_back(key, version);
        if !version.extension.is_replicated || !bucket.settings().replication.is_some_and(selects) {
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

/// What has become of a pending version.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SendOutcome {
    /// The destination has acknowledged it, or no rule selects it.
    Done,
    /// It waits for a disabled rule. The feed starts again with all heads when the disabled rules change.
    HeldBack,
}

/// The results of one pass over a head's pending ranges.
struct Round<'a> {
    env: &'a Env,
    quick_until: Instant,
    range_count: u64,
    /// The parts of ranges whose versions the destination has acknowledged.
    sent: Vec<PendingRange>,
    first_error: Option<Error>,
    consecutive_failures: u64,
    failures_max: u64,
}

impl<'a> Round<'a> {
    /// The round's limit of consecutive failures is at least `n` with probability `2 / n`. So rounds are short during an
    /// outage, and yet some round gets past any number of versions that keep failing.
    fn new(env: &'a Env, range_count: usize) -> Self {
        let failures_max = u64::MAX / (env.random_u64() / 2).max(1);
        Self {
            env,
            quick_until: env.now() + QUICK_ROUND,
            range_count: range_count as u64,
            sent: Vec::new(),
            first_error: None,
            consecutive_failures: 0,
            failures_max,
        }
    }

    fn is_over(&self) -> bool {
        let extra = if self.env.now() < self.quick_until { self.range_count } else { 0 };
        self.consecutive_failures >= self.failures_max.saturating_add(extra)
    }

    fn record_failure(&mut self, error: Error) {
        self.consecutive_failures += 1;
        self.first_error.get_or_insert(error);
    }

    /// Records a part as sent. It replaces the previous one if it extends that to older versions.
    fn record_sent(&mut self, part: PendingRange) {
        self.sent.pop_if(|last| last.id == part.id && last.newest == part.newest);
        if self.sent.len() < PARTS_MAX {
            self.sent.push(part);
        }
    }
}

impl Courier {
    /// Sends one round of versions. Its acknowledgement changes the head, so the feed asks for the next round.
    pub(super) async fn drain_ranges(&self, key: &HeadKey, head: &Head) -> Result<(), Error> {
        let ranges = &head.outbox.ranges;
        let mut round = Round::new(self.store.env(), ranges.len());

        // While the list is full, each write changes its last range, which then can't be acknowledged.
        for range in ranges.iter().take(RANGES_MAX - 1).rev() {
            if let Err(error) = self.send_range(key, head, *range, &mut round).await {
                round.record_failure(error);
            }
            if round.is_over() {
                break;
            }
        }

        if !round.sent.is_empty() || ranges.len() == RANGES_MAX {
            self.store.change_outbox(key, OutboxChange::Replicated(round.sent)).await?;
        }
        round.first_error.map_or(Ok(()), Err)
    }

    /// Sends the newest versions of a range. Those that fail, and those of lost pages, stay pending.
    async fn send_range(
        &self,
        key: &HeadKey,
        head: &Head,
        range: PendingRange,
        round: &mut Round<'_>,
    ) -> Result<(), Error> {
        // The part of the range below its last failure.
        let mut rest = range;
        let mut sent_count = 0;
        let mut below = range.newest.checked_add(1);

        loop {
            let page = self.store.versions_below(key, head, below).await?;
            for version in page.versions.iter().take_while(|version| version.serial >= range.oldest) {
                if round.is_over() || sent_count == VERSIONS_PER_ROUND && rest == range {
                    return Ok(());
                }
                let outcome = self.send_version(key, head, version, range).await;
                if !matches!(outcome, Ok(SendOutcome::Done)) {
                    if let Err(error) = outcome {
                        round.record_failure(error);
                    }
                    let Some(older) = version.serial.checked_sub(1) else { return Ok(()) };
                    rest.newest = older;
                    continue;
                }

                if page.lost > 0 {
                    rest.newest = version.serial;
                }
                sent_count += 1;
                round.consecutive_failures = 0;
                round.record_sent(PendingRange { oldest: version.serial, ..rest });
            }

            below = page.next;
            if let Err(error) = page.complete(key) {
                round.record_failure(error);
                let Some(older) = below.and_then(|below| below.checked_sub(1)) else { return Ok(()) };
                rest.newest = older;
            }
            if below.is_none_or(|below| below <= range.oldest) {
                break;
            }
        }

        if rest.newest >= rest.oldest {
            round.record_sent(rest);
        }
        Ok(())
    }

    async fn send_version(
        &self,
        key: &HeadKey,
        head: &Head,
        version: &Version,
        range: PendingRange,
    ) -> Result<SendOutcome, Error> {
        let is_large = version.object.as_ref().is_some_and(|object| object.size > SMALL_BYTES_MAX);
        let _request = if is_large { &self.large_requests } else { &self.small_requests }.acquire().await;

        let Some(bucket) = self.store.bucket_of(&self.destination).await? else {
            return Ok(SendOutcome::Done);
        };
        // The version stays pending, and is sent if replication is turned on again.
        let to =
            bucket.settings().replication.filter(|to| !to.rules.is_empty()).ok_or_else(not_replicated)?;

        if to.holds_back(key.key(), version) {
            // An outdated feed may never be replaced, if the rule is enabled again first. And in a crowded head,
            // acknowledgements merge ranges and so ask for the next round. Both cases need the backoff of a failure.
            let is_feed_current = self.destination.disabled_rules == disabled_rules_digest(&to);
            return match is_feed_current && head.outbox.ranges.len() < RANGES_MAX / 2 {
                true => Ok(SendOutcome::HeldBack),
                false => Err(Error::Invalid(format!("the rule for version {} is disabled", version.id()))),
            };
        }
        if !replicates(&to.rules, key.key(), version) {
            return Ok(SendOutcome::Done);
        }

        // The destination does not verify its chunks when it gets new tags or locks, so a resync then asks twice.
        let may_be_resync = range.newest != range.oldest;
        let may_skip_verification = version.extension.revision > 0 && version.upload().is_some();
        for _ in 0..=u8::from(may_be_resync && may_skip_verification) {
            let sent = self.transport.replicate(&bucket, &to, key.key(), version).await;
            self.checked(sent.map_err(|why| format!("version {}: {why}", version.id())))?;
        }
        self.store.0.metrics.versions_replicated.increment(1);
        Ok(SendOutcome::Done)
    }
}

fn not_replicated() -> Error {
    Error::Invalid("the bucket has no enabled replication rule".into())
}
