//! Push delivery: every node polls its share of a feed, and passes the changes to a [`Consumer`].
//!
//! A node has at most one delivery of a key in flight. Slow calls give up their turn, and retries have turns of
//! their own, so keys that fail or hang do not hold up the others.

mod batches;
mod error;

pub use error::{DeliveryCause, DeliveryError};

use super::{Feed, FeedError, Poll, RawChange};
use crate::{
    dispatch::Shared,
    env::Env,
    handler::{backoff, catch_failure, shortened},
    request::feed::{self, Selection, shard_range},
};
use batches::{BatchHistory, FailedBatches};
use bytes::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use rondel_proto::{boxed, id::Position};
use std::{
    collections::BTreeMap,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

/// The number of parts of the ring. The first live owner of a part's first position delivers its changes.
const SHARDS: u32 = 16;
/// The most first attempts, and the most retries, that have a turn on one node.
const TURNS: usize = 16;
/// A call that takes longer continues without its turn.
const TURN_MAX: Duration = Duration::from_secs(1);
/// The most unfinished retries on one node.
const RETRIES_MAX: usize = 48;
/// A node stops polling while this many changes are in unfinished calls.
const IN_FLIGHT_MAX: usize = 1_024;
const CALL_TIMEOUT: Duration = Duration::from_mins(10);
/// A node stops polling while its unfinished deliveries have this many bytes.
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;
/// The longest poll, after which the node checks its shards and backoffs again.
const POLL_WAIT: Duration = Duration::from_secs(1);
/// How long the node waits for a page's deliveries before it polls for more.
const PAGE_WAIT: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_mins(10);
/// The most keys whose backoff a node remembers. While it has this many, it delivers all changes singly.
const FAILED_KEYS_MAX: usize = 4_096;
/// The most keys in failed batches that a node remembers. Further batches come again with the next pass.
const BATCH_KEYS_MAX: usize = 4_096;
/// After this many failed calls in a row the consumer is probably down, and the node pauses between pages.
const OUTAGE_FAILURES: usize = 16;

/// The receiver of a feed's changes: see [`Feed::consume`].
pub trait Consumer: Send + Sync {
    /// Returns the most changes per call. A batch that keeps failing is bisected, until the keys at fault are alone.
    fn batch_max(&self) -> usize {
        1
    }

    /// Returns how long a call may take. Default: ten minutes.
    fn call_timeout(&self) -> Duration {
        CALL_TIMEOUT
    }

    /// Returns the longest pause before a key whose delivery has failed is tried again. Default: ten minutes.
    fn backoff_max(&self) -> Duration {
        BACKOFF_MAX
    }

    /// Adjusts the limits and replication factors of the next poll.
    ///
    /// # Errors
    /// A reason to pause the feed. It becomes the [last error](super::FeedStatus::last_error).
    fn prepare(&self, poll: &mut Poll) -> Result<(), String> {
        let _ = poll;
        Ok(())
    }

    /// Handles changes. `Ok` acknowledges them. After an error, a panic or a timeout they come again. A key that
    /// fails alone backs off from a second to [`Consumer::backoff_max`].
    ///
    /// **Must** be idempotent. Around a failover, two nodes may deliver the same key in any order.
    fn deliver<'a>(&'a self, changes: &'a [RawChange]) -> BoxFuture<'a, Result<(), String>>;

    /// As [`Consumer::deliver`], which it calls by default. Implement it if the consumer can tell why a call has failed.
    fn try_deliver<'a>(&'a self, changes: &'a [RawChange]) -> BoxFuture<'a, Result<(), DeliveryError>> {
        Box::pin(async move { Ok(self.deliver(changes).await?) })
    }
}

impl Feed {
    /// Delivers this node's share of the changes until the feed has expired or is deleted, and returns that error.
    /// Every node **must** run it.
    #[boxed]
    pub async fn consume(&self, consumer: &dyn Consumer) -> FeedError {
        let first_turns = Semaphore::new(TURNS);
        let retry_turns = Semaphore::new(TURNS);
        let mut delivery = Delivery {
            feed: self,
            shared: self.cluster.shared(),
            consumer,
            first_turns: &first_turns,
            retry_turns: &retry_turns,
            poll: Poll { wait: POLL_WAIT, ..Poll::default() },
            running: FuturesUnordered::new(),
            finished: Vec::new(),
            in_flight: BTreeMap::new(),
            failed: BTreeMap::new(),
            failed_batches: FailedBatches::default(),
            batch_retries: 0,
            batch_limit: usize::MAX,
            failures_in_a_row: 0,
            last_error: None,
        };

        loop {
            match delivery.step().await {
                Ok(()) => delivery.report(delivery.last_error.as_deref()),
                Err(error @ (FeedError::Expired { .. } | FeedError::NotFound(_))) => return error,
                Err(error) => delivery.pause(&error.to_string()).await,
            }
        }
    }
}

type Call<'a> = BoxFuture<'a, CallOutcome>;

struct CallOutcome {
    changes: Vec<RawChange>,
    /// `None` unless the call is the retry of a failed batch.
    history: Option<BatchHistory>,
    result: Result<(), DeliveryError>,
}

/// One node's deliveries of one feed.
struct Delivery<'a> {
    feed: &'a Feed,
    shared: &'a Arc<Shared>,
    consumer: &'a dyn Consumer,
    first_turns: &'a Semaphore,
    retry_turns: &'a Semaphore,
    poll: Poll,
    running: FuturesUnordered<Call<'a>>,
    finished: Vec<CallOutcome>,
    /// The keys of the running and finished calls, with their sizes.
    in_flight: BTreeMap<Bytes, usize>,
    /// The keys that have failed alone.
    failed: BTreeMap<Bytes, Backoff>,
    failed_batches: FailedBatches,
    /// The number of running and finished calls that retry a failed batch.
    batch_retries: usize,
    /// The most changes in a new batch, after timeouts.
    batch_limit: usize,
    failures_in_a_row: usize,
    /// The error of the latest failed call, as long as any key waits for a retry.
    last_error: Option<String>,
}

struct Backoff {
    failures: u32,
    until: Instant,
    /// The number of failures at which the end of an outage last cut the pause short.
    cut_short_at: Option<u32>,
}

impl Backoff {
    /// Ends the pause, unless the previous one was cut short too. Many bad keys among good ones resemble an outage.
    fn cut_short(&mut self, now: Instant) {
        if self.cut_short_at.is_none_or(|failures| self.failures - failures > 1) {
            self.until = now;
            self.cut_short_at = Some(self.failures);
        }
    }
}

impl<'a> Delivery<'a> {
    /// Acknowledges the finished calls, polls once, and starts the calls for that page.
    async fn step(&mut self) -> Result<(), FeedError> {
        self.acknowledge().await?;
        while let Err(reason) = self.consumer.prepare(&mut self.poll) {
            self.pause(&reason).await;
            // This also fails once the feed has expired or is deleted.
            self.acknowledge().await?;
        }

        if self.in_flight.len() >= IN_FLIGHT_MAX
            || self.in_flight.values().sum::<usize>() >= IN_FLIGHT_BYTES_MAX
        {
            self.await_calls(PAGE_WAIT).await;
            return Ok(());
        }

        self.retry_batches().await;
        let now = self.shared.env.now();
        self.poll.wait = self.poll_wait(now);

        let may_retry = self.room_for_retries() > 0;
        let is_deferred = |key: &[u8]| {
            self.in_flight.contains_key(key)
                || self.failed_batches.contains(key)
                || self.failed.get(key).is_some_and(|backoff| !may_retry || now < backoff.until)
        };
        let selection = Selection { ranges: self.own_ranges(), is_deferred: &is_deferred };
        let page = feed::read(self.shared, &self.feed.record, &self.poll, &selection);
        let page = beside(&mut self.running, &mut self.finished, page).await?;

        if !self.is_poll_still_valid() {
            return Ok(());
        }

        self.poll.cursor = Some(page.cursor);
        // A key that is no longer pending was skipped, or delivered by another node.
        self.failed.retain(|_, backoff| !page.is_caught_up && now < backoff.until + BACKOFF_MAX);
        let has_retries = !self.failed.is_empty() || self.failed_batches.key_count() + self.batch_retries > 0;
        self.last_error.take_if(|_| !has_retries);

        self.start_calls(page.changes);
        self.await_calls(PAGE_WAIT).await;
        if self.is_outage() && self.finished.iter().any(|call| call.result.is_err()) {
            beside(&mut self.running, &mut self.finished, self.shared.env.sleep(POLL_WAIT)).await;
        }
        Ok(())
    }

    fn is_outage(&self) -> bool {
        self.failures_in_a_row >= OUTAGE_FAILURES
    }

    /// If `n_val` has changed during a poll, its page may rest on too few replicas. The changes then stay pending.
    fn is_poll_still_valid(&mut self) -> bool {
        let n_vals = self.poll.n_vals.clone();
        self.consumer.prepare(&mut self.poll).is_ok() && self.poll.n_vals == n_vals
    }

    /// Returns how long the next poll may wait without delaying a bisection.
    fn poll_wait(&self, now: Instant) -> Duration {
        if self.is_outage() {
            return POLL_WAIT;
        }
        if self.batch_retries > 0 {
            return Duration::ZERO;
        }
        self.failed_batches
            .next_due()
            .map_or(POLL_WAIT, |due| due.saturating_duration_since(now).min(POLL_WAIT))
    }

    /// Reads the failed batches that are due again, and starts their calls. Keys that the read does not return are left
    /// to the ordinary polls. During an outage, one batch at a time probes the consumer.
    async fn retry_batches(&mut self) {
        let retries_max = if self.is_outage() { 1 } else { TURNS };
        while self.batch_retries < retries_max
            && let Some(batch) = self.failed_batches.take_due(self.shared.env.now())
        {
            let ranges = self.own_ranges();
            let changes = feed::read_keys(self.shared, &self.feed.record, &self.poll, &batch.keys, &ranges);
            let changes = beside(&mut self.running, &mut self.finished, changes).await;

            match changes {
                Ok(changes) if changes.is_empty() => {}
                Ok(changes) if self.is_poll_still_valid() => self.start_call(changes, Some(batch.history)),
                _ => {
                    let now = self.shared.env.now();
                    let cause = DeliveryCause::Unavailable;
                    self.failed_batches.record(batch.keys, batch.history, cause, now, now + POLL_WAIT);
                    return;
                }
            }
        }
    }

    fn room_for_retries(&self) -> usize {
        let retries = self.in_flight.keys().filter(|key| self.failed.contains_key(*key));
        RETRIES_MAX.saturating_sub(retries.count())
    }

    fn start_calls(&mut self, changes: Vec<RawChange>) {
        let (retries, fresh): (Vec<_>, Vec<_>) =
            changes.into_iter().partition(|change| self.failed.contains_key(&change.key));
        let batch_max = if self.failed.len() < FAILED_KEYS_MAX { self.consumer.batch_max() } else { 1 };

        for batch in fresh.chunks(batch_max.min(self.batch_limit).max(1)) {
            self.start_call(batch.to_vec(), None);
        }
        for change in retries.into_iter().take(self.room_for_retries()) {
            self.start_call(vec![change], None);
        }
    }

    fn start_call(&mut self, mut changes: Vec<RawChange>, history: Option<BatchHistory>) {
        // A retry has its changes in the same order, wherever its read began.
        changes.sort_by(|one, other| one.key.cmp(&other.key));
        self.in_flight.extend(changes.iter().map(|change| (change.key.clone(), change.bytes())));
        self.batch_retries += usize::from(history.is_some());

        let is_retry =
            history.is_some() || changes.iter().any(|change| self.failed.contains_key(&change.key));
        let turns = if is_retry { self.retry_turns } else { self.first_turns };
        let Self { shared, consumer, .. } = *self;
        self.running.push(Box::pin(async move {
            let result = call_in_turn(&shared.env, consumer, &changes, turns).await;
            CallOutcome { changes, history, result }
        }));
    }

    async fn await_calls(&mut self, wait: Duration) {
        let until = self.shared.env.now() + wait;
        while let Ok(Some(outcome)) = self.shared.env.timeout_at(until, self.running.next()).await {
            self.finished.push(outcome);
        }
    }

    /// Acknowledges the calls that have succeeded, and schedules the retries of the others.
    async fn acknowledge(&mut self) -> Result<(), FeedError> {
        let mut receipts = Vec::new();
        for call in std::mem::take(&mut self.finished) {
            self.batch_retries -= usize::from(call.history.is_some());
            for change in &call.changes {
                self.in_flight.remove(&change.key);
            }
            self.adapt_batch_limit(&call);

            let CallOutcome { changes, history, result } = call;
            match &result {
                Ok(()) => {
                    for change in changes {
                        self.failed.remove(&change.key);
                        receipts.push(change.receipt);
                    }
                }
                Err(error) => self.schedule_retry(&changes, history.unwrap_or_default(), error.cause),
            }
            self.record(result);
        }

        beside(&mut self.running, &mut self.finished, self.feed.acknowledge(&receipts)).await
    }

    /// Halves new batches after a timeout, and lets them grow by a quarter with each full one that succeeds.
    fn adapt_batch_limit(&mut self, call: &CallOutcome) {
        let len = call.changes.len();
        match &call.result {
            // A retry says nothing of the right size: the receiver may have recognized it.
            _ if call.history.is_some() => {}
            Err(error) if error.cause == DeliveryCause::TimedOut && len > 1 => {
                self.batch_limit = self.batch_limit.min(len / 2);
            }
            Ok(()) if len == self.batch_limit => self.batch_limit += len.div_ceil(4),
            _ => {}
        }
    }

    fn schedule_retry(&mut self, changes: &[RawChange], history: BatchHistory, cause: DeliveryCause) {
        let env = &self.shared.env;
        let now = env.now();
        if let [change] = changes {
            if cause != DeliveryCause::Unavailable {
                return self.back_off(&change.key);
            }
            if let Some(backoff) = self.failed.get_mut(&change.key) {
                backoff.until = now + POLL_WAIT;
                return;
            }
        }

        if self.failed_batches.key_count() < BATCH_KEYS_MAX {
            // A change's key may be a slice of a reply, which it would keep alive.
            let keys = changes.iter().map(|change| Bytes::copy_from_slice(&change.key)).collect();
            let retry_at = now + backoff(env, history.failures + 1, self.consumer.backoff_max());
            self.failed_batches.record(keys, history, cause, now, retry_at);
        }
    }

    fn back_off(&mut self, key: &[u8]) {
        let cut_short_at = self.failed.get(key).and_then(|earlier| earlier.cut_short_at);
        let failures = match self.failed.get(key) {
            Some(earlier) => earlier.failures.saturating_add(1),
            None if self.failed.len() < FAILED_KEYS_MAX => 1,
            None => return,
        };

        let until = self.shared.env.now() + backoff(&self.shared.env, failures, self.consumer.backoff_max());
        self.failed.insert(Bytes::copy_from_slice(key), Backoff { failures, until, cut_short_at });
    }

    fn record(&mut self, result: Result<(), DeliveryError>) {
        let Err(DeliveryError { cause, message: error }) = result else {
            if std::mem::take(&mut self.failures_in_a_row) >= OUTAGE_FAILURES {
                // The outage is over, and was probably not the fault of these keys.
                let now = self.shared.env.now();
                self.failed.values_mut().for_each(|backoff| backoff.cut_short(now));
            }
            return;
        };

        // A consumer that rejects changes is up, and one that is unavailable sets its own pace.
        self.failures_in_a_row +=
            usize::from(matches!(cause, DeliveryCause::TimedOut | DeliveryCause::Unknown));
        self.shared.metrics.feeds.delivery_failures.increment(1);
        if self.last_error.is_none() {
            tracing::warn!(feed = self.feed.name(), error, "a change could not be delivered; retrying");
        }
        self.report(Some(&error));
        self.last_error = Some(error);
    }

    async fn pause(&mut self, reason: &str) {
        self.report(Some(reason));
        beside(&mut self.running, &mut self.finished, self.shared.env.sleep(POLL_WAIT)).await;
    }

    fn report(&self, error: Option<&str>) {
        if let Some(local) = self.shared.master.marks().get(self.feed.id()) {
            local.set_last_error(error.map(str::to_owned));
        }
    }

    fn own_ranges(&self) -> Vec<(u64, u64)> {
        let Some(topology) = self.shared.topology() else { return Vec::new() };
        let reach = self.shared.reach(self.feed.record.code);

        let is_own = |(first, _): &(u64, u64)| {
            let slots = &topology.slots(topology.partition(Position(*first))).slots;
            let owners = slots.iter().map(|slot| slot.owner.node);
            // Other partitions of the shard may be available while all these owners are down.
            let mut candidates = owners.chain(topology.members.keys().copied());
            candidates.find(|node| reach.up(*node)) == Some(self.shared.me)
        };
        (0..SHARDS).map(|index| shard_range(index, SHARDS)).filter(is_own).collect()
    }
}

async fn call_in_turn(
    env: &Env,
    consumer: &dyn Consumer,
    batch: &[RawChange],
    turns: &Semaphore,
) -> Result<(), DeliveryError> {
    let turn = turns.acquire().await;
    let mut call = pin!(async {
        let caught = catch_failure(async { Ok(consumer.try_deliver(batch).await) }).await;
        caught?.map_err(|error| DeliveryError::new(error.cause, shortened(&error.message)))
    });
    if let Ok(outcome) = env.timeout(TURN_MAX, &mut call).await {
        return outcome;
    }
    drop(turn);

    let timeout = consumer.call_timeout();
    let outcome = env.timeout(timeout, call).await;
    outcome.unwrap_or_else(|_| {
        Err(DeliveryError::new(DeliveryCause::TimedOut, format!("a call took more than {timeout:?}")))
    })
}

/// Awaits `future` while the running calls make progress.
async fn beside<T>(
    running: &mut FuturesUnordered<Call<'_>>,
    finished: &mut Vec<CallOutcome>,
    future: impl Future<Output = T>,
) -> T {
    let mut future = pin!(future);
    loop {
        tokio::select! { biased;
            Some(outcome) = running.next() => finished.push(outcome),
            output = &mut future => return output,
        }
    }
}
