//! The source's side of replication: sends the versions in a head's pending ranges, newest first.
//!
//! A version that fails stays pending alone: the node continues with older ones, and its acknowledgement splits the
//! range. Otherwise a few refused versions would fill the list, and no later one would be sent.
//!
//! A lifecycle rule's delete marker is never sent. It would hide the other cluster's object, which that cluster's rule
//! for noncurrent versions would then remove.

use super::courier::Courier;
use crate::{
    Bucket, Error, ListRequest, PassPage, Replication, Store, Version,
    head::{Command, Context, Field, Head, HeadKey, OutboxChange, PendingRange, RANGES_MAX, ReplicationStep},
    settings::{replicates, replicates_markers},
};
use rondel_core::courier::DeliveryOutcome;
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
    /// Returns a version's replication status. It has none unless a rule selected it when it was written, changed or resynced,
    /// and none if the present destination has yet to get it by a resync.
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
        let settings = bucket.settings();
        let selects = |to: &Replication| replicates(&to.rules, key, version) || to.holds_back(key, version);
        if !version.extension.is_replicated || !settings.replication.as_ref().is_some_and(selects) {
            return Ok(None);
        }

        let head = self.read_head(&HeadKey::new(bucket.id, key)?).await?;
        if head.outbox.awaits_replication(version.serial) {
            return Ok(Some(ReplicationStatus::Pending));
        }
        let is_acknowledged = head.confirmations.covers(version.serial, settings.destination_epoch);
        Ok(is_acknowledged.then_some(ReplicationStatus::Completed))
    }

    /// Queues all versions of some keys after `after` for replication, including those that are replicas themselves.
    /// Unless a member runs an earlier release, this permanently excludes such releases from the cluster.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the bucket has no enabled replication rule, or [`Error::Unavailable`].
    #[boxed]
    pub async fn resync(&self, bucket: &Bucket, after: &str) -> Result<PassPage, Error> {
        let settings = &bucket.settings();
        if settings.replication.as_ref().is_none_or(|to| to.rules.is_empty()) {
            return Err(not_replicated());
        }
        if after.is_empty() {
            self.prefer_records().await;
        }

        let resync = |key: HeadKey| async move {
            let context = self.context(settings, key.key()).await?;
            if context.replication.is_empty() {
                return Ok(false);
            }
            self.execute(&key, Command::Outbox(OutboxChange::Resync), context).await.map(|_| true)
        };

        let mirrors = settings.mirrors_deletes_since_ms.is_some();
        let fields: &[_] = if mirrors { &[Field::Objects, Field::Records] } else { &[Field::Objects] };
        let keys = ListRequest { after: after.to_owned(), ..ListRequest::default() };
        self.visit_heads_in(bucket.id, fields, &keys, &resync).await
    }
}

/// What has become of a pending version.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SendOutcome {
    Acknowledged,
    /// No rule selects it, so it leaves the outbox unsent.
    Dropped,
    /// It waits for a disabled rule.
    HeldBack,
}

/// The results of one pass over a head's pending ranges.
struct Round<'a> {
    env: &'a Env,
    /// The epoch of the destination that the round sends to.
    epoch: u64,
    quick_until: Instant,
    range_count: u64,
    /// The parts of ranges whose versions the destination has acknowledged.
    sent: Vec<PendingRange>,
    /// The versions in these parts that a write had queued, and that were not sent.
    dropped: Vec<u128>,
    /// Whether a version waits for a disabled rule, and whether one was left for the next round.
    has_held_back: bool,
    is_cut_short: bool,
    first_error: Option<Error>,
    consecutive_failures: u64,
    failures_max: u64,
}

impl<'a> Round<'a> {
    /// The round's limit of consecutive failures is at least `n` with probability `2 / n`. So rounds are short during an
    /// outage, and yet some round gets past any number of versions that keep failing.
    fn new(env: &'a Env, epoch: u64, range_count: usize) -> Self {
        let failures_max = u64::MAX / (env.random_u64() / 2).max(1);
        Self {
            env,
            epoch,
            quick_until: env.now() + QUICK_ROUND,
            range_count: range_count as u64,
            sent: Vec::new(),
            dropped: Vec::new(),
            has_held_back: false,
            is_cut_short: false,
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

    /// Returns whether a version may leave the outbox.
    fn record_outcome(&mut self, outcome: Result<SendOutcome, Error>) -> bool {
        match outcome {
            Ok(SendOutcome::Acknowledged | SendOutcome::Dropped) => return true,
            Ok(SendOutcome::HeldBack) => self.has_held_back = true,
            Err(error) => self.record_failure(error),
        }
        false
    }

    /// Records a part as sent. It replaces the previous one if it extends that to older versions.
    fn record_sent(&mut self, part: PendingRange) {
        self.sent.pop_if(|last| last.id == part.id && last.newest == part.newest);
        if self.sent.len() < PARTS_MAX {
            self.sent.push(part);
        }
    }
}

impl Courier<'_> {
    /// Sends one round of versions.
    pub(super) async fn drain_ranges(&self, key: &HeadKey, head: &Head) -> Result<DeliveryOutcome, Error> {
        let ranges = &head.outbox.ranges;
        let bucket = self.store.bucket_by_id(key.bucket()).await?;
        let epoch = bucket.map_or(0, |bucket| bucket.settings().destination_epoch);
        let mut round = Round::new(self.store.env(), epoch, ranges.len());

        // While the list is full, each write changes its last range, which then can't be acknowledged.
        for range in ranges.iter().take(RANGES_MAX - 1).rev() {
            if let Err(error) = self.send_range(key, head, *range, &mut round).await {
                round.record_failure(error);
            }
            if round.is_over() {
                break;
            }
        }

        let is_crowded = ranges.len() == RANGES_MAX;
        if !round.sent.is_empty() || is_crowded {
            let step = ReplicationStep::Confirm { epoch, dropped: round.dropped };
            let acknowledgement = Command::Outbox(OutboxChange::Replicated(round.sent));
            self.store.execute(key, acknowledgement, Context { step, ..Context::default() }).await?;
        }

        match round.first_error {
            Some(error) => Err(error),
            None if round.has_held_back => Ok(DeliveryOutcome::HeldBack),
            None if round.is_cut_short || is_crowded => Ok(DeliveryOutcome::Unfinished),
            None => Ok(DeliveryOutcome::Drained),
        }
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
                    round.is_cut_short = true;
                    return Ok(());
                }
                let outcome = self.send(key, head, Some(version), range, round.epoch).await;
                if matches!(outcome, Ok(SendOutcome::Dropped)) && version.extension.is_replicated {
                    round.dropped.push(version.serial);
                }
                if !round.record_outcome(outcome) {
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

        // The serial 0 stands for the record, which a key without versions has too.
        if range.oldest == 0 && head.record.is_some() {
            let outcome = self.send(key, head, None, range, round.epoch).await;
            if !round.record_outcome(outcome) {
                return Ok(());
            }
        }
        if rest.newest >= rest.oldest {
            round.record_sent(rest);
        }
        Ok(())
    }

    /// Sends a version to the destination of `epoch`, or without one only the key's current record.
    async fn send(
        &self,
        key: &HeadKey,
        head: &Head,
        version: Option<&Version>,
        range: PendingRange,
        epoch: u64,
    ) -> Result<SendOutcome, Error> {
        let object = version.and_then(|version| version.object.as_ref());
        let is_large = object.is_some_and(|object| object.size > SMALL_BYTES_MAX);
        let _request =
            if is_large { &self.limits.large_requests } else { &self.limits.small_requests }.acquire().await;

        let Some(bucket) = self.store.bucket_by_id(key.bucket()).await? else {
            return Ok(SendOutcome::Dropped);
        };
        let settings = bucket.settings();
        // The version stays pending, and is sent if replication is turned on again.
        let to = settings.replication.as_ref().filter(|to| !to.rules.is_empty());
        let Some(to) = to.filter(|_| settings.destination_epoch == epoch) else {
            return Ok(SendOutcome::HeldBack);
        };

        let key = key.key();
        let record = settings.mirrors_deletes_of(key).then(|| head.current_record());
        let (is_selected, is_held_back) = match version {
            Some(version) => (replicates(&to.rules, key, version), to.holds_back(key, version)),
            None => {
                let may_mirror = settings.mirrors_deletes_since_ms.is_some();
                (record.is_some(), may_mirror && replicates_markers(&to.disabled_rules, key))
            }
        };
        if !is_selected {
            return Ok(if is_held_back { SendOutcome::HeldBack } else { SendOutcome::Dropped });
        }

        // The destination does not verify its chunks when it gets new tags or locks, so a resync then asks twice.
        let may_be_resync = range.newest != range.oldest;
        let may_skip_verification =
            version.is_some_and(|it| it.extension.revision > 0 && it.upload().is_some());
        for _ in 0..=u8::from(may_be_resync && may_skip_verification) {
            let sent = match (record, version) {
                (Some(record), _) => self.transport.mirror(&bucket, to, key, version, record).await,
                (None, Some(version)) => self.transport.send_version(&bucket, to, key, version).await,
                (None, None) => Ok(()),
            };
            // After a failure, the version stays in the outbox for a retry.
            sent.map_err(|why| match version {
                Some(version) => Error::Unavailable(format!("version {}: {why}", version.id())),
                None => Error::Unavailable(why.to_string()),
            })?;
        }
        self.store.0.metrics.versions_replicated.increment(version.is_some().into());
        Ok(SendOutcome::Acknowledged)
    }
}

fn not_replicated() -> Error {
    Error::Invalid("the bucket has no enabled replication rule".into())
}
